// A client of TRex's HTTP API. trex.d.mts has its types, and describes each method.

import { events } from "./events.mjs";
import { follow } from "./follow.mjs";
import { hold, noteLoss } from "./lock.mjs";
import { allow, demand } from "./options.mjs";
import { queryOf, read, readAge, readOwn } from "./read.mjs";
import { register } from "./register.mjs";
import { Transport, bodyOf, failure } from "./transport.mjs";
import { ASK_MS, write } from "./write.mjs";

export class Listener {
  #transport;

  constructor(addresses, credentials, options = {}) {
    const { logger = console } = allow(options, "logger");
    this.#transport = new Transport([addresses].flat(), credentials, logger);
  }

  async get(key, options = {}) {
    demand({ key });
    const { stale, signal } = allow(options, "stale", "signal");
    const path = `/v1/config/${encodeURIComponent(key)}`;
    const reply = await (stale ? read(this.#transport, path, {}, { stale, signal }) : readOwn(this.#transport, path, signal));
    if (reply.body.error === "not_found") return null;
    const { value, slot } = bodyOf(reply);
    if (value === null) throw failure("not_text", `The value of ${key} is not UTF-8. Read its value_base64 with ask()`);
    return { value, slot };
  }

  async put(key, text, options = {}) {
    demand({ key, text });
    const { ephemeral, ifHeld } = allow(options, "ifSlot", "ifHeld", "ephemeral", "signal");
    if (ephemeral) demand({ ifHeld });
    return this.#change(key, { put: { key, value: text, lease: ephemeral ? ifHeld.lease : undefined } }, options);
  }

  async delete(key, options = {}) {
    demand({ key });
    try {
      await this.#change(key, { delete: { key } }, allow(options, "ifSlot", "ifHeld", "signal"));
      return true;
    } catch (error) {
      if (error.code === "not_found") return false;
      throw error;
    }
  }

  async *watch(prefix, options = {}) {
    demand({ prefix });
    const { kind = "config", since, stale, signal } = allow(options, "kind", "since", "stale", "signal");
    yield* this.events(queryOf({ kind, prefix }, stale), since, signal);
  }

  async lock(name, work, options = {}) {
    demand({ name, work });
    return hold(this.#transport, "lock", name, work, allow(options, "value", "ttlMs", "waitMs", "signal"));
  }

  async elect(name, value, work, options = {}) {
    demand({ name, value, work });
    return hold(this.#transport, "election", name, work, { ...allow(options, "ttlMs", "waitMs", "signal"), value });
  }

  async leader(name, options = {}) {
    demand({ name });
    const reply = await read(this.#transport, `/v1/elections/${encodeURIComponent(name)}`, {}, allow(options, "signal"));
    const [leader] = bodyOf(reply).holders;
    return leader ? { value: leader.value, token: leader.token } : null;
  }

  async register(id, fields, check = () => true, options = {}) {
    demand({ id, fields, check });
    allow(options, "ttlMs", "intervalMs", "timeoutMs", "failures", "lingerMs", "signal");
    return register(this.#transport, id, fields, check, options);
  }

  async pick(key, options = {}) {
    demand({ key });
    const { ring = "default", stale, signal } = allow(options, "ring", "stale", "signal");
    const pick = bodyOf(await read(this.#transport, "/v1/ring/pick", { ring, key }, { stale, signal }));
    return pick.id === null ? null : pick;
  }

  async age(options = {}) {
    return readAge(this.#transport, allow(options, "signal").signal);
  }

  async ask(method, path, body, headers, signal) {
    const options = { headers, body, silenceMs: ASK_MS, signal };
    if (method !== "GET") return write(this.#transport, method, path, options);
    return bodyOf(await this.#transport.repeat(method, path, options));
  }

  async *follow(name = "default", options = {}) {
    yield* follow(this.#transport, name, allow(options, "stale", "signal"));
  }

  events(query, since = 0, signal) {
    return events(this.#transport, query, since, signal);
  }

  /** Changes `key`, and returns the slot. It is a POST, because proxies repeat a PUT or DELETE. */
  async #change(key, operation, options) {
    const { ifSlot, ifHeld, signal } = options;
    const lost = () => failure("lost", `The lock is no longer held, so ${key} was not changed`);
    if (ifHeld && !ifHeld.held()) throw lost();
    /** @type {Record<string, object[]>} */
    const body = { compare: ifSlot === undefined ? [] : [{ config: key, slot: ifSlot }], then: [operation] };
    if (ifHeld) {
      body.compare.push({ lease: ifHeld.lease });
      body.else = [{ lease_info: { lease: ifHeld.lease } }]; // shows which condition has failed
    }
    const [{ result, slot }, leaseInfo] = await write(this.#transport, "POST", "/v1/txn", { body, signal });
    if (result) return slot;
    if (ifHeld && !leaseInfo.result) {
      noteLoss(ifHeld);
      throw lost();
    }
    const why = ifSlot ? `is missing, or was not last written in slot ${ifSlot}` : "exists";
    throw failure("precondition_failed", `${key} ${why}. Nothing was changed`);
  }
}
