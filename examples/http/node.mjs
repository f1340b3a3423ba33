// A node of a ring, in plain JavaScript (Node 26 or later):
//
//   node node.mjs ADDRESS CREDENTIALS RING ID
//
// It joins on a lease, and joins again if the lease is lost. At SIGTERM it leaves the ring at once,
// and after a crash when the lease ends. It never takes the id of another member. It prints a line
// when it joins or loses its lease, and whenever the ring changes. TTL_MS sets the time of the lease.

import { setTimeout as sleep } from "node:timers/promises";
import { Listener } from "../../sdk/javascript/trex.mjs";

const [address, credentials, name, id] = process.argv.slice(2);
if (!id) {
  console.error("usage: node node.mjs https://HOST:PORT CREDENTIALS RING ID");
  process.exit(2);
}
const TTL_MS = Number(process.env.TTL_MS ?? 5000);
const listener = new Listener(address, credentials);
const print = (line) => console.log(JSON.stringify(line));
const member = `/v1/members/${encodeURIComponent(id)}`;
let lease = null;
let isLeaving = false;

process.once("SIGTERM", async () => {
  isLeaving = true;
  const revoked = lease && listener.ask("DELETE", `/v1/leases/${lease}`).catch(() => {});
  await Promise.race([revoked, sleep(TTL_MS)]); // by then the lease has ended anyway
  process.exit(0);
});

/** Waits until no member has the id. At the start, only as long as a killed node's lease lasts. */
async function freeId(isStart) {
  const until = Date.now() + TTL_MS + 2000;
  for (; ; await sleep(TTL_MS / 10)) {
    const isLate = Date.now() > until;
    const found = await listener.ask("GET", `${member}?read=linearizable`).catch((error) => {
      if (error.code !== "not_found") throw error;
    });
    if (!found) return;
    if (isStart && (!found.lease || isLate)) {
      throw new Error(`The id ${id} is in use. Give each node an id of its own`);
    }
  }
}

async function stayMember() {
  for (let isStart = true; !isLeaving; ) {
    await freeId(isStart);
    try {
      ({ lease } = await listener.ask("POST", "/v1/leases", { ttl_ms: TTL_MS }));
      const fields = { lease, attributes: { pid: String(process.pid) } };
      await listener.ask("PUT", member, fields, { "if-none-match": "*" });
      isStart = false;
      print({ joined: id });
      while (!isLeaving) {
        await sleep(TTL_MS / 4);
        await listener.ask("POST", `/v1/leases/${lease}/renew`);
      }
    } catch (error) {
      // Starting again is safe after an unknown outcome: a lease that nobody renews ends.
      if (error.code === "lease_not_found") print({ lost: id });
      else if (error.code === "outcome_unknown") isStart = false;
      else if (!["precondition_failed", "unavailable"].includes(error.code)) throw error;
    }
  }
}

async function followRing() {
  for await (const ring of listener.follow(name)) {
    print({ members: [...ring.members.keys()], owner: ring.pick("user:42")?.id ?? null });
  }
}

await Promise.all([stayMember(), followRing()]).catch((error) => {
  console.error(error.message);
  process.exit(1);
});
