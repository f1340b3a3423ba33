"""A state with a leader's controller, whose commands a test applies when it likes."""

from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import (
    LeaseGrant,
    LevelRaise,
    MemberJoin,
    MemberUpdate,
    encode_command,
)
from trex_paxos.core.metadata.members.controller import MemberController
from trex_paxos.core.metadata.members.marks import Marks, marks_of, with_marks
from trex_paxos.core.metadata.members.memory import MarkMemory
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply

GRACE_MS = 5000
TIME_MS = 1_700_000_000_000


def kept(lease=0, **marks):
    return Marks(**{"grace_ms": GRACE_MS, "lease": lease} | marks)


def joining(name, marks, own=None, lease=0):
    attributes = with_marks(own or {}, marks)
    return MemberJoin(name, state=marks.state, attributes=attributes, lease=lease)


def marking(name, marks):
    return MemberUpdate(name, state=marks.state, attributes=with_marks({}, marks))


class Controlled:
    def __init__(self, level=LEVEL):
        self.state, self.memory, self.now_ms = EMPTY, MarkMemory(), 0
        self.elect()
        if level > 1:
            self.apply(LevelRaise(level))

    def elect(self):
        self.controller = MemberController(self.memory, self.now_ms)

    def apply(self, *commands):
        for command in commands:
            data = command if isinstance(command, bytes) else encode_command(command)
            self.state, _, changes = apply(self.state, self.state.slot + 1, data)
            self.controller.changed(self.state, self.memory.note(changes, self.state))
        return self.state.slot

    def grant(self):
        return self.apply(LeaseGrant(1000))

    def hold(self, name="a", own=None, **marks):
        lease = self.grant()
        self.apply(joining(name, kept(lease, **marks), own))
        return lease

    def steps(self, *expiring):
        return self.controller.steps(self.state, TIME_MS, expiring)

    def settle(self):
        """Apply steps until the controller rests, and return their number."""
        before = self.state.slot
        for _ in range(50):
            if not self.controller.has_work:
                return self.state.slot - before
            self.apply(*self.steps())
        raise AssertionError("the controller does not come to rest")

    def run(self, time_ms, round_ms=500):
        writes = self.settle()
        for _ in range(time_ms // round_ms):
            self.now_ms += round_ms
            self.controller.advance(self.now_ms)
            writes += self.settle()
        return writes

    def marks(self, name="a"):
        return marks_of(self.state.members[name])
