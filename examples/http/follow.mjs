// Follows one ring and routes a key, in plain JavaScript (Node 26 or later):
//
//   node follow.mjs unix:/run/trex/http.sock KEY
//   node follow.mjs http://127.0.0.1:8270 KEY "" RING
//   node follow.mjs https://HOST:PORT KEY CREDENTIALS RING
//
// Prints a line whenever the ring has changed: the slot, the members that joined or changed, those
// that left, the number of members, and the id and address of the member that serves KEY. A burst
// of changes may give one line. It continues through restarts of the listener and of the voters.

import { isDeepStrictEqual } from "node:util";
import { Listener } from "../../sdk/javascript/trex.mjs";

const [url, key = "some key", credentials, name = "default"] = process.argv.slice(2);
if (!url) {
  console.error("usage: node follow.mjs unix:PATH|URL [KEY [CREDENTIALS [RING]]]");
  process.exit(2);
}

async function follow() {
  let known = new Map();
  for await (const ring of new Listener(url, credentials).follow(name)) {
    const { slot, members } = ring;
    const differs = (id) => !isDeepStrictEqual(members.get(id), known.get(id));
    const came = [...members.keys()].filter(differs);
    const left = [...known.keys()].filter((id) => !members.has(id));
    const { id: owner = null, address = null } = ring.pick(key) ?? {};
    console.log(JSON.stringify({ slot, came, left, members: members.size, owner, address }));
    known = members;
  }
}

await follow().catch((error) => {
  console.error(error.message);
  process.exit(1);
});
