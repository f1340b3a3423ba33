// The types of trex.mjs. An error from a listener has the response's `error` field as its `code`.
// A bad argument or option has the code `invalid`, and an undefined option means the default.
// The exception is a write's condition, which must not be undefined.

export interface Entry {
  value: string;
  /** The slot in which the value was written. */
  slot: number;
}

export interface ReadOptions {
  /** Also answer from a listener that started during an outage of the voters. */
  stale?: boolean;
  /** Ends the call. Without it, a read is repeated until a listener responds. */
  signal?: AbortSignal;
}

export interface WriteOptions {
  /**
   * Throw `precondition_failed` unless the key was last written in this slot. With 0, the key must
   * not exist, so pass `entry?.slot ?? 0`.
   */
  ifSlot?: number;
  /**
   * Throw `lost`, and change nothing, if this lock's lease has ended when the write is applied, or the
   * lock is known to be lost. That comes before `ifSlot`. The lock's `signal` does not end the write,
   * so the work can write a last checkpoint after it was asked to stop.
   */
  ifHeld?: Held;
  /** Ends the call, with `outcome_unknown` if the write may have been applied. */
  signal?: AbortSignal;
}

export interface Held {
  /** The fencing token, which is larger than that of every earlier holder. */
  token: number;
  /** The lock's lease, for use as a condition of a transaction. */
  lease: number;
  /** Aborts when the work must stop, because the lock is lost or the caller's signal has aborted. */
  signal: AbortSignal;
  /** True if the lock is certainly still held. Call this before each step. It sends no request. */
  held(): boolean;
}

export interface LockOptions {
  /** The time from a holder's death until the lock is free. Default: 10,000. */
  ttlMs?: number;
  /**
   * Throw `timeout` after waiting this long. It never ends the work. The cluster always gets 2 s for
   * its first response, so 0 acquires a lock only if it is free. Default: no limit.
   */
  waitMs?: number;
  /** Ends the wait, or asks the work to stop. The lock is kept until the work has returned. */
  signal?: AbortSignal;
}

export interface Fields {
  address?: string;
  /** The registration fails unless the id belongs to this ring. */
  ring?: string;
  /** Get no requests while failing, even if most of the ring fails. Use it for a primary. */
  strict?: boolean;
  zone?: string;
  weight?: number;
  attributes?: Record<string, string>;
  /** How long the member stays in its ring, marked as down, after its lease has ended. */
  grace_ms?: number;
}

export interface RegisterOptions {
  /** The time from a server's death until it is out of service. Default: 10,000. */
  ttlMs?: number;
  /** The pause between two checks, at most a sixth of `ttlMs`. Default: 1,000, or that sixth. */
  intervalMs?: number;
  /** A longer check fails. At most a sixth of `ttlMs`. Default: 1,250, or that sixth. */
  timeoutMs?: number;
  /** The member is failing after this many failed checks in a row. Default: 3. */
  failures?: number;
  /** How long to keep serving after the member is out of service. Default: 3,000. */
  lingerMs?: number;
  /** Takes the member out of service. `register` returns when the server can stop. */
  signal?: AbortSignal;
}

/** Only true, undefined and a response that is `ok` pass a check. */
export type Health = boolean | void | { ok: boolean };

export interface Picked {
  id: string;
  address: string | null;
  zone: string | null;
  surely_serves: boolean;
  stands_in: boolean;
}

export interface Member {
  id: string;
  address: string | null;
  zone: string | null;
  weight: number;
  /** Explicit positions on the ring, as decimal numbers, or null if they are derived from the id. */
  tokens: string[] | null;
  state: string;
  /** Why the member is not up, such as `failing` or `drained`. */
  why: string | null;
  serves: boolean;
  attributes: Record<string, string>;
}

export interface Ring {
  slot: number;
  members: Map<string, Member>;
  pick(key: string | Uint8Array): Picked | null;
  picks(key: string | Uint8Array, count?: number): Picked[];
  /**
   * How many seconds out of date this ring may be, or Infinity if that is unknown. It sends no request.
   * It grows until `follow` confirms the ring, and stays below 10 while all is well.
   */
  age(): number;
}

export interface ConfigRow {
  key: string;
  /** Null if the value is not UTF-8, and is in `value_base64` instead. */
  value: string | null;
  slot: number;
  value_base64?: string;
  lease?: number;
}

export interface MemberRow {
  id: string;
  address: string | null;
  zone: string | null;
  weight: number;
  state: string;
  attributes: Record<string, string>;
  tokens: string[] | null;
  lease: number | null;
  joined_slot: number;
  updated_slot: number;
  /** Only for a node of a data store. */
  node?: NodeFacts;
}

export interface NodeFacts {
  status: string;
  since_ms: number;
  since_slot: number;
  epoch: number;
  current_until: number;
  has_data: boolean;
  listens: boolean;
  accepts_loss: boolean;
  disk: string;
}

export interface LeaseRow {
  lease: number;
  ttl_ms: number;
}

