"""One group on the real state machine, changed step by step."""

from __future__ import annotations

from trex_paxos.core.levels import PARTITIONS_LEVEL
from trex_paxos.core.metadata.commands import (
    LeaseExpire,
    LeaseGrant,
    LevelRaise,
    decode_result,
    encode_command,
)
from trex_paxos.core.metadata.partitions.layout import (
    RULES,
    Assigned,
    Drain,
    Keys,
    Mark,
    Owner,
    Planning,
    Presence,
    health_in,
    numbered,
    records_below,
)
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX
from trex_paxos.partitions.core import steps
from trex_paxos.partitions.core.planning import Seen, planned

TIME_MS = 1_800_000_000_000


class GroupLog:
    """A group of ``count`` partitions (0: of names). Its planner is none of its workers."""

    def __init__(self, count=4, name="g"):
        self.state = EMPTY
        self.count = count
        self.keys = Keys(name)
        self.presences = {}
        self.do(LevelRaise(PARTITIONS_LEVEL))
        self.planner_lease = self.grant()
        planning = Planning("planner", self.planner_lease)
        self.planner_slot = self.do(steps.becoming_planner(self.keys, planning)).slot

    def do(self, command):
        data = encode_command(command)
        assert len(data) <= COMMAND_BYTES_MAX
        self.state, result, _ = apply(self.state, self.state.slot + 1, data)
        return decode_result(result)

    def get(self, key):
        return self.state.config.get(key)

    def below(self, prefix):
        return [self.get(key) for key in sorted(self.state.config) if key.startswith(prefix)]

    def records(self, prefix, kind):
        return records_below(prefix, self.below(prefix), kind)

    def grant(self):
        return self.do(LeaseGrant(10_000)).slot

    def joining(self, worker, weight=1, grace_ms=0, assigned=None, **more):
        more.setdefault("rules", RULES)
        presence = Presence(self.grant(), "", weight, grace_ms, 1000, TIME_MS, **more)
        self.presences[worker] = presence
        group, workers = self.get(self.keys.group), self.below(self.keys.workers)
        return steps.joining(self.keys, worker, presence, self.count, group, workers, assigned)

    def join(self, *workers, **settings):
        for worker in workers:
            assert self.do(self.joining(worker, **settings)).held

    def leave(self, worker, *, for_good):
        return self.do(steps.leaving(self.keys, worker, self.presences[worker], for_good, TIME_MS))

    def die(self, worker):
        self.do(LeaseExpire(self.presences[worker].lease))

    def naming(self, added=(), removed=()):
        return steps.naming(self.keys, self.get(self.keys.group), added, removed, TIME_MS)

    def take(self, worker, *partitions):
        owner, lease = Owner(worker, "", TIME_MS), self.presences[worker].lease
        return self.do(steps.taking(self.keys, partitions, owner, lease, not self.count))

    @property
    def health(self):
        return health_in(self.keys, self.below(self.keys.health))

    @property
    def seen(self):
        return Seen(
            partitions=numbered(self.count) or tuple(self.records(self.keys.names, Mark)),
            workers=self.records(self.keys.workers, Presence),
            drained=self.records(self.keys.drained, Drain),
            assigned=self.records(self.keys.assigned, Assigned),
            health=self.health,
        )

    def planned(self, time_ms=TIME_MS):
        return planned(self.keys, self.seen, self.planner_slot, time_ms)

    def plan(self, time_ms=TIME_MS):
        """Carry out a plan, which must leave nothing to do. Returns the partitions by worker."""
        for transaction in self.planned(time_ms):
            assert self.do(transaction).held
        assert self.planned(time_ms + 1) == []
        return {worker: record.partitions for worker, record in self.assigned.items()}

    def had(self, worker):
        record = self.assigned.get(worker)
        return record.partitions + record.former if record else ()

    @property
    def assigned(self):
        stored = self.records(self.keys.assigned, Assigned)
        return {worker: each.record for worker, each in stored.items()}
