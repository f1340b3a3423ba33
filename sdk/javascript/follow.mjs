// Keeps a ring up to date. Programs use this through trex.mjs.

import { isDeepStrictEqual } from "node:util";
import { STREAM_MS } from "./events.mjs";
import { queryOf } from "./read.mjs";
import { Ring } from "./ring.mjs";
import { bodyOf } from "./transport.mjs";

/** The ring `name`, and again after each change, until `signal`. */
export async function* follow(transport, name, { stale, signal }) {
  let slot = 0;
  let known, ring;
  for (;;) {
    // The response comes as soon as the ring has changed after `slot`, or else after the wait.
    const path = `/v1/ring/members?${queryOf({ ring: name, after: slot, wait: "15s" }, stale)}`;
    const reply = await transport.repeat("GET", path, { silenceMs: STREAM_MS, signal }).catch((error) => {
      if (!signal?.aborted) throw error;
    });
    if (!reply) return;
    const { as_of, ...content } = bodyOf(reply);
    slot = as_of;
    if (isDeepStrictEqual(content, known)) continue;
    known = content;
    ring = new Ring(reply.body, ring);
    yield ring;
  }
}
