"""What the marks say of a member that its check has stopped."""

import pytest
from msgspec.structs import replace

from tests.core.metadata.members.controlled import Controlled
from trex_paxos.core.metadata.members.conditions import cause_of, condition_of
from trex_paxos.core.metadata.members.marks import Cause, marks_of, unless_undone


def member_with(**marks):
    cluster = Controlled()
    cluster.hold(**marks)
    return cluster.state.members["a"]


@pytest.mark.parametrize(
    ("down", "error", "cause", "why"),
    [
        (None, "", None, None),
        ("stopped", "", None, "stopped"),
        ("stopped", "OSError: on standby: x", Cause.STARTING, "starting"),
        ("stopped", "has never passed: x", Cause.OVERDUE, "starting"),
        ("stopped", "on standby: x", Cause.STANDBY, "standby"),
        ("stopped", "out of order: x", Cause.BROKEN, "failing"),
        ("failing", "x", None, "failing"),
    ],
)
def test_the_error_tells_the_cause_unless_an_operator_has_set_a_state(down, error, cause, why):
    member = member_with(down=down, error=error)
    assert (cause_of(member), condition_of(member).why) == (cause, why)
    for state in ("draining", "down"):
        assert cause_of(member_with(down=down, error=error, set_state=state)) is None


def test_up_ends_a_drain_but_no_failure():
    member = member_with(down="failing", set_state="draining", set_at_ms=9)
    marks = marks_of(member)
    assert unless_undone(marks, member) == marks
    undone = unless_undone(marks, replace(member, state="up"))
    assert (undone.state, undone.set_at_ms) == ("down", 0)
