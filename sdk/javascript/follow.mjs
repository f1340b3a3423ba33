// Keeps a ring up to date. Programs use this through trex.mjs.

import { isDeepStrictEqual } from "node:util";
import { queryOf } from "./read.mjs";
import { Ring } from "./ring.mjs";
import { ageOf, bodyOf } from "./transport.mjs";

// Only a response confirms a ring. A listener's own age is up to 2 s, and the sum must stay below 10 s.
const WAIT = "5s";
const SILENCE_MS = 10_000;

/** The ring `name`, and again after each change, until `signal`. */
export async function* follow(transport, name, { stale, signal }) {
  let slot = 0;
  let known, ring, best;
  for (;;) {
    // The response comes as soon as the ring has changed after `slot`, or else after the wait.
    const path = `/v1/ring/members?${queryOf({ ring: name, after: slot, wait: WAIT }, stale)}`;
    const reply = await transport.repeat("GET", path, { silenceMs: SILENCE_MS, signal }).catch((error) => {
      if (!signal?.aborted) throw error;
    });
    if (!reply) return;
    const { as_of, ...content } = bodyOf(reply);
    slot = as_of;
    if (isDeepStrictEqual(content, known)) {
      if (ageOf(reply) < ageOf(best.reply)) best.reply = reply;
      continue;
    }
    const own = (best = { reply }); // the reply that gives this ring the lowest age
    known = content;
    ring = new Ring(reply.body, ring, () => ageOf(own.reply));
    yield ring;
  }
}
