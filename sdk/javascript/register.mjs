// Keeps a member registered and reports its health. Programs use this through trex.mjs.

import { inspect } from "node:util";
import { TTL_MS, farewell, withLease } from "./lease.mjs";
import { invalid } from "./options.mjs";
import { PAUSE_MS, bodyOf, pause } from "./transport.mjs";

const ERROR_LENGTH_MAX = 200; // TRex keeps no more, and rejects a report that is far too long

/** Keeps the member `id` registered until `options.signal`, also after a lost lease. */
export async function register(transport, id, fields, check, options) {
  const settings = settingsOf(options);
  const { ttlMs, signal } = settings;
  const stay = async (lease) => {
    const path = (route) => `/v1/${route}/${encodeURIComponent(id)}?lease=${lease}`;
    const put = (route, body) =>
      transport.repeat("PUT", path(route), { body, silenceMs: ttlMs / 4, pauseMsMax: PAUSE_MS, signal });
    if (!(await join(put, fields, transport.logger, settings))) return;
    try {
      await keepReporting(put, () => outcomeOf(check, fields.strict, settings), settings);
    } finally {
      if (signal?.aborted) {
        await farewell(transport, "PUT", path("health"), { status: "stopped" }, settings);
        await pause(settings.lingerMs); // routers need a moment to learn of it
      }
    }
  };
  try {
    for (;;) await withLease(transport, ttlMs, signal, stay);
  } catch (error) {
    if (!signal?.aborted) throw error;
  }
}

function settingsOf(options) {
  const { ttlMs = TTL_MS, failures = 3, lingerMs = 3000, signal } = options;
  // A check and the pause after it delay the next report, which also renews the lease.
  const short = (name, usualMs) => {
    const ms = options[name];
    if (!(ms > ttlMs / 6)) return ms ?? Math.min(usualMs, ttlMs / 6);
    throw invalid(`${name} may be at most a sixth of ttlMs. Lower it, or set ttlMs to ${6 * ms}`);
  };
  const [intervalMs, timeoutMs] = [short("intervalMs", 1000), short("timeoutMs", 1250)];
  return { ttlMs, intervalMs, timeoutMs, failures, lingerMs, signal };
}

/** Registers, as soon as no other process has the id. Returns false if the lease ends first. */
async function join(put, fields, logger, { intervalMs, signal }) {
  for (let isFirst = true; ; isFirst = false) {
    const reply = await put("registrations", fields);
    if (reply.body.error === "lease_not_found") return false;
    if (reply.body.error !== "exists") return Boolean(bodyOf(reply));
    if (isFirst) logger.warn(`trex: waiting for the id: ${reply.body.message}`);
    await pause(intervalMs, signal);
  }
}

/** Reports each change at once, and otherwise often enough for the lease, until that is lost. */
async function keepReporting(put, runCheck, { ttlMs, intervalMs, failures, signal }) {
  let failed = failures; // a member is down until its first pass
  let reported, dueMs;
  for (; ; await pause(intervalMs, signal)) {
    signal?.throwIfAborted();
    const { passed, error } = await runCheck();
    failed = passed ? 0 : failed + 1;
    const status = failed >= failures ? "failing" : "passing";
    if (status === reported && performance.now() < dueMs) continue;
    [reported, dueMs] = [status, performance.now() + ttlMs / 3];
    // A surrogate pair that is cut in two would get the report rejected.
    const reply = await put("health", { status, error: error?.slice(0, ERROR_LENGTH_MAX).toWellFormed() });
    if (["lease_not_found", "not_held"].includes(reply.body.error)) return;
    bodyOf(reply);
  }
}

/** Whether `check` has `passed`, and if not, its `error`. A strict member's plain "no" has none. */
async function outcomeOf(check, isStrict, { timeoutMs }) {
  const done = new AbortController();
  const run = async () => {
    const result = await check(done.signal);
    if (result === true || result === undefined || result?.ok === true) return { passed: true };
    if (isStrict && (result === false || result?.ok === false)) return { passed: false };
    const shown = result instanceof Response ? `status ${result.status}` : inspect(result);
    return { passed: false, error: `returned ${shown}` };
  };
  const late = { passed: false, error: `no result within ${Math.round(timeoutMs)} ms` };
  try {
    return await Promise.race([run(), pause(timeoutMs, done.signal).then(() => late)]);
  } catch (error) {
    return { passed: false, error: String(error) };
  } finally {
    done.abort();
  }
}
