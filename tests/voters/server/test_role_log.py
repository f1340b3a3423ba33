"""A voter gives the true reason for each change of its role."""

import pytest
from msgspec.structs import replace

from tests.helpers.waiting import until_async
from tests.voters.here import Here, some_cluster
from tests.voters.server.test_handover import BALLOT, following, leading
from trex_paxos.core.paxos.state import Candidate, Polling, Receive, Tick
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot, Era, Eras, HandOver, Refused
from trex_paxos.voters.server.loop.role_log import RoleLog
from trex_paxos.voters.server.status import difference

OTHER = Ballot(0, 3, 1)
LED, ALONE = following(OTHER), following(NO_BALLOT)
POLLING = replace(ALONE, role=Polling(1, (), NO_BALLOT))
STANDING = replace(ALONE, role=Candidate(Ballot(0, 4, 2), 1, 0, (), (), None, (), 0))
NEXT_ERA = Eras(Era(1, 10, 1, ()))
REFUSED = Receive(1, 1, 1, Refused(BALLOT, OTHER, 9))


@pytest.mark.parametrize(
    ("before", "after", "event", "why"),
    [
        (ALONE, LED, Tick(), "voter 1 leads"),
        (LED, POLLING, Tick(), "no message from a leader for an election timeout"),
        (ALONE, POLLING, Tick(), "no leader is known"),
        (POLLING, STANDING, Tick(), "no other voter hears from a leader"),
        (LED, STANDING, Receive(1, 1, 1, HandOver(OTHER)), "voter 1 handed over"),
        (STANDING, ALONE, Tick(), "its election did not finish in time"),
        (leading(), ALONE, Tick(), "no answer from an accept quorum for an election timeout"),
        (leading(), ALONE, REFUSED, "ballot 0.3.1 is higher"),
        (leading(), STANDING, REFUSED, "ballot 0.3.1 is higher"),
        (leading(), replace(ALONE, eras=NEXT_ERA), Tick(), "the set of voters changed"),
        (leading(), replace(STANDING, eras=NEXT_ERA), Tick(), "the set of voters changed"),
    ],
)
def test_the_difference_of_two_states_has_a_reason(before, after, event, why):
    assert difference(before, replace(before, tick=5), event) is None
    assert difference(before, after, event).why == why


def test_a_leader_that_is_heard_again_has_not_stopped():
    log = RoleLog(2, LED, None)
    log.note_ended(3, LED)
    log.add(LED, POLLING, Tick())
    log.note_ended(1, LED)
    log.add(LED, POLLING, Tick())
    log.add(replace(LED, heard_tick=LED.heard_tick + 4), POLLING, Tick())
    assert ["election timeout" in each.why for each in log.changes] == [True, False, True]


async def test_the_followers_of_a_crashed_leader_blame_no_timeout(tmp_path, caplog):
    patient = {"election_ticks_min": 150, "election_ticks_max": 200}
    with some_cluster(timing=patient) as cluster, caplog.at_level("INFO", "trex.voter"):
        async with Here(cluster, tmp_path) as here:
            await here.start()
            old = (await here.leader()).config.voter
            await until_async(lambda: all(each.state.genesis for each in here.running.values()))
            await here.crash(old)
            await here.leader()
    assert f"voter {old} seems to have stopped" in caplog.text
