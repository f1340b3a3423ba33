// Prints each change of the members of all rings, in plain JavaScript (Node 26 or later):
//
//   node changes.mjs unix:/run/trex/http.sock
//   node changes.mjs https://HOST:PORT CREDENTIALS
//
// A line has the slot, the members that joined, changed or left, and the number of members. The
// program continues through restarts of the listener and of the voters. If the listener does not
// know each step since the last line, one line named "reset" has the difference.

import { isDeepStrictEqual } from "node:util";
import { Listener } from "../../sdk/javascript/trex.mjs";

const [address, credentials] = process.argv.slice(2);
if (!address) {
  console.error("usage: node changes.mjs unix:PATH|URL [CREDENTIALS]");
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
  const came = [];
  const left = [];
  for (const [id, row] of rows) {
    if (row) members.set(id, row);
    else members.delete(id);
    (row ? came : left).push(id);
  }
  console.log(JSON.stringify({ slot, name, came, left, members: members.size }));
}
