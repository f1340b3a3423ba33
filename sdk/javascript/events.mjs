// Follows /v1/changes without a gap, also from one listener to the next.

import { bodyOf, isCutOff, isTemporary, noReply, replyOf } from "./transport.mjs";

/** A listener that is silent for this long has failed. A stream has a comment every 15 s. */
const STREAM_MS = 20_000;

/** The events for `query` after the slot `since`, until `signal`. */
export async function* events(transport, query, since, signal) {
  for (let tries = 1, last = String(since); !signal?.aborted; tries++) {
    const listener = transport.current;
    const options = { headers: { "last-event-id": last }, silenceMs: STREAM_MS, signal };
    let reply;
    try {
      const response = await transport.open(listener, "GET", `/v1/changes?${query}`, options);
      if (response.statusCode !== 200) reply = await replyOf(response);
      else transport.note(listener, { status: 200 });
      for await (const block of reply ? [] : blocks(response)) {
        if (block.data) yield { name: block.event, ...JSON.parse(block.data) };
        last = block.id ?? last;
        // A cut-off listener keeps sending comments, whose field name is empty. Moving on is safe
        // in any outage, because a listener that is behind `last` waits for the voters.
        if (Object.hasOwn(block, "") && isCutOff(block.age) && transport.hasOthers) break;
      }
    } catch (error) {
      if (signal?.aborted) return;
      reply = noReply(error);
    }
    if (reply && !isTemporary(reply)) bodyOf(reply);
    if (reply) transport.note(listener, reply);
    transport.leave(listener);
    await transport.backOff(tries, reply, { signal });
  }
}

/** The fields of each event, once all of it has arrived. */
async function* blocks(response) {
  let fields = {};
  let line = "";
  for await (const part of response.setEncoding("utf8")) {
    const pieces = part.split("\n");
    const rest = pieces.pop();
    for (const piece of pieces) {
      line += piece;
      if (line) {
        const [name, value] = line.split(/: (.*)/s, 2);
        fields[name] = value;
      } else {
        yield fields;
        fields = {};
      }
      line = "";
    }
    line += rest;
  }
}
