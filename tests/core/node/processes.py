"""A log of nodes with stamps, and a process whose actions a test carries out one by one."""

from __future__ import annotations

from msgspec.structs import replace

from tests.core.metadata.nodes.logs import NodeLog
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.view import holder_key, holder_text
from trex_paxos.node.core import actions
from trex_paxos.node.core.labels import Label
from trex_paxos.node.core.machine import NodeMachine
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.core.stamps import StampedAnswer, answer_text

CLUSTER = b"cluster"
TTL_MS = 10_000
STEPS_MAX = 30


class StampLog(NodeLog):
    """All nodes carry stamps, except those in ``plain``. The node x has the disk "disk-x"."""

    level = STAMPS_LEVEL

    def __init__(self, names="abc", *, plain="", **settings):
        self.plain = plain
        super().__init__(names, **settings)

    @property
    def view(self):
        return replace(super().view, stamp=self.state.slot)

    def start(self, names, **fields):
        for name in names:
            given = {"disk": f"disk-{name}", **fields}
            super().start(name, **given)
            if name not in self.plain:
                text = holder_text(self.row(name).lease, given["disk"])
                self.must(c.ConfigPut(holder_key(name), text))

    def row(self, name):
        return self.state.members[name]

    def label(self, name, **fields):
        label = Label(CLUSTER.hex(), "", name, f"disk-{name}", self.state.slot)
        return label._replace(**fields).text

    def blame(self, name, **fields):
        """Store a report on the node ``name``."""
        fault = faults.Fault(**{"by": "x", "why": "slow", "lease": self.row(name).lease, **fields})
        self.must(faults.reporting(self.view, self.row(name), fault))

    def fault(self, name):
        return faults.fault_of(self.view, name)

    def on_probation(self, name, **fields):
        """Let the node ``name`` be current again after a report."""
        self.blame(name, **fields)
        self.expire(name)
        self.start(name)
        self.report(name)

    def me(self, name, **fields):
        """The process that is the live node ``name``."""
        lease, label = self.row(name).lease, self.label(name)
        return NodeProcess(name, CLUSTER, "salt", lease=lease, label=label, **fields)


def answer_to(request, stamp=0, *, is_sure=False):
    return answer_text(StampedAnswer(stamp, is_sure), request) if request else ""


class Process:
    """The process ``me`` on ``log``. ``label`` is what its disk has."""

    def __init__(self, log, me, label="", *, deletes=True, **hold):
        self.log, self.me, self.label, self.now_ms = log, me, label, 10**6
        hold = c.NodeHold(me.name, 0, **{"has_data": True, "listens": True, **hold})
        self.machine = NodeMachine(me, hold, TTL_MS, deletes=deletes)

    @classmethod
    def new(cls, log, name, label="", **hold):
        """One that has just been started."""
        return cls(log, NodeProcess(name, CLUSTER, "salt"), label, **hold)

    @classmethod
    def live(cls, log, name, **options):
        """One that is the live node ``name``, for all parts but ``holding``."""
        me = log.me(name)
        return cls(log, me, me.label, **options)

    def next(self, part, view=None):
        return getattr(self.machine, part).next(self.me, view or self.log.view, self.now_ms)

    def done(self, part, action, outcome):
        getattr(self.machine, part).done(self.me, action, outcome, self.now_ms)

    def do(self, part, action):
        self.done(part, action, self.outcome_of(action))

    def until(self, part, kind=actions.Wait):
        """Carry out actions up to the first of ``kind``, and return that."""
        for _ in range(STEPS_MAX):
            action = self.next(part)
            if isinstance(action, kind):
                return action
            assert not isinstance(action, actions.Wait | actions.Refuse), action
            self.do(part, action)
        raise AssertionError(f"it never waits: {action}")

    def sit_out(self, part):
        """Let the pause pass in which ``part`` is. Returns its length."""
        wait = self.next(part)
        assert isinstance(wait, actions.Wait) and wait.ms
        self.now_ms += wait.ms
        return wait.ms

    def outcome_of(self, action):
        match action:
            case actions.Send(txn=txn):
                result = self.log.do(txn)
                assert isinstance(result, c.Done), result
                return actions.Sent(result.slot, result.held)
            case actions.Grant():
                return self.log.grant()
            case actions.ReadRing():
                return self.log.view
            case actions.AskApplied():
                return ()
            case actions.Copy(copies=copies):
                return actions.Copied({each.source: answer_to(each.stamp) for each in copies}, {})
            case actions.LoadLabel():
                return self.label
            case actions.SaveLabel(text=text):
                self.label = text
        return None
