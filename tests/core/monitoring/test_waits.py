"""The cause that an error gives while a leader commits nothing."""

from trex_paxos.core.monitoring.waits import with_holdup
from trex_paxos.core.wire.messages import MissingVote, Waits


def test_a_sick_part_is_blamed_only_while_nothing_commits():
    votes = (MissingVote(2, 3000, 1), MissingVote(3, 3000, 1))
    assert with_holdup("late", Waits(0, 3000, votes)) == "late"
    stuck = "late. The leader has committed nothing for 3 s"
    assert with_holdup("late", Waits(3000)) == stuck
    assert with_holdup("late", Waits(3000, 3000)) == f"{stuck}. Its disk has stalled"
    assert with_holdup("late", Waits(3000, 0, votes)).startswith(
        f"{stuck}. No vote is arriving from voter 2 or voter 3:"
    )
