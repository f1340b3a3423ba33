// The types of trex.mjs. An error from a listener has the response's `error` field as its `code`.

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
  /** Ends the wait, or asks the work to stop. The lock is kept until the work has returned. */
  signal?: AbortSignal;
}

export interface Fields {
  address?: string;
  zone?: string;
  weight?: number;
  attributes?: Record<string, string>;
  /** How long the member stays in its ring, marked as down, after its lease has ended. */
  grace_ms?: number;
}

export interface RegisterOptions {
  /** The time from a server's death until it is out of service. Default: 10,000. */
  ttlMs?: number;
  /** The pause between two checks. Default: 1,000. At most a sixth of `ttlMs` is used. */
  intervalMs?: number;
  /** A longer check fails. Default: 1,250. At most a sixth of `ttlMs` is used. */
  timeoutMs?: number;
  /** The member is failing after this many failed checks in a row. Default: 3. */
  failures?: number;
  /** How long to keep serving after the member is out of service. Default: 3,000. */
  lingerMs?: number;
  /** Takes the member out of service. `register` returns when the server can stop. */
  signal?: AbortSignal;
}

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
  state: string;
  serves: boolean;
}

export interface Ring {
  slot: number;
  members: Map<string, Member>;
  pick(key: string | Uint8Array): Picked | null;
  picks(key: string | Uint8Array, count?: number): Picked[];
}

export type Kind = "config" | "member" | "lease" | "claim";
export type Row = Record<string, any>;

export interface Changes {
  /** A `reset` has the whole state, so discard your copy. */
  name: "change" | "reset";
  slot: number;
  changes: { kind: Kind; key: string; old: Row | null; new: Row | null }[];
}

export class Listener {
  /**
   * Each address is unix:PATH or a URL. When a listener fails, the client moves on to the next.
   * For https, `credentials` is a directory from `trex cert issue`.
   */
  constructor(addresses: string | string[], credentials?: string);

  /**
   * Waits for the lock, runs `work`, and releases the lock. If the lock was lost meanwhile, it
   * throws an error with the code `lost`. Others can read `value`.
   */
  lock<T>(
    name: string,
    work: (lock: Held) => T | Promise<T>,
    options?: LockOptions & { value?: string },
  ): Promise<T>;

  /** As `lock`, for the lead in an election. Others read `value` at GET /v1/elections/NAME. */
  elect<T>(
    name: string,
    value: string,
    work: (lead: Held) => T | Promise<T>,
    options?: LockOptions,
  ): Promise<T>;

  /**
   * Keeps a member registered. `check` fails if it throws, returns false or times out. While
   * another process has the id, this waits. It throws `not_found` if the member is removed.
   */
  register(
    id: string,
    fields: Fields,
    check?: (signal: AbortSignal) => unknown,
    options?: RegisterOptions,
  ): Promise<void>;

  /** The member to send a request for `key` to, or null if no member serves. */
  pick(key: string, options?: { ring?: string; signal?: AbortSignal }): Promise<Picked | null>;

  /** The keys with `prefix`, or the items of another `kind`, and then each change without a gap. */
  watch(
    prefix: string,
    options?: { kind?: Kind; since?: number; signal?: AbortSignal },
  ): AsyncGenerator<Changes, void>;

  /** As `watch`, for any query of /v1/changes. */
  events(query: string, since?: number, signal?: AbortSignal): AsyncGenerator<Changes, void>;

  /** The ring as it is now, and again after each change. It can pick without a request. */
  follow(name?: string): AsyncGenerator<Ring, void>;

  /**
   * Sends any request, with `body` as JSON, and repeats it until the cluster has responded. A write
   * is applied at most once. If that may or may not have happened, it throws `outcome_unknown`.
   */
  ask(method: string, path: string, body?: unknown, headers?: Record<string, string>): Promise<any>;
}
