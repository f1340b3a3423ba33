// A web server that registers itself and reports its own health:
//
//   node server.mjs ID HOST:PORT LISTENER...
//
// A listener is a URL, or unix:PATH such as the agent's socket.
// It is failing while the file in FAIL_FILE exists. At SIGTERM it goes out of service, and then
// exits. For https, set TREX_CREDENTIALS. TTL_MS sets the time of the lease.

import { once } from "node:events";
import { existsSync } from "node:fs";
import { createServer } from "node:http";
import { Listener } from "../../sdk/javascript/trex.mjs";

const [id, address, ...listeners] = process.argv.slice(2);
if (listeners.length === 0) {
  console.error("usage: node server.mjs ID HOST:PORT LISTENER...");
  process.exit(2);
}
const { FAIL_FILE = "", TREX_CREDENTIALS, TTL_MS = 10_000 } = process.env;

const [, host, port] = address.match(/^\[?(.*?)\]?:(\d+)$/) ?? [];
const server = createServer((_, response) => response.end(`${id}\n`)).listen(Number(port), host);
await once(server, "listening");

const stop = new AbortController();
process.once("SIGTERM", () => stop.abort());
const trex = new Listener(listeners, TREX_CREDENTIALS);
const check = () => !existsSync(FAIL_FILE);
await trex.register(id, { address }, check, { ttlMs: Number(TTL_MS), signal: stop.signal });
server.close();
