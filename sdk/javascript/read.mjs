// Reads from a listener's memory. Programs use this through trex.mjs.

import { ageOf, isTemporary, slotOf } from "./transport.mjs";

const READ_MS = 3000; // a listener that is silent for longer than a read's `wait` has failed

/** The query of a request. */
export const queryOf = (parameters, stale) => new URLSearchParams(stale ? { ...parameters, read: "stale" } : parameters);

/** The first definite reply of any listener. */
export function read(transport, path, parameters, { stale, signal }) {
  const query = queryOf({ ...parameters, wait: "2s" }, stale);
  return transport.repeat("GET", `${path}?${query}`, { silenceMs: READ_MS, signal });
}

/** As `read`, but the reply has this client's writes, and all that preceded its locks. */
export function readOwn(transport, path, signal) {
  const { known } = transport;
  const options = { silenceMs: READ_MS, signal };
  const isBehind = (reply) => reply.status < 500 && slotOf(reply) < known.slot;
  return transport.persist(async (listener) => {
    const local = await transport.attempt(listener, "GET", `${path}?wait=2s`, options);
    if (!isBehind(local)) return local;
    // `at_least` would wait indefinitely if the cluster has been replaced, and its slots are lower.
    const fresh = await transport.attempt(listener, "GET", `${path}?wait=2s&read=linearizable`, options);
    // A write that has returned meanwhile may be newer than this reply, so it must not be forgotten.
    if (isBehind(fresh) && transport.known === known) transport.known = { slot: slotOf(fresh) };
    return fresh;
  }, options);
}

/** The age of the current listener's data in seconds, or Infinity. It sends one request. */
export async function readAge(transport, signal) {
  const listener = transport.current;
  // Any caller may list the rings, and the response is short.
  const reply = await transport.attempt(listener, "GET", "/v1/rings?read=stale&wait=2s", { silenceMs: READ_MS, signal });
  if (isTemporary(reply)) transport.leave(listener);
  return ageOf(reply);
}
