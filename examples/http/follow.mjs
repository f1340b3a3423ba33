// Follows the members of a cluster and their ring, in plain JavaScript (Node 18 or later):
//
//   node follow.mjs unix:/run/trex/http.sock KEY
//   node follow.mjs http://127.0.0.1:8270 KEY
//   node follow.mjs https://HOST:PORT KEY CREDENTIALS RING
//
// Prints a line for each change: its slot, the members that joined, changed or left, the number of
// members, and the current owner of KEY. It continues through restarts of the listener and of the
// voters. If the listener does not know each step since the last line, one line named "reset" has
// the difference.

import { isDeepStrictEqual } from "node:util";
import { Listener, Ring } from "./trex.mjs";

const [address, key = "some key", credentials, ring = "default"] = process.argv.slice(2);
if (!address) {
  console.error("usage: node follow.mjs unix:PATH|URL [KEY [CREDENTIALS [RING]]]");
  process.exit(2);
}
const listener = new Listener(address, credentials);

const members = new Map();
for await (const { name, slot, changes } of listener.events("kind=member")) {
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
  const path = `/v1/ring?ring=${encodeURIComponent(ring)}&at_least=${slot}`;
  const { ranges } = await listener.ask("GET", path);
  const [owner = null] = new Ring(ranges).replicas(key);
  console.log(JSON.stringify({ slot, name, came, left, members: members.size, owner }));
}
