// A client of the listeners' HTTP API, in plain JavaScript (Node 26 or later). trex.d.mts has its
// types, and describes each method.

import { randomUUID } from "node:crypto";
import { json } from "node:stream/consumers";
import { isDeepStrictEqual } from "node:util";
import { hold } from "./lock.mjs";
import { register } from "./register.mjs";
import { Ring } from "./ring.mjs";
import { Transport, bodyOf, failure, isCutOff, isTemporary } from "./transport.mjs";

// A listener that is silent for this long counts as failed.
const ASK_MS = 60_000; // a request waits for 30 s by default
const STREAM_MS = 20_000; // a stream has a comment every 15 s, and `follow` waits as long
const PICK_MS = 3000;

export class Listener {
  #transport;

  constructor(addresses, credentials) {
    this.#transport = new Transport([addresses].flat(), credentials);
  }

  lock(name, work, options = {}) {
    return hold(this.#transport, "lock", name, work, options);
  }

  elect(name, value, work, options = {}) {
    return hold(this.#transport, "election", name, work, { ...options, value });
  }

  register(id, fields, check = () => true, options = {}) {
    return register(this.#transport, id, fields, check, options);
  }

  async pick(key, { ring = "default", signal } = {}) {
    const path = `/v1/ring/pick?${new URLSearchParams({ ring, key, wait: "2s" })}`;
    const pick = bodyOf(await this.#transport.repeat("GET", path, { silenceMs: PICK_MS, signal }));
    return pick.id === null ? null : pick;
  }

  watch(prefix, { kind = "config", since = 0, signal } = {}) {
    return this.events(new URLSearchParams({ kind, prefix }), since, signal);
  }

  async ask(method, path, body = undefined, conditions = {}) {
    const transport = this.#transport;
    const headers = { "idempotency-key": randomUUID(), ...conditions };
    const options = { headers, body, silenceMs: ASK_MS };
    if (method === "GET") return bodyOf(await transport.repeat(method, path, options));
    for (;;) {
      const listener = transport.current;
      const reply = await transport.attempt(listener, method, path, options).catch((error) => ({
        status: error.syscall === "connect" ? 503 : 500,
        body: error,
      }));
      // A listener that was killed may never learn the outcome: let the caller decide.
      if (!isTemporary(reply) || reply.body.error === "outcome_unknown") return bodyOf(reply);
      await transport.failed(listener);
      // Only the listener that got the write knows its Idempotency-Key.
      if (reply.status >= 500 && reply.status !== 503 && transport.hasOthers) {
        throw failure("outcome_unknown", `${reply.body.message}. The write may have been applied`);
      }
      console.error(`${reply.body.message}; asking again`);
    }
  }

  async *follow(name = "default") {
    let slot = 0;
    let known, ring;
    for (;;) {
      // The response comes as soon as the ring has changed after `slot`, or else after the wait.
      const path = `/v1/ring/members?ring=${encodeURIComponent(name)}&after=${slot}&wait=15s`;
      const answer = bodyOf(await this.#transport.repeat("GET", path, { silenceMs: STREAM_MS }));
      const { as_of, ...content } = answer;
      slot = as_of;
      if (isDeepStrictEqual(content, known)) continue;
      known = content;
      ring = new Ring(answer, ring);
      yield ring;
    }
  }

  async *events(query, since = 0, signal = undefined) {
    const transport = this.#transport;
    for (let last = String(since); !signal?.aborted; ) {
      const listener = transport.current;
      const options = { headers: { "last-event-id": last }, silenceMs: STREAM_MS, signal };
      let rejection;
      try {
        const response = await transport.open(listener, "GET", `/v1/changes?${query}`, options);
        if (response.statusCode !== 200) {
          rejection = { status: response.statusCode, body: await json(response) };
          bodyOf(rejection);
        }
        for await (const block of blocks(response)) {
          if (block.data) yield { name: block.event, ...JSON.parse(block.data) };
          last = block.id ?? last;
          // A cut-off listener keeps sending comments, whose field name is empty. Moving on is safe
          // in any outage, because a listener that is behind `last` waits for the voters.
          if ("" in block && isCutOff(block.age) && transport.hasOthers) break;
        }
      } catch (error) {
        if (signal?.aborted) return;
        if (rejection && !isTemporary(rejection)) throw error;
        console.error(`${error.message}; connecting again`);
      }
      await transport.failed(listener, signal);
    }
  }
}

/** The fields of each event, once all of it has arrived. */
async function* blocks(response) {
  let text = "";
  for await (const part of response.setEncoding("utf8")) {
    let from = Math.max(0, text.length - 1);
    text += part;
    for (let end; (end = text.indexOf("\n\n", from)) >= 0; from = 0) {
      const lines = text.slice(0, end).split("\n");
      yield Object.fromEntries(lines.map((line) => line.split(/: (.*)/s, 2)));
      text = text.slice(end + 2);
    }
  }
}
