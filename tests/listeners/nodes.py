"""A feed of slots in which the nodes of a store join, fail and return, without a cluster."""

from __future__ import annotations

from tests.listeners.feed import Feed
from tests.listeners.workload import engine
from trex_paxos.core.metadata.commands import (
    ConfigPut,
    LeaseGrant,
    LevelRaise,
    NodeHold,
    NodeUpdate,
    Txn,
)
from trex_paxos.core.metadata.nodes.copying import report_of, task_of
from trex_paxos.core.metadata.nodes.steps import next_step
from trex_paxos.core.metadata.nodes.view import KeptViews
from trex_paxos.core.metadata.plans import KeptPlans
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.wire.messages import decode_value

NOW_MS = 1_700_000_000_000


class NodeFeed(Feed):
    """A feed that keeps all ``slots``, and the ``states`` after them."""

    def __init__(self, level=7):
        super().__init__()
        self.slots, self.states = [], {}
        self.start()
        self.command(LevelRaise(level))
        self.command(ConfigPut("ring/s/prefix", "s/"))
        self.command(ConfigPut("ring/s/tokens_per_weight", "4"))

    def value(self, value):
        self.slots.append(super().value(value))
        self.states[self.slot] = self.metadata
        return self.slots[-1]

    def store_in(self, store):
        store.write(self.batch(self.slots[store.slot :]))

    def view(self, ring="s"):
        state = self.metadata
        return KeptViews().of(state, ring, ring_of(state, ring), KeptPlans().of(state))

    def accepted(self, command):
        assert self.command(command).changes, command

    def hold(self, name, zone=None, *, has_data=True):
        lease = self.command(LeaseGrant(1000)).slot
        self.accepted(Txn((), (NodeHold(name, lease, has_data, listens=True, zone=zone),)))

    def down(self, name):
        self.accepted(Txn((), (NodeUpdate(name, "down"),)))

    def step(self, ring="s"):
        self.accepted(next_step(self.view(ring), NOW_MS).txn)

    def report(self, name):
        view = self.view(ring_name_of(self.metadata.rings, name))
        self.accepted(report_of(task_of(view, name)))

    def form(self, zones, ring="s"):
        """The first nodes of ``ring``, one for each letter of ``zones``, become current."""
        names = [f"{ring}/{zone}{at}".lstrip("/") for at, zone in enumerate(zones)]
        for name, zone in zip(names, zones, strict=True):
            self.hold(name, None if zone == "-" else zone)
        self.step(ring)
        for name in names:
            self.report(name)
        self.step(ring)
        return names


class BackboneFeed(NodeFeed):
    """A feed that continues the log of a ``backbone``. The test appends its :meth:`news` there."""

    def __init__(self, backbone):
        self.backbone = backbone
        super().__init__()

    def start(self):
        return [self.value(decode_value(data)) for data in self.backbone.log]

    def command(self, command):
        return self.value(engine(command))

    def news(self):
        return [slot.value for slot in self.slots[self.backbone.tip :]]
