// Locks and elections, by the rules in docs/http.md. Programs use them through trex.mjs.

import { TTL_MS, withLease } from "./lease.mjs";
import { bodyOf, failure, pause } from "./transport.mjs";

const CHECK_MS = 250; // timers stand still while the machine sleeps, so none may be long

/** How much longer a reply with status 200 can be relied on. */
function leftMs({ body, sent }) {
  // The steady clock stops while the machine sleeps, and the wall clock can be set back.
  return body.valid_ms - Math.max(performance.now() - sent.steady, Date.now() - sent.wall);
}

/** Waits for its turn, runs `work`, and releases. `kind` is "lock" or "election". */
export async function hold(transport, kind, name, work, { value, ttlMs = TTL_MS, signal }) {
  for (;;) {
    const done = await withLease(transport, ttlMs, signal, async (lease) => {
      const path = `/v1/${kind}s/${encodeURIComponent(name)}?lease=${lease}`;
      const put = (query, options) =>
        transport.repeat("PUT", path + query, { body: { value }, ...options });
      const reply = await turn(() => put("&block=true", { silenceMs: ttlMs / 2, signal }));
      if (!reply) return null;
      const renew = (until) => put("", { silenceMs: ttlMs / 6, signal: until });
      return { result: await whileHeld(reply, renew, work, { name, lease, ttlMs, signal }) };
    });
    if (done) return done.result;
  }
}

/** The reply that grants the lock with enough time left to renew it; null if the lease ends. */
async function turn(ask) {
  for (;;) {
    const reply = await ask();
    if (reply.body.error === "lease_not_found") return null;
    if (reply.status !== 423 && leftMs(reply) > bodyOf(reply).valid_ms / 2) return reply;
  }
}

/** Runs `work` while it renews the lock that `reply` has granted. */
async function whileHeld(reply, renew, work, { name, lease, ttlMs, signal }) {
  const { token } = reply.body;
  const over = new AbortController(); // the lock is lost or released
  const stop = new AbortController(); // the same, or the caller has asked the work to stop
  const forward = () => stop.abort(signal.reason);
  const lose = () => {
    over.abort(failure("lost", `${name} may belong to another client now. Stop the work`));
    stop.abort(over.signal.reason);
  };
  const held = () => {
    if (leftMs(reply) <= 0) lose();
    return !over.signal.aborted;
  };
  const watchClock = async () => {
    while (held()) await pause(Math.min(CHECK_MS, leftMs(reply)), over.signal);
  };
  const keep = async () => {
    while (held()) {
      await pause(reply.sent.steady + ttlMs / 3 - performance.now(), over.signal);
      const next = await renew(over.signal);
      if (held() && next.body.token === token) reply = next;
      else lose();
    }
  };

  signal?.throwIfAborted();
  signal?.addEventListener("abort", forward);
  watchClock();
  keep().catch(lose);
  try {
    const result = await work({ token, lease, signal: stop.signal, held });
    if (!held()) throw over.signal.reason;
    return result;
  } catch (error) {
    // Node's own functions wrap the reason of a signal in an AbortError.
    throw stop.signal.aborted && error?.name === "AbortError" ? stop.signal.reason : error;
  } finally {
    signal?.removeEventListener("abort", forward);
    lose(); // before the lease is deleted, and another client gets the lock
  }
}
