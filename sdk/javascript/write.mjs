// Sends a write so that it is applied at most once.
//
// Only the listener that got a write knows its Idempotency-Key, and a TCP address may be a balancer
// before several listeners. So a write that may have been applied is repeated only on a Unix socket.

import { randomUUID } from "node:crypto";
import { bodyOf, failure, isTemporary, slotOf } from "./transport.mjs";

/** A listener that is silent for this long has failed. A request waits for 30 s by default. */
export const ASK_MS = 60_000;
const REPEAT_MS = 50_000; // an agent may forget an Idempotency-Key after a minute
// Queries and renewals change no key. Their slots would only make `get` wait in an outage.
const NOT_A_CHANGE = /^\/v1\/(?:sql|leases\/[^/]+\/renew|locks|elections|health)\b/;

/** The body of the response to a write. Throws `outcome_unknown` if it may have been applied. */
export async function write(transport, method, path, { headers = {}, body, signal }) {
  const withKey = { "idempotency-key": randomUUID(), ...headers };
  const began = Date.now(); // this clock also runs while the machine sleeps
  const leftMs = () => REPEAT_MS - Math.abs(Date.now() - began);
  let pending; // the listener that may have applied the write
  let reply;
  signal?.throwIfAborted();
  for (let tries = 1; !signal?.aborted && leftMs() > 0; tries++) {
    const listener = pending ?? transport.current;
    const options = { headers: listener.socketPath ? withKey : headers, body, silenceMs: ASK_MS, signal };
    reply = await transport.attempt(listener, method, path, options);
    if (!isTemporary(reply)) {
      // A rejection without a slot, such as 403, says nothing about an earlier attempt.
      if (pending && reply.status !== 200 && !reply.headers["x-trex-slot"]) break;
      if (!NOT_A_CHANGE.test(path)) transport.remember(slotOf(reply));
      return bodyOf(reply);
    }
    transport.leave(listener);
    if (mayBeApplied(reply)) pending = listener;
    if (pending && !(listener.socketPath && isWorthRepeating(reply))) break;
    await transport.backOff(tries, reply, { pauseMsMax: leftMs(), signal });
  }
  const why = reply?.body.message;
  if (pending) throw failure("outcome_unknown", `The write may have been applied, so read the state to find out: ${why}`);
  signal?.throwIfAborted();
  throw failure("unavailable", `The write was not applied, so you can repeat it: ${why}`);
}

/** Only TRex promises that 503 means "not done". Some proxies send it after forwarding a request. */
const mayBeApplied = ({ status, isForeign }) => status >= 500 && (status !== 503 || isForeign);

/** A listener says whether it can still learn an unknown outcome. 0.15.0 says so only in words. */
const isWorthRepeating = ({ body, isForeign }) =>
  !isForeign && (body.error !== "outcome_unknown" || (body.retry ?? body.message.includes("Idempotency-Key")));
