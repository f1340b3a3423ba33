"""The age that a leader gives to the tip of a heartbeat."""

from msgspec.structs import replace

from trex_paxos.core.paxos.state import Config, Leader, first_state
from trex_paxos.core.stream.freshness import NEVER
from trex_paxos.core.wire.messages import Ballot, Heartbeat, Tip
from trex_paxos.voters.server.voter_age import VoterAge

BALLOT = Ballot(0, 1, 1)


def test_an_older_tip_has_the_age_that_it_has_and_not_the_leaders():
    age = VoterAge(Config(1, (1,), 1, 1), 20)
    role = Leader(BALLOT, 1, 1, 1, (), 1, (), (), 1, 0, 0, 0)
    for slot, now_ms in ((10, 1000), (20, 2000), (30, 3000)):
        age.before_tick(replace(first_state(bytes(16)), role=role, fixed=slot), slot, now_ms)
    beats = [Heartbeat(BALLOT, 1, Tip(slot, b"", 1), 0) for slot in (31, 30, 29, 10, 9)]
    assert [age.stamped(beat, 3000).age_ms for beat in beats] == [0, 0, 1000, 2000, NEVER]
