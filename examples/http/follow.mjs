// Follows the members of a cluster and their ring, in plain JavaScript (Node 18 or later):
//
//   node follow.mjs unix:/run/trex/http.sock KEY
//   node follow.mjs http://127.0.0.1:8270 KEY
//
// Prints a line for each change: its slot, the members that joined, changed or left, the number of
// members, and the current owner of KEY. It continues through restarts of the listener and of the
// voters. If the listener does not know each step since the last line, one line named "reset" has
// the difference.

import { createHash } from "node:crypto";
import http from "node:http";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

const [address, key = "some key"] = process.argv.slice(2);
if (!address) {
  console.error("usage: node follow.mjs unix:PATH|http://HOST:PORT [KEY]");
  process.exit(2);
}
const SILENCE_MS = 60_000; // the service sends a comment every 15 s

/** The response to GET `path`. */
function get(path, headers = {}) {
  const unix = address.startsWith("unix:");
  const where = unix ? { socketPath: address.slice(5) } : new URL(address);
  const { promise, resolve, reject } = withResolvers();
  const options = { path, headers, timeout: SILENCE_MS };
  const request = unix ? http.get({ ...where, ...options }) : http.get(where, options);
  request.on("response", resolve).on("error", reject);
  request.on("timeout", () => request.destroy(new Error(`no word for ${SILENCE_MS} ms`)));
  return promise;
}

function withResolvers() {
  const made = {};
  made.promise = new Promise((resolve, reject) => Object.assign(made, { resolve, reject }));
  return made;
}

/** All events after slot `since`, without end. It reconnects and resumes after a failure. */
async function* events(query, since = 0) {
  let last = String(since);
  for (;;) {
    try {
      const response = await get(`/v1/changes?${query}`, { "last-event-id": last });
      if (response.statusCode !== 200) throw new Error(`status ${response.statusCode}`);
      for await (const block of blocks(response)) {
        if (block.data) yield { name: block.event, ...JSON.parse(block.data) };
        last = block.id ?? last;
      }
    } catch (error) {
      console.error(`${error.message}; connecting again`);
    }
    await sleep(500);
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

/** The ring, to look up keys locally. */
class Ring {
  constructor(ranges) {
    this.ranges = ranges.map(({ end, replicas }) => ({ end: BigInt(end), replicas }));
  }

  /** The members that hold `key`, the owner first. */
  replicas(key) {
    const digest = createHash("blake2b512").update("trex key\0").update(key).digest();
    const token = digest.readBigUInt64BE();
    let [low, high] = [0, this.ranges.length - 1];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.ranges[middle].end < token) low = middle + 1;
      else high = middle;
    }
    return this.ranges[low].replicas;
  }
}

/** The ring at `slot` or later. */
async function ringAt(slot) {
  for (;;) {
    try {
      const response = await get(`/v1/ring?at_least=${slot}`);
      let text = "";
      for await (const part of response.setEncoding("utf8")) text += part;
      if (response.statusCode === 200) return new Ring(JSON.parse(text).ranges);
    } catch (error) {
      console.error(`${error.message}; asking again`);
    }
    await sleep(500);
  }
}

const members = new Map();
for await (const { name, slot, changes } of events("kind=member")) {
  const rows = new Map(changes.map((change) => [change.key, change.new]));
  if (name === "reset") {
    // The changes are the whole state: members that it lacks have left, and some have not changed.
    for (const [id, known] of members) {
      if (!rows.has(id)) rows.set(id, null);
      else if (isDeepStrictEqual(rows.get(id), known)) rows.delete(id);
    }
  }
  const [came, left] = [[], []];
  for (const [id, row] of rows) {
    if (row) members.set(id, row);
    else members.delete(id);
    (row ? came : left).push(id);
  }
  const [owner = null] = (await ringAt(slot)).replicas(key);
  console.log(JSON.stringify({ slot, name, came, left, members: members.size, owner }));
}