/** A request for a lock or an election. */
export interface ClaimRow {
  claim: number;
  kind: string;
  name: string;
  value: string;
  lease: number;
  shared: boolean;
  permits: number;
  /** The fencing token, or null while the request waits. */
  token: number | null;
}

export interface Rows {
  config: ConfigRow;
  member: MemberRow;
  lease: LeaseRow;
  claim: ClaimRow;
}

export type Kind = keyof Rows;
export type Row = Rows[Kind];

/** `old` is null if the item is new, and `new` is null if it was removed. */
export type Change<K extends Kind = Kind> = {
  [Each in K]: { kind: Each; key: string; old: Rows[Each] | null; new: Rows[Each] | null };
}[K];

export interface Changes<K extends Kind = Kind> {
  /** A `reset` has the whole state, so discard your copy. */
  name: "change" | "reset";
  slot: number;
  changes: Change<K>[];
}

export interface ListenerOptions {
  /** Gets one warning for each outage of an address, and for each wait for an id. Default: `console`. */
  logger?: { warn(message: string): void };
}

export class Listener {
  /**
   * Each address is unix:PATH, such as the agent's socket, or a listener's URL. When one fails, the
   * client moves on to the next. For https, `credentials` is a directory from `trex cert issue`.
   */
  constructor(addresses: string | string[], credentials?: string, options?: ListenerOptions);

  /**
   * A key from the listener's memory, or null. It throws `not_text` for a binary value. Unless it is
   * `stale`, it reflects this client's writes, and all writes that preceded this client's locks. In an
   * outage of the voters, it waits if no reachable listener has those writes.
   */
  get(key: string, options?: ReadOptions): Promise<Entry | null>;

  /**
   * Stores `text` as it is, and returns its slot. It fails as a write with `ask` does. With
   * `ephemeral`, the key is deleted when the lock in `ifHeld` ends.
   */
  put(key: string, text: string, options?: WriteOptions & { ephemeral?: boolean }): Promise<number>;

  /** Removes a key, and returns false if there was none. It fails as a write with `ask` does. */
  delete(key: string, options?: WriteOptions): Promise<boolean>;

  /**
   * Waits for the lock, runs `work`, and releases the lock. If the lock was lost meanwhile, it
   * throws an error with the code `lost`, whose `cause` is any error of the work. Others can read
   * `value`.
   */
  lock<T>(
    name: string,
    work: (lock: Held) => T | Promise<T>,
    options?: LockOptions & { value?: string },
  ): Promise<T>;

  /** As `lock`, for the lead in an election. Others read `value` with `leader`. */
  elect<T>(
    name: string,
    value: string,
    work: (lead: Held) => T | Promise<T>,
    options?: LockOptions,
  ): Promise<T>;

  /** The value and fencing token of the election's leader, or null if there is none. */
  leader(
    name: string,
    options?: { signal?: AbortSignal },
  ): Promise<{ value: string; token: number } | null>;

  /**
   * Keeps a member registered. `check` also fails if it throws or times out. A `strict` member whose
   * check returns false, or a response that is not `ok`, is a standby, of which no tool warns. While
   * another process has the id, this waits. It throws `not_found` if the member is removed.
   */
  register(
    id: string,
    fields: Fields,
    check?: (signal: AbortSignal) => Health | Promise<Health>,
    options?: RegisterOptions,
  ): Promise<void>;

  /** The member to send a request for `key` to, or null if no member serves. */
  pick(key: string, options?: ReadOptions & { ring?: string }): Promise<Picked | null>;

  /** The keys with `prefix`, or the items of another `kind`, and then each change without a gap. */
  watch<K extends Kind = "config">(
    prefix: string,
    options?: ReadOptions & { kind?: K; since?: number },
  ): AsyncGenerator<Changes<K>, void>;

  /** As `watch`, for any query of /v1/changes. */
  events(query: string, since?: number, signal?: AbortSignal): AsyncGenerator<Changes, void>;

  /** The ring as it is now, and again after each change, until `signal`. It picks without a request. */
  follow(name?: string, options?: ReadOptions): AsyncGenerator<Ring, void>;

  /**
   * How many seconds out of date the listener's data may be. It sends one request, and returns Infinity
   * if that fails or the listener does not know. Use it for alerts, and not for a readiness probe, which
   * would take every server out of service during an outage of the voters.
   */
  age(options?: { signal?: AbortSignal }): Promise<number>;

  /**
   * Sends any request, with `body` as JSON. A GET is repeated until a listener responds. Anything
   * else is a write, which is tried for 50 s and applied at most once. It throws `unavailable` if
   * it could not be applied, and `outcome_unknown` if it may have been. A proxy may itself repeat
   * a PUT or DELETE, unless you turn that off. With GET and DELETE, a `body` of null means none.
   */
  ask(
    method: string,
    path: string,
    body?: unknown,
    headers?: Record<string, string>,
    signal?: AbortSignal,
  ): Promise<any>;
}
