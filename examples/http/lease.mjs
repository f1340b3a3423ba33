// The lease behind one attempt at a lock, or one registration.

import { bodyOf } from "./transport.mjs";

export const TTL_MS = 10_000;

/** Runs `use(lease)` with a new lease, and deletes the lease afterwards. `use` must renew it. */
export async function withLease(transport, ttlMs, signal, use) {
  // A repeated grant may leave an unused lease behind, which expires.
  const grant = { body: { ttl_ms: ttlMs }, silenceMs: ttlMs / 2, signal };
  const { lease } = bodyOf(await transport.repeat("POST", "/v1/leases", grant));
  try {
    return await use(lease);
  } finally {
    const untilExpired = { silenceMs: ttlMs / 4, signal: AbortSignal.timeout(ttlMs) };
    await transport.repeat("DELETE", `/v1/leases/${lease}`, untilExpired).catch(() => {});
  }
}
