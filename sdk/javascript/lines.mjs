// Keeps most of a client's waiters for one name out of the cluster's queue. Each waiter there takes a
// lease and a connection, and too many would crowd out the renewals of holders.

import { addAbortListener } from "node:events";

const QUEUED_MAX = 16;

/** A place among the waiters for `key`. `lines` has each key's waiters in order. */
export class Place {
  #turn = Promise.withResolvers();
  #lines;
  #key;

  constructor(lines, key) {
    [this.#lines, this.#key] = [lines, key];
    this.isBehind = lines.getOrInsert(key, new Set()).add(this.#turn).size > QUEUED_MAX;
    if (!this.isBehind) this.#turn.resolve(undefined);
  }

  /** Waits until the caller may enter the cluster's queue. It throws the reason of `signal`. */
  async reachFront(signal) {
    using _ = addAbortListener(signal, () => this.#turn.reject(signal.reason));
    await this.#turn.promise;
  }

  /** Makes room for the next waiter. A second call does nothing. */
  leave() {
    const line = this.#lines.get(this.#key);
    if (!line?.delete(this.#turn)) return;
    if (line.size === 0) this.#lines.delete(this.#key);
    for (const turn of line.values().take(QUEUED_MAX)) turn.resolve();
  }

  [Symbol.dispose]() {
    this.leave();
  }
}
