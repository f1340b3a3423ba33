"""An operator drains a member, or undoes that, before the leader has put erased marks back."""

import pytest

from tests.core.metadata.members.controlled import Controlled, kept
from trex_paxos.core.metadata.commands import MemberUpdate


@pytest.mark.parametrize(("before", "after"), [("", "draining"), ("draining", "")])
def test_the_marks_come_back_with_the_operators_last_word(before, after):
    cluster = Controlled()
    lease = cluster.hold(set_state=before)
    cluster.apply(MemberUpdate("a", attributes={}), MemberUpdate("a", state=after or "up"))
    cluster.settle()
    assert cluster.marks() == kept(lease, set_state=after)
