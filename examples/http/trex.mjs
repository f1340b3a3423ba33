// A client of a listener's HTTP service, in plain JavaScript (Node 18 or later).

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";
import { Ring } from "./ring.mjs";

const SILENCE_MS = 60_000; // a stream has a comment every 15 s, and other requests wait for 30 s
const PAUSE_MS = 250;

export class Listener {
  /** `address` is unix:PATH or a URL. For https, `credentials` is a folder of `trex cert issue`. */
  constructor(address, credentials) {
    const isUnix = address.startsWith("unix:");
    this.url = new URL(isUnix ? "http://localhost" : address);
    this.options = {
      timeout: SILENCE_MS,
      ...(isUnix && { socketPath: address.slice(5) }),
    };
    this.credentials = credentials;
    tlsOptions(credentials); // a wrong folder fails now, and is not tried without end
  }

  /** The response to one request, once its head has come. */
  open(method, path, headers = {}, body = undefined) {
    return new Promise((resolve, reject) => {
      const protocol = this.url.protocol === "https:" ? https : http;
      const options = { ...this.options, ...tlsOptions(this.credentials), method, path, headers };
      const request = protocol.request(this.url, options);
      request.on("response", resolve).on("error", reject);
      request.on("timeout", () => request.destroy(new Error(`no word for ${SILENCE_MS} ms`)));
      request.end(body);
    });
  }

  /**
   * The answer to a request, which is repeated until the cluster has answered. Its Idempotency-Key
   * makes that safe for writes. A refusal is thrown, with its `error` as `code`.
   */
  async ask(method, path, body = undefined, conditions = {}) {
    const headers = { "idempotency-key": randomUUID(), ...conditions };
    for (; ; await sleep(PAUSE_MS)) {
      let status, answer;
      try {
        const response = await this.open(method, path, headers, JSON.stringify(body));
        let text = "";
        for await (const part of response.setEncoding("utf8")) text += part;
        [status, answer] = [response.statusCode, JSON.parse(text)];
      } catch (error) {
        console.error(`${error.message}; asking again`);
        continue;
      }
      if (status === 200) return answer;
      const needsRenewal = status === 403 && /certificate.* has expired/.test(answer.message);
      // A listener that was killed may never learn the outcome: let the caller decide.
      if ((status < 500 && status !== 429 && !needsRenewal) || status === 504) {
        throw Object.assign(new Error(answer.message), { code: answer.error });
      }
      console.error(`${answer.message}; asking again`);
    }
  }

  /**
   * The ring `name` as it is now, and again whenever it has changed, without end. While the
   * listener is away, route by the last ring.
   */
  async *follow(name = "default") {
    let slot = 0;
    let known, ring;
    for (;;) {
      // The answer comes as soon as the ring has changed after `slot`, and else after 30 s.
      const path = `/v1/ring/members?ring=${encodeURIComponent(name)}&after=${slot}`;
      const answer = await this.ask("GET", path);
      const { as_of, ...content } = answer;
      slot = as_of;
      if (isDeepStrictEqual(content, known)) continue;
      known = content;
      ring = new Ring(answer, ring);
      yield ring;
    }
  }

  /** All events after slot `since`, without end. It reconnects and resumes after a failure. */
  async *events(query, since = 0) {
    for (let last = String(since); ; await sleep(PAUSE_MS)) {
      try {
        const response = await this.open("GET", `/v1/changes?${query}`, { "last-event-id": last });
        if (response.statusCode !== 200) throw new Error(`status ${response.resume().statusCode}`);
        for await (const block of blocks(response)) {
          if (block.data) yield { name: block.event, ...JSON.parse(block.data) };
          last = block.id ?? last;
        }
      } catch (error) {
        console.error(`${error.message}; connecting again`);
      }
    }
  }
}

/** The files as they are now. Node opens a new connection when they have been renewed. */
function tlsOptions(credentials) {
  if (!credentials) return {};
  const file = (name) => readFileSync(`${credentials}/${name}`);
  const ca = [file("ca.pem")];
  // Node itself ignores this variable for a request that has `ca`.
  if (process.env.NODE_EXTRA_CA_CERTS) ca.push(readFileSync(process.env.NODE_EXTRA_CA_CERTS));
  return { ca, cert: file("node.pem"), key: file("node.key") };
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
