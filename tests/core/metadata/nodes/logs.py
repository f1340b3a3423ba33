"""A log with a ring of nodes, in which a test takes each step by hand."""

from __future__ import annotations

from itertools import count

from tests.core.metadata.applied import Log
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import copying, steps
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.nodes.view import KeptViews, NodeRing
from trex_paxos.core.metadata.plans import KeptPlans, Plan
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.core.metadata.rings.places import places_unchanged


class NodeLog(Log):
    """The current nodes ``names``, with one token each at equal distances. So the ranges of "abcd"
    have the owners abc, bcd, cda and dab. ``zones`` has a letter for each node."""

    level = c.NODES_LEVEL

    def __init__(self, names: str = "abcd", zones: str = "", **settings: object) -> None:
        super().__init__()
        self.must(c.LevelRaise(self.level))
        for setting, value in {"spread": "none", **settings}.items():
            self.must(c.ConfigPut(f"ring/{setting}", str(value)))
        for at, name in enumerate(names):
            self.start(name)
            tokens = ((at + 1 << 64) // len(names) - 1,)
            place = c.MemberUpdate(name, zone=zones[at : at + 1], tokens=tokens)
            same = places_unchanged(self.view.own_members, self.state.rings, "")
            self.must(c.Txn(tuple(same), (place, c.NodeUpdate(name, "current"))))

    @property
    def view(self) -> NodeRing:
        return KeptViews().of(self.state, "", ring_of(self.state), KeptPlans().of(self.state))

    def must(self, command: c.Command) -> int:
        result = self.do(command)
        assert isinstance(result, c.Done) and getattr(result, "held", True), result
        return result.slot

    def why_not(self, *operations: c.Operation) -> str:
        result = self.do(c.Txn((), operations))
        assert isinstance(result, c.RejectedResult), "it was accepted"
        return result.detail

    def status(self, name: str) -> str:
        return status_of(self.state.members[name])

    def key_of(self, owners: str) -> str:
        ring, keys = self.view.layout.ring, map(str, count())
        return next(key for key in keys if "".join(ring.replicas(key)) == owners)

    def grant(self) -> int:
        return self.must(c.LeaseGrant(5000))

    def start(self, names: str, *, has_data: bool = True, **fields: object) -> None:
        for name in names:
            hold = c.NodeHold(name, self.grant(), has_data, **{"listens": True, **fields})
            self.must(c.Txn((), (hold,)))

    def expire(self, names: str) -> None:
        for name in names:
            self.must(c.LeaseExpire(self.state.members[name].lease))

    def event(self, name: str, event: str) -> None:
        self.must(c.Txn((), (c.NodeUpdate(name, event),)))

    def task(self, name: str) -> copying.CopyTask | None:
        return copying.task_of(self.view, name)

    def report(self, names: str) -> None:
        for name in names:
            self.must(copying.report_of(self.task(name)))

    def ask(self, change: str, member: str, **fields: object) -> None:
        self.must(
            steps.request(self.view, Plan(change, "prepared", (), member=member, **fields), 1)
        )

    def next(self, now_ms: int = 1) -> steps.PlanStep | None:
        return steps.next_step(self.view, now_ms)

    def step(self, now_ms: int = 1) -> None:
        step = self.next(now_ms)
        assert step is not None, "no step is due"
        self.must(step.txn)

    def begin(self, change: str, member: str, **fields: object) -> None:
        self.ask(change, member, **fields)
        self.step()

    def fetch(self) -> None:
        self.report(steps.fetching(self.view, self.view.started))

    def finish(self) -> None:
        self.fetch()
        self.step()
        assert self.view.started is None


class StampedLog(NodeLog):
    """The same at the level that can rename a node, and change the settings of a ring."""

    level = STAMPS_LEVEL
