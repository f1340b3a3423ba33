"""The hash of a whole state, in one call."""

from collections.abc import Iterable

from trex_paxos.core.monitoring.fingerprints import StateHash
from trex_paxos.core.sessions import Sessions


def state_hash(sessions: Sessions, machine: Iterable[bytes]) -> int:
    """The value of a :class:`StateHash`, for a machine whose states need no basis."""
    return StateHash(sessions, machine).read().value
