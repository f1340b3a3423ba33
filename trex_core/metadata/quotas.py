"""The quotas of a whole state, and how much of each a state uses."""

from __future__ import annotations

from typing import Final, NamedTuple

from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.ring import settings_of
from trex_paxos.core.metadata.state import MetadataState


class Quota(NamedTuple):
    """A limit on the whole state. ``name`` labels its metrics, and ``what`` names its unit."""

    name: str
    what: str
    limit: int


QUOTAS: Final = (
    Quota("bytes", "bytes of state", limits.STATE_BYTES_MAX),
    Quota("keys", "configuration keys", limits.CONFIG_KEYS_MAX),
    Quota("members", "members", limits.MEMBERS_MAX),
    Quota("tokens", "tokens of the ring", limits.TOKENS_MAX),
    Quota("leases", "leases", limits.LEASES_MAX),
    Quota("claims", "holders and waiters of locks and elections", limits.CLAIMS_MAX),
)
"""Voters report their use in this order, so a new quota must be appended."""


def tokens_of(state: MetadataState) -> int:
    """How many tokens all members have."""
    return state.weights * settings_of(state.config).tokens_per_weight + state.given_tokens


def used_by(state: MetadataState) -> tuple[int, ...]:
    """How much ``state`` uses of each of QUOTAS."""
    return (
        state.row_bytes,
        len(state.config),
        len(state.members),
        tokens_of(state),
        len(state.leases),
        len(state.claims.rows),
    )
