"""What must hold at every moment, whatever fails. The rules are those of the core's package."""

from __future__ import annotations

from contextlib import contextmanager
from typing import NamedTuple

from tests.add_ons.partitions.simulation.voters import LEADER
from trex_paxos.core.metadata.commands import decode_command
from trex_paxos.core.metadata.kv.commands import KvRevoke
from trex_paxos.core.metadata.partitions.layout import Keys

GROUP = "work"
KEYS = Keys(GROUP)
CHECKPOINTS = "checkpoints/"
OPERATOR = "operator"


class Call(NamedTuple):
    """A call of a worker's function."""

    process: object
    partition: object
    began_s: float

    @property
    def grant(self):
        return self.partition.name, self.partition.token


class Judge:
    """Sees each slot of the log, and each call of a function."""

    def __init__(self, world):
        self.running = []
        self.calls = []
        """All calls so far."""
        self.last_change_s = 0.0
        """When a function last began, or the log got a command that was no checkpoint."""
        self.most_held = 0
        """The most functions that have run in one process at a time. A scene may reset this."""
        self._world = world
        self._newest_tokens = {}
        self._taken_away = set()
        """The grants that an operator has ended. Their owners cannot know that at once."""
        self._faults = []
        """What was found inside a task, where the worker would catch an exception."""

    def token_of(self, name):
        entry = self._world.voters.state.config.get(KEYS.owners + name)
        return entry.slot if entry else 0

    # --- the functions ------------------------------------------------------------------------

    @contextmanager
    def calling(self, process, partition):
        call = Call(process, partition, self._world.clock.now_s)
        if process.is_alive:
            self._begins(call)
        try:
            yield
        finally:
            if call in self.running:
                self.running.remove(call)

    def _begins(self, call):
        name, token = call.grant
        if call.grant not in self._taken_away:
            self._expect(token == self.token_of(name), f"W1: {call} begins without its grant")
            self._expect(token >= self._newest_tokens.get(name, 0), f"W2: {call} is older")
            self._newest_tokens[name] = token
        for other in self.running:
            if other.partition.name == name:
                # One of them has lost its lease. `_grant_ends` has judged how.
                is_excused = other.process is not call.process and other.grant != call.grant
                self._expect(is_excused, f"W1: {call} begins beside {other}")
                self._world.seen["a function begins while that of a former owner runs"] += 1
        self.running.append(call)
        self.calls.append(call)
        self.most_held = max(self.most_held, sum(c.process is call.process for c in self.running))
        self.last_change_s = call.began_s

    def works(self, process, partition):
        grant = partition.name, partition.token
        is_former = partition.token != self.token_of(partition.name)
        if process.is_alive and is_former and grant not in self._taken_away:
            self._expect(not partition.held, f"W1: {process} still holds {partition}")

    def has_run(self, process):
        """``process`` has done all that is due. After a pause, that includes telling its functions
        to stop."""
        assert not self._faults, self._faults[0]
        for call in self.running:
            if call.process is process and not call.partition.stopping.is_set():
                is_owner = call.partition.token == self.token_of(call.partition.name)
                assert is_owner or call.grant in self._taken_away, f"W1: {call} works on"

    def has_died(self, process):
        self.running = [call for call in self.running if call.process is not process]

    def _expect(self, holds, fault):
        if not holds:
            self._faults.append(fault)

    # --- the log ------------------------------------------------------------------------------

    def applied(self, sender, command, changes):
        if CHECKPOINTS.encode() not in command:
            self.last_change_s = self._world.clock.now_s
        for change in changes:
            self._world.trace(sender, change.kind, change.key, change.new)
            if change.key.startswith(CHECKPOINTS):
                token = self.token_of(change.key.removeprefix(CHECKPOINTS))
                assert change.new.value == str(token), f"W2: a former owner writes {change}"
            elif change.key.startswith(KEYS.owners):
                assert not (change.old and change.new), f"W1: a grant is replaced: {change}"
                if change.old:
                    grant = change.key.removeprefix(KEYS.owners), change.old.slot
                    self._grant_ends(grant, sender, decode_command(command))

    def _grant_ends(self, grant, sender, command):
        if sender is not LEADER and sender.name == OPERATOR and isinstance(command, KvRevoke):
            self._taken_away.add(grant)
            self._world.seen["an operator ends a grant"] += 1
            return
        for call in self.running:
            if call.grant != grant:
                continue
            assert sender is LEADER, f"W1: {sender} releases the partition of {call}"
            is_told = call.partition.stopping.is_set()
            assert is_told or call.process.pauses, f"W1: the lease ends before {call} is told"
            assert not call.partition.held, f"W1: {call} is held after its lease"
            how = "is slow to stop" if is_told else "is paused"
            self._world.seen[f"a lease ends under a function that {how}"] += 1
