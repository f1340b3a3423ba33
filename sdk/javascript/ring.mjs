// Routes keys as Python's `pick` does. The formula is in ../README.md.
// Tokens have 64 bits, so they are BigInts: a Number would round them.

import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";

const TOKEN_BYTES = 8;
const TOKENS_PER_DIGEST = 8;

/** The token of a key, which is a string or a Buffer. */
export function keyToken(key) {
  return createHash("blake2b512").update("trex key\0").update(key).digest().readBigUInt64BE();
}

/** The first `count` tokens of the member `id`. */
export function derivedTokens(id, count) {
  const tokens = [];
  const block = Buffer.alloc(4);
  while (tokens.length < count) {
    block.writeUInt32BE(tokens.length / TOKENS_PER_DIGEST);
    const hash = createHash("blake2b512").update(`trex member token\0${id}\0`);
    const digest = hash.update(block).digest();
    for (let word = 0; word < TOKENS_PER_DIGEST; word++) {
      tokens.push(digest.readBigUInt64BE(word * TOKEN_BYTES));
    }
  }
  return tokens.slice(0, count);
}

function byTokenAndId(one, other) {
  if (one.token !== other.token) return one.token < other.token ? -1 : 1;
  // JavaScript's own order of strings is that of UTF-16, which differs from that of UTF-8.
  return Buffer.compare(Buffer.from(one.id), Buffer.from(other.id));
}

/** One ring at one slot. */
export class Ring {
  /** For each member that has tokens: its explicit tokens, or the count of its derived ones. */
  #places = new Map();
  /** All tokens with their members' ids, ascending. */
  #entries;
  #serving;

  /** `answer` is from /v1/ring/members. The `earlier` ring only saves time. */
  constructor(answer, earlier, age) {
    this.age = age;
    this.slot = answer.as_of;
    this.members = new Map(answer.members.map((member) => [member.id, member]));
    this.#serving = answer.members.filter((member) => member.serves);
    for (const { id, state, tokens, weight } of answer.members) {
      if (state !== "up" && state !== "down") continue;
      this.#places.set(id, { explicit: tokens, count: weight * answer.tokens_per_weight });
    }
    this.#entries = this.#sortedEntries(earlier);
  }

  /** The member to send a request for `key` to, or null if no member serves. */
  pick(key) {
    if (this.#serving.length === 0) return null;
    let stands_in = false;
    for (const member of this.#clockwise(key)) {
      if (member.serves) return asPick(member, stands_in);
      stands_in = true;
    }
  }

  /** Up to `count` members: the pick, and then the choices for a retry. */
  picks(key, count = 2) {
    const first = this.pick(key);
    if (!first) return [];
    const found = [first];
    const others = this.#serving.filter((member) => member.id !== first.id);
    for (const state of ["up", "down"]) {
      const wanted = new Set(others.filter((member) => member.state === state));
      for (const member of this.#clockwise(key)) {
        if (found.length >= count || wanted.size === 0) break;
        if (wanted.delete(member)) found.push(asPick(member, true));
      }
    }
    return found;
  }

  /** The member of each token, once around the ring from `key`. */
  *#clockwise(key) {
    const entries = this.#entries;
    const token = keyToken(key);
    let [low, high] = [0, entries.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (entries[middle].token < token) low = middle + 1;
      else high = middle;
    }
    for (let step = 0; step < entries.length; step++) {
      yield this.members.get(entries[(low + step) % entries.length].id);
    }
  }

  // 300 members have over 100,000 tokens. To hash and sort all at each change would stall the
  // program, so the tokens of members that keep their place are taken from the earlier ring.
  #sortedEntries(earlier) {
    const [places, entries] = earlier ? [earlier.#places, earlier.#entries] : [new Map(), []];
    const unmoved = new Set();
    const added = [];
    for (const [id, place] of this.#places) {
      if (isDeepStrictEqual(place, places.get(id))) {
        unmoved.add(id);
        continue;
      }
      const tokens = place.explicit?.map(BigInt) ?? derivedTokens(id, place.count);
      for (const token of tokens) added.push({ token, id });
    }
    if (added.length === 0 && unmoved.size === places.size) return entries;
    const kept = entries.filter(({ id }) => unmoved.has(id));
    return kept.concat(added).sort(byTokenAndId);
  }
}

function asPick({ id, address, zone, state }, stands_in) {
  return { id, address, zone, surely_serves: state === "up", stands_in };
}
