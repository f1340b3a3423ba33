// The lease behind one attempt at a lock, or one registration.

import { addAbortListener } from "node:events";
import { PAUSE_MS, bodyOf } from "./transport.mjs";

export const TTL_MS = 10_000;
const FAREWELL_MS = 2000;

/** Runs `use(lease)` with a new lease, and deletes the lease afterwards. `use` must renew it. */
export async function withLease(transport, ttlMs, signal, use) {
  // A repeated grant may leave an unused lease behind, which expires.
  const grant = { body: { ttl_ms: Math.ceil(ttlMs) }, silenceMs: ttlMs / 2, signal };
  const { lease } = bodyOf(await transport.repeat("POST", "/v1/leases", grant));
  try {
    return await use(lease);
  } finally {
    await farewell(transport, "DELETE", `/v1/leases/${lease}`, undefined, { ttlMs, signal });
  }
}

/**
 * Sends a request that the lease's expiry makes unnecessary, and ignores a failure. It tries for the
 * lease's time, but for only 2 s after `signal`, so that a program can exit during an outage.
 */
export async function farewell(transport, method, path, body, { ttlMs, signal }) {
  const over = new AbortController();
  using cleanup = new DisposableStack();
  const giveUpIn = (ms) => cleanup.use(setTimeout(() => over.abort(), ms));
  giveUpIn(ttlMs);
  if (signal) cleanup.use(addAbortListener(signal, () => giveUpIn(FAREWELL_MS)));
  // A silent listener must leave time for the next one.
  const silenceMs = Math.min(ttlMs / 4, signal?.aborted ? FAREWELL_MS / 2 : Infinity);
  const options = { body, silenceMs, pauseMsMax: PAUSE_MS, signal: over.signal };
  await transport.repeat(method, path, options).catch(() => {});
}
