"""Stops a client from revoking the lease of a member that it has no permission to change.

A client's writes can be restricted to certain prefixes. Whichever port it uses, such a client
revokes a lease with a ``KvRevoke`` command that carries those prefixes, and the state machine
checks them against everything that is attached to the lease.

That check misses a member with a grace period (a *kept* member). Such a member is not attached to
its lease, and only records the lease in a ``trex.*`` attribute (a *mark*). So the client could
revoke the lease of a member outside its prefixes, which would put that member in the state
``silent``.

The state machine's check cannot be extended, because the result of a logged command must never
change. Instead, the leader rejects the command before proposing it.
"""

from __future__ import annotations

import re
from typing import Final

from trex_paxos.core.metadata.commands import CommandError, decode_command, encode_command
from trex_paxos.core.metadata.kv.commands import KvRevoke
from trex_paxos.core.metadata.kv.transitions import lease_named
from trex_paxos.core.metadata.members.marks import LEASE
from trex_paxos.core.wire.messages import RefusalReason
from trex_paxos.voters.server.replica import Replica

_REVOKE: Final = encode_command(KvRevoke(0))[:4]
"""The bytes with which every ``KvRevoke`` begins: a command has only one encoding."""
_LEASE_MARK: Final = re.compile(re.escape(LEASE.encode()) + rb"[\xa1-\xb2](\d{1,18})")
"""The mark in an encoded command: its name, the length of its text, and that text."""


class LeaseGuard:
    """The guard of a leader that has recovered the slots up to ``barrier``."""

    def __init__(self, replica: Replica, barrier: int) -> None:
        self._replica = replica
        self._barrier = barrier
        self._named: dict[int, int] = {}
        """The leases that proposed commands name in a mark, each with the last such slot."""

    def proposed(self, slot: int, command: bytes) -> None:
        """Note that ``command`` is proposed for ``slot``."""
        for lease in _LEASE_MARK.findall(command):
            self._named[int(lease)] = slot

    def forget_applied(self) -> None:
        """Drop the notes of commands that are applied."""
        applied = self._replica.applied
        self._named = {lease: slot for lease, slot in self._named.items() if slot > applied}

    def refusal(self, command: bytes) -> tuple[int, str] | None:
        """The reason and the detail with which to refuse ``command``; None to propose it."""
        replica = self._replica
        if not command.startswith(_REVOKE) or replica.metadata is None:
            return None
        try:
            revoke = decode_command(command)
        except CommandError:
            return None  # the state machine rejects the command
        if not isinstance(revoke, KvRevoke) or not revoke.prefixes:
            return None
        lease = lease_named(replica.metadata.state, revoke.lease)
        if lease and not all(
            member_id.startswith(revoke.prefixes) for member_id in replica.marks.held_by(lease)
        ):
            return RefusalReason.UNAUTHORIZED, (
                f"lease {revoke.lease} was not revoked, because it holds a member whose id is "
                "outside of your prefixes. Use a certificate that may change that member"
            )
        if replica.applied < max(self._barrier, self._named.get(lease, 0)):
            return RefusalReason.BUSY, "a pending command may put a member on this lease. Try again"
        return None
