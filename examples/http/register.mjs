// Keeps a member registered and reports its health. Programs use this through trex.mjs.

import { TTL_MS, withLease } from "./lease.mjs";
import { bodyOf, pause } from "./transport.mjs";

const DEFAULTS = { ttlMs: TTL_MS, intervalMs: 1000, timeoutMs: 1250, failures: 3, lingerMs: 3000 };

/** Keeps the member `id` registered until `options.signal`, also after a lost lease. */
export async function register(transport, id, fields, check, options) {
  const settings = { ...DEFAULTS, ...options };
  const { ttlMs, signal } = settings;
  // A check and the pause after it delay the next report, which also renews the lease.
  settings.intervalMs = Math.min(settings.intervalMs, ttlMs / 6);
  settings.timeoutMs = Math.min(settings.timeoutMs, ttlMs / 6);

  const stay = async (lease) => {
    const put = (route, body, until = signal) => {
      const path = `/v1/${route}/${encodeURIComponent(id)}?lease=${lease}`;
      return transport.repeat("PUT", path, { body, silenceMs: ttlMs / 4, signal: until });
    };
    if (!(await join(put, fields, settings))) return;
    try {
      await keepReporting(put, check, settings);
    } finally {
      if (signal?.aborted) {
        await put("health", { status: "stopped" }, AbortSignal.timeout(ttlMs)).catch(() => {});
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

/** Registers, as soon as no other process has the id. Returns false if the lease ends first. */
async function join(put, fields, { intervalMs, signal }) {
  for (let isFirst = true; ; isFirst = false) {
    const reply = await put("registrations", fields);
    if (reply.body.error === "lease_not_found") return false;
    if (reply.body.error !== "exists") return Boolean(bodyOf(reply));
    if (isFirst) console.error(`${reply.body.message}; waiting`);
    await pause(intervalMs, signal);
  }
}

/** Reports each change at once, and otherwise often enough for the lease, until that is lost. */
async function keepReporting(put, check, { ttlMs, intervalMs, timeoutMs, failures, signal }) {
  let failed = failures; // a member is down until its first pass
  let reported, dueMs;
  for (; ; await pause(intervalMs, signal)) {
    signal?.throwIfAborted();
    const error = await errorOf(check, timeoutMs);
    failed = error === undefined ? 0 : failed + 1;
    const status = failed >= failures ? "failing" : "passing";
    if (status === reported && performance.now() < dueMs) continue;
    [reported, dueMs] = [status, performance.now() + ttlMs / 3];
    const reply = await put("health", { status, error });
    if (["lease_not_found", "not_held"].includes(reply.body.error)) return;
    bodyOf(reply);
  }
}

/** Why `check` has failed; undefined if it has passed. */
async function errorOf(check, timeoutMs) {
  const done = new AbortController();
  const timeout = pause(timeoutMs, done.signal).then(() => `no result within ${timeoutMs} ms`);
  const run = async () => ((await check(done.signal)) === false ? "returned false" : undefined);
  try {
    return await Promise.race([run(), timeout]);
  } catch (error) {
    // Going through UTF-8 replaces a cut surrogate pair, for which the report would be rejected.
    return Buffer.from(String(error).slice(0, 200)).toString();
  } finally {
    done.abort();
  }
}
