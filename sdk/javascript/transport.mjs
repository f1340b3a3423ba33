// Sends requests to one of several listeners, and moves on to the next when that one fails. An
// agent's socket counts as a listener.

import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { invalid } from "./options.mjs";

/** The pause before a request is repeated, unless `Retry-After` asks for more. */
export const PAUSE_MS = 250;
const PAUSE_MS_MAX = 30_000;
const AGE_S_MAX = 10; // a listener whose state is older is cut off from the voters
const CALM_MS = 10_000; // in an outage, some requests can succeed between those that fail
const NAME_IN_PATH = /^\/v1\/(?:config|members|locks|elections|registrations|health)\/([^?]+)/;
// Not Node's global agents: with a limit or a proxy, they hand over sockets that are connected
// already, and a write that was sent would count as unsent.
const POOL = { keepAlive: true, timeout: 5000, maxSockets: Infinity };
const [AGENT, TLS_AGENT] = [new http.Agent(POOL), new https.Agent(POOL)];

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
  if (status === 403) return body.retry ?? /certificate.* has expired/.test(body.message); // 0.15.0 has only words
  return status >= 500 || status === 408 || status === 429;
}

/** The time on both clocks. */
const now = () => ({ steady: performance.now(), wall: Date.now() });

/** The time since `then`. The steady clock stops while the machine sleeps, and the wall clock can be set back. */
export const msSince = (then) => Math.max(performance.now() - then.steady, Date.now() - then.wall);

/** How many seconds old the data of a reply may be by now, or Infinity. */
export function ageOf({ status, headers, received }) {
  const seconds = Number.parseFloat(headers["x-trex-age"]);
  return status === 200 && seconds >= 0 ? seconds + msSince(received) / 1000 : Infinity;
}

/** The slot that a reply reflects, or NaN. */
export const slotOf = ({ headers }) => Number(headers["x-trex-slot"]);

/** True unless `age` shows that a listener is in touch with the voters. */
export const isCutOff = (age) => !(Number(age) <= AGE_S_MAX);

/**
 * The whole `response`. It `isForeign` if it is an error that TRex has not written.
 * @returns {Promise<{status: number, headers: object, body: any, received?: object, isForeign?: boolean}>}
 */
export async function replyOf(response) {
  const { statusCode: status, headers } = response;
  if (status === 200) return { status, headers, received: now(), body: await json(response) };
  const body = await json(response).catch((error) => {
    if (!(error instanceof SyntaxError)) throw error;
  });
  if (body instanceof Object && "error" in body && "message" in body) return { status, headers, body };
  const message = `The response has status ${status}, and is not from TRex. Check the address and any proxy`;
  return { status, headers, body: { error: "unexpected_response", message }, isForeign: true };
}

/** A network `error` as a reply. Status 503 means that nothing was done, as it does from TRex. */
export function noReply(error) {
  if (error instanceof TypeError) throw error; // the request is malformed
  const body = { error: "unavailable", message: error.message || error.code };
  return { status: error.isUnsent ? 503 : 500, headers: {}, body };
}

export class Transport {
  #listeners;
  #credentials;
  /** Has the highest `slot` of this client's writes and locks. Each of them replaces the object. */
  known = { slot: 0 };
  /** This client's waiters for each lock and election. */
  lines = new Map();

  constructor(addresses, credentials, logger) {
    if (addresses.length === 0) throw invalid("Pass at least one address");
    this.#listeners = addresses.map(listenerAt);
    this.#credentials = credentials;
    this.logger = logger;
    tlsOptions(credentials); // a wrong directory fails now, and is not tried without end
  }

  get hasOthers() {
    return this.#listeners.length > 1;
  }

  /** The listener to use. */
  get current() {
    return this.#listeners[0];
  }

  /** Has each later `get` include `slot`. */
  remember(slot) {
    if (slot) this.known = { slot: Math.max(slot, this.known.slot) };
  }

  /** Stops using `listener`, unless another request has already done that. */
  leave(listener) {
    if (this.current === listener) this.#listeners.push(this.#listeners.shift());
  }

