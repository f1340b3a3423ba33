// Locks and elections, by the rules in ../README.md. Programs use them through trex.mjs.

import { TTL_MS, withLease } from "./lease.mjs";
import { Place } from "./lines.mjs";
import { PAUSE_MS, bodyOf, failure, msSince, pause } from "./transport.mjs";

const CHECK_MS = 250; // timers stand still while the machine sleeps, so none may be long
const FIRST_REPLY_MS = 2000; // however short the wait, a free lock should be acquired

/** The function that ends each lock. The key is the lock's `held`, which a copy of it has too. */
const losers = new WeakMap();

/** Stops the work under `lock`, whose lease is known to have ended. */
export const noteLoss = (lock) => losers.get(lock.held)?.();

/** How much longer a reply with status 200 can be relied on. */
const leftMs = ({ body, sent }) => body.valid_ms - msSince(sent);

/** Waits for its turn, runs `work`, and releases. `kind` is "lock" or "election". */
export async function hold(transport, kind, name, work, { value, ttlMs = TTL_MS, waitMs, signal }) {
  using wait = new Wait(name, waitMs, signal);
  using place = new Place(transport.lines, `${kind}/${name}`);
  if (place.isBehind) wait.limit(); // others are ahead, so the lock is not free for this call
  await place.reachFront(wait.signal);
  // A longer pause than a third of the lease's time would risk the place in the queue.
  const waiting = { silenceMs: ttlMs / 2, pauseMsMax: ttlMs / 3, signal: wait.signal };
  const renewing = { silenceMs: ttlMs / 6, pauseMsMax: PAUSE_MS };
  for (;;) {
    const done = await withLease(transport, ttlMs, wait.signal, async (lease) => {
      const path = `/v1/${kind}s/${encodeURIComponent(name)}?lease=${lease}`;
      const put = (query, options) =>
        transport.repeat("PUT", path + query, { body: { value }, ...options });
      const reply = await turn((query) => put(query, waiting), wait);
      if (!reply) return null;
      wait.end();
      place.leave(); // not after the work, which may hang although the lock is lost
      transport.remember(reply.body.token); // a token is the slot of its grant
      const renew = (until) => put("", { ...renewing, signal: until });
      return { result: await whileHeld(reply, renew, work, { name, lease, ttlMs, signal }) };
    });
    if (done) return done.result;
  }
}

/** A wait for a lock. Its `signal` aborts with the caller's, or with `timeout` after `waitMs`. */
class Wait {
  #began = performance.now();
  #expired = new AbortController();
  #name;
  #waitMs;
  #timer;

  constructor(name, waitMs, signal) {
    [this.#name, this.#waitMs] = [name, waitMs];
    this.signal = AbortSignal.any(signal ? [signal, this.#expired.signal] : [this.#expired.signal]);
    this.limit(FIRST_REPLY_MS);
  }

  /** Lets the wait last for `waitMs` from its beginning, or for `minMs` if that is more. */
  limit(minMs = 0) {
    if (this.#waitMs === undefined) return;
    this.end();
    const why = `${this.#name} was not acquired within ${this.#waitMs} ms`;
    const ms = this.#began + Math.max(this.#waitMs, minMs) - performance.now();
    this.#timer = setTimeout(() => this.#expired.abort(failure("timeout", why)), Math.max(0, ms));
  }

  end() {
    clearTimeout(this.#timer);
  }

  [Symbol.dispose]() {
    this.end();
  }
}

/** The reply that grants the lock with enough time left to renew it; null if the lease ends. */
async function turn(ask, wait) {
  for (let query = ""; ; query = "&block=true") {
    const reply = await ask(query);
    if (reply.body.error === "lease_not_found") return null;
    if (reply.body.error === "waiting") wait.limit();
    else if (bodyOf(reply).valid_ms / 2 < leftMs(reply)) return reply;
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
  losers.set(held, lose);
  watchClock();
  keep().catch(lose);
  try {
    const result = await work({ token, lease, signal: stop.signal, held });
    if (!held()) throw over.signal.reason;
    return result;
  } catch (error) {
    // Node's own functions wrap the reason of a signal in an AbortError.
    const cause = stop.signal.aborted && error?.name === "AbortError" ? stop.signal.reason : error;
    if (held() || cause === over.signal.reason) throw cause;
    throw Object.assign(failure("lost", over.signal.reason.message), { cause });
  } finally {
    signal?.removeEventListener("abort", forward);
    lose(); // before the lease is deleted, and another client gets the lock
  }
}
