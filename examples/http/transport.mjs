// Sends requests to one of several listeners, and moves on to the next when that one fails.

import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

const PAUSE_MS = 250;
const AGE_S_MAX = 10; // a listener whose state is older is cut off from the voters

/** Waits for `ms`, or until `signal`. */
export const pause = (ms, signal) => sleep(Math.max(0, ms), undefined, { signal }).catch(() => {});

/** An error whose `code` a program can match. */
export const failure = (code, message) => Object.assign(new Error(message), { code });

/** The body of a reply with status 200. Any other reply is thrown, with its `error` as `code`. */
export function bodyOf({ status, body }) {
  if (status === 200) return body;
  throw failure(body.error, body.message);
}

/** True if the same request may succeed later. An expired certificate may soon be renewed. */
export function isTemporary({ status, body }) {
  if (status === 403) return /certificate.* has expired/.test(body.message);
  return status >= 500 || status === 408 || status === 429;
}

/** True unless `age` shows that a listener is in touch with the voters. */
export const isCutOff = (age) => !(Number(age) <= AGE_S_MAX);

export class Transport {
  #listeners;
  #credentials;
  #failures = 0;

  constructor(addresses, credentials) {
    if (addresses.length === 0) throw new TypeError("Pass the address of at least one listener");
    this.#listeners = addresses.map((address) =>
      address.startsWith("unix:")
        ? { url: new URL("http://localhost"), socketPath: address.slice(5) }
        : { url: new URL(address) },
    );
    this.#credentials = credentials;
    tlsOptions(credentials); // a wrong directory fails now, and is not tried without end
  }

  get hasOthers() {
    return this.#listeners.length > 1;
  }

  /** The listener to use. */
  get current() {
    return this.#listeners[0];
  }

  /** Stops using `listener`, unless another request has already done that. */
  leave(listener) {
    if (this.current === listener) this.#listeners.push(this.#listeners.shift());
  }

  /** Leaves `listener` after a failure. Pauses each time that all listeners have been tried. */
  async failed(listener, signal) {
    this.leave(listener);
    if (++this.#failures % this.#listeners.length === 0) await pause(PAUSE_MS, signal);
  }

  /** The response to one request, once its head has come. It fails after `silenceMs` of silence. */
  open({ url, socketPath }, method, path, { headers, body, silenceMs, signal }) {
    return new Promise((resolve, reject) => {
      const protocol = url.protocol === "https:" ? https : http;
      const options = { ...tlsOptions(this.#credentials), socketPath, method, path, headers, signal };
      const request = protocol.request(url, { ...options, timeout: Math.ceil(silenceMs) });
      request.on("response", resolve).on("error", reject);
      request.on("timeout", () => request.destroy(new Error(`no response for ${silenceMs} ms`)));
      request.end(JSON.stringify(body));
    });
  }

  /** The reply to one attempt: its `status` and `body`, and the times at which it was `sent`. */
  async attempt(listener, method, path, options) {
    const sent = { steady: performance.now(), wall: Date.now() };
    const response = await this.open(listener, method, path, options);
    if (Number(response.headers["x-trex-age"]) > AGE_S_MAX) this.leave(listener);
    return { status: response.statusCode, body: await json(response), sent };
  }

  /** The first definite reply of any listener, to a request that is safe to repeat anywhere. */
  async repeat(method, path, options) {
    for (let logged; ; ) {
      options.signal?.throwIfAborted();
      const listener = this.current;
      const reply = await this.attempt(listener, method, path, options).catch((error) => ({
        status: 503,
        body: error,
      }));
      if (!isTemporary(reply)) return reply;
      options.signal?.throwIfAborted();
      if (logged !== reply.body.message) console.error(`${reply.body.message}; asking again`);
      logged = reply.body.message;
      await this.failed(listener, options.signal);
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