  /**
   * Logs `reply` if it is the first failure of an outage. An outage is over when the listener has
   * responded again, and has not failed for a while.
   */
  note(listener, reply) {
    if (!isTemporary(reply)) {
      listener.hasResponded = true;
      return;
    }
    if (listener.hasResponded && performance.now() - listener.failedMs > CALM_MS) {
      this.logger.warn(`trex: requests to ${listener.socketPath ?? listener.url.host} are failing: ${reply.body.message}`);
    }
    Object.assign(listener, { hasResponded: false, failedMs: performance.now() });
  }

  /** After `tries` failures, pauses if that is once for each listener. The last one was `reply`. */
  async backOff(tries, reply, { pauseMsMax = PAUSE_MS_MAX, signal }) {
    if (tries % this.#listeners.length !== 0) return;
    const ms = Math.max(PAUSE_MS, reply?.headers["retry-after"] * 1000 || 0);
    // Without jitter, callers that were rejected together would return together.
    await pause(Math.min(ms * (1 + Math.random() / 2), pauseMsMax), signal);
  }

  /** The response to one request, once its head has come. It fails after `silenceMs` of silence. */
  async open({ url, socketPath }, method, path, { headers, body, silenceMs, signal }) {
    const isTls = url.protocol === "https:";
    const name = NAME_IN_PATH.exec(path)?.[1]; // lets the listener notice a rewritten path
    const text = body === null && ["GET", "DELETE"].includes(method) ? undefined : JSON.stringify(body);
    const { promise, resolve, reject } = Promise.withResolvers();
    let isUnsent = true;
    try {
      const request = (isTls ? https : http).request(url, {
        ...tlsOptions(this.#credentials),
        agent: isTls ? TLS_AGENT : AGENT,
        socketPath,
        method,
        path: url.pathname.replace(/\/$/, "") + path,
        headers: name ? { "x-trex-name": name, ...headers } : headers,
        timeout: Math.ceil(silenceMs),
        signal,
      });
      // Node sends no length with a GET or DELETE, whose body would then begin the next request.
      if (text !== undefined) request.setHeader("content-length", Buffer.byteLength(text));
      request.on("socket", (socket) => {
        if (request.reusedSocket) isUnsent = false;
        else socket.once(isTls ? "secureConnect" : "connect", () => (isUnsent = false));
      });
      request.on("response", resolve).on("error", reject);
      request.on("timeout", () => request.destroy(new Error(`no response for ${Math.round(silenceMs)} ms`)));
      request.end(text);
      return await promise;
    } catch (error) {
      throw Object.assign(error, { isUnsent });
    }
  }

  /** The reply to one attempt, and the times at which that was `sent`. */
  async attempt(listener, method, path, options) {
    const sent = now();
    const reply = await this.open(listener, method, path, options).then(replyOf).catch(noReply);
    if (Number(reply.headers["x-trex-age"]) > AGE_S_MAX) this.leave(listener);
    if (!options.signal?.aborted) this.note(listener, reply);
    return { ...reply, sent };
  }

  /** The first definite reply of any listener, to a request that is safe to repeat anywhere. */
  repeat(method, path, options) {
    return this.persist((listener) => this.attempt(listener, method, path, options), options);
  }

  /** Calls `ask` with one listener after another, until its reply is definite. */
  async persist(ask, options) {
    for (let tries = 1; ; tries++) {
      options.signal?.throwIfAborted();
      const listener = this.current;
      const reply = await ask(listener);
      if (!isTemporary(reply)) return reply;
      options.signal?.throwIfAborted();
      this.leave(listener);
      await this.backOff(tries, reply, options);
    }
  }
}

function listenerAt(address) {
  const socketPath = /^unix:(.+)/.exec(address)?.[1];
  const url = URL.parse(socketPath ? "http://localhost" : address);
  if (url?.protocol === "http:" || url?.protocol === "https:") {
    return { url, socketPath, hasResponded: true, failedMs: -Infinity };
  }
  throw invalid(`An address must be unix:PATH, http://HOST:PORT or https://HOST:PORT, not ${inspect(address)}`);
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
