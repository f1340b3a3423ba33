"""The voters as one state machine, with the leader's clocks of leases and its waits for keys."""

from __future__ import annotations

from functools import partial

from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import LeaseExpire, LevelRaise, encode_command
from trex_paxos.core.metadata.queries import version_of
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply

LEADER = "the leader"
"""The sender of the commands that end leases at their time."""


class Voters:
    """``on_applied`` gets the sender, the command and the changes of each slot."""

    def __init__(self, clock, on_applied):
        self.state, _, _ = apply(EMPTY, 1, encode_command(LevelRaise(LEVEL)))
        self.leader = 1
        self.has_leader = True
        self._clock = clock
        self._on_applied = on_applied
        self._expires_s = {}
        self._waits = {}

    def apply(self, sender, command):
        """The slot and the result of ``command``."""
        self.state, result, changes = apply(self.state, self.state.slot + 1, command)
        self._on_applied(sender, command, changes)
        for change in changes:
            if change.kind == "lease":
                self.renew((int(change.key),))
            for tell in self._waits.pop((change.kind, change.key), ()):
                tell(version_of(self.state, change.kind, change.key))
        return self.state.slot, result

    def wait(self, table, key, version, tell):
        """Call ``tell`` with the version of a row, when that is not ``version``."""
        found = version_of(self.state, table, key)
        if found == version:
            self._waits.setdefault((table, key), []).append(tell)
        else:
            tell(found)

    def renew(self, leases):
        """Give ``leases`` their whole time. Returns those that exist."""
        alive = tuple(lease for lease in leases if lease in self.state.leases)
        for lease in alive:
            self._expires_s[lease] = self._clock.now_s + self.state.leases[lease].ttl_ms / 1000
            self._clock.at(self._expires_s[lease], partial(self._expire, lease))
        return alive

    def elect(self):
        """A new leader begins. It does not know when the leases were last renewed."""
        self.leader = self.leader % 5 + 1
        self.has_leader = True
        self.renew(sorted(self.state.leases))

    def end_timer(self, key):
        """Let the time of the lease of ``key`` be over now, to spare minutes of simulated rest."""
        if (entry := self.state.config.get(key)) and entry.lease:
            self.apply(LEADER, encode_command(LeaseExpire(entry.lease)))

    def _expire(self, lease):
        is_due = self._clock.now_s >= self._expires_s[lease]
        if is_due and self.has_leader and lease in self.state.leases:
            self.apply(LEADER, encode_command(LeaseExpire(lease)))
