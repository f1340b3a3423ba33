"""FL10 and FL11: leadership goes to a voter that has the clients."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.paxos.state import Ack, CatchupState, Config, Follower, Leader, first_state
from trex_paxos.core.wire.messages import FLEET, Ballot, HandOver, HeartbeatAck, Poll
from trex_paxos.voters.server import voter as server
from trex_paxos.voters.server.admin import successors as module
from trex_paxos.voters.server.admin.disk_trial import DiskTrial
from trex_paxos.voters.server.admin.successors import BEHIND_SLOTS_MAX, STAY_TIMEOUTS, Successors
from trex_paxos.voters.server.stalls import StallWatch

CONFIG = Config(voter=1, voters=(1, 2, 3, 4, 5), incarnation=1, boot=1)
BALLOT = Ballot(0, 1, 1)
SLOT, WON = 10_000, 1000
STAY_TICKS = STAY_TIMEOUTS * CONFIG.election_ticks_max


def ack(voter, tick=WON, **changes):
    return replace(Ack(voter, 1, SLOT, SLOT, True, tick), **changes)


def leading(*acks, won=WON, led=0, **changes):
    acks = acks or tuple(ack(voter, won + led) for voter in (2, 3, 4))
    role = Leader(BALLOT, 1, SLOT + 1, 1, (), 1, (), acks, 1, won, won, SLOT, **changes)
    return replace(first_state(bytes(16)), role=role, leader=BALLOT, fixed=SLOT, tick=won + led)


FOLLOWING = replace(leading(), role=Follower())


def knowing(reported, own=0, running=(2, 3, 4, 5), would_resign=False):
    successors = Successors(CONFIG, lambda: own, running.__contains__, lambda: would_resign)
    for voter, clients in reported.items():
        answer = HeartbeatAck(BALLOT, 1, SLOT, SLOT, clients=clients)
        successors.hear(FOLLOWING, voter, answer)
    return successors


def test_a_follower_reports_only_a_fleet():
    assert [knowing({}, own).to_report(FOLLOWING) for own in (FLEET - 1, FLEET)] == [0, FLEET]


def test_a_follower_that_could_not_lead_reports_no_clients():
    assert knowing({}, 5000, running=(2, 3)).to_report(FOLLOWING) == 5000
    assert knowing({}, 5000, running=(2,)).to_report(FOLLOWING) == 0
    assert knowing({}, 5000, would_resign=True).to_report(FOLLOWING) == 0
    assert knowing({}, 5000).to_report(replace(FOLLOWING, resigned_until=WON + 1)) == 0


@pytest.mark.parametrize(("lacks", "told"), [(BEHIND_SLOTS_MAX, 5000), (BEHIND_SLOTS_MAX + 1, 0)])
def test_a_follower_that_is_far_behind_reports_no_clients(lacks, told):
    """It accepts new values while it catches up, so its last accepted slot hides the gap."""
    state = replace(FOLLOWING, chase=CatchupState(2, 2, SLOT + lacks, 1, WON))
    assert knowing({}, 5000).to_report(state) == told


def test_without_a_fleet_the_most_up_to_date_follower_is_chosen_and_then_the_lowest_id():
    behind = ack(2, last_accepted=SLOT - 1), ack(3, fixed=SLOT - 1)
    assert knowing({}).best(leading(*behind, ack(4), ack(5))) == 4


@pytest.mark.parametrize(
    ("changes", "chosen"),
    [
        ({}, 4),
        ({"last_accepted": SLOT - BEHIND_SLOTS_MAX}, 4),
        ({"has_room": False}, 3),
        ({"is_stalled": True}, 3),
        ({"tick": WON - 2 * CONFIG.heartbeat_ticks - 1}, 3),
    ],
)
def test_the_follower_with_the_most_clients_is_chosen_if_it_can_take_over(changes, chosen):
    state = leading(ack(2), ack(3), ack(4, **changes))
    assert knowing({3: 300, 4: 5000}).best(state) == chosen


def test_there_is_no_successor_without_a_follower_that_can_lead():
    assert knowing({2: 5000}).best(leading(ack(2, has_room=False))) == 0
    assert knowing({2: 5000}).best(FOLLOWING) == 0


@pytest.mark.parametrize(("own", "successor"), [(0, 3), (4499, 3), (4500, 0)])
def test_a_winner_passes_on_if_it_has_less_than_nine_tenths_of_the_clients(own, successor):
    assert knowing({3: 5000}, own).pass_on(leading()) == successor


def test_a_winner_stays_if_no_follower_reports_a_fleet():
    assert knowing({2: 0}).pass_on(leading()) == 0


def test_only_a_new_leader_passes_on_and_not_during_another_hand_over():
    successors = knowing({3: 5000})
    assert successors.pass_on(FOLLOWING) == 0
    assert successors.pass_on(leading(led=CONFIG.election_ticks_max + 1)) == 0
    assert successors.pass_on(leading(handover=(2, WON + 100))) == 0
    assert successors.pass_on(leading(led=CONFIG.election_ticks_max)) == 3


def test_a_winner_waits_briefly_for_the_followers_that_have_not_answered():
    successors, led = knowing({2: 300}), 2 * CONFIG.heartbeat_ticks
    assert successors.pass_on(leading(ack(2), ack(3), led=led - 1)) == 0
    assert successors.pass_on(leading(ack(2), ack(3), led=led)) == 2


def test_a_voter_that_wins_again_after_passing_on_stays():
    successors = knowing({3: 5000})
    found = [successors.pass_on(leading(won=WON + later)) for later in (0, 1, STAY_TICKS - 1)]
    assert found == [3, 0, 0]
    assert successors.pass_on(leading(won=WON + STAY_TICKS)) == 3


def test_a_successor_that_was_chosen_stays():
    successors = knowing({3: 5000})
    successors.hear(FOLLOWING, 3, HandOver(Ballot(0, 1, 3)))
    assert successors.pass_on(leading()) == 0


def test_a_hand_over_waits_a_while_for_the_disk_of_the_follower_with_the_fleet():
    stalls, acks = StallWatch(10, 1), (ack(2), ack(3))
    trial, successors = DiskTrial(stalls, leading()), knowing({3: 5000})
    assert successors.is_worth_waiting(leading(), acks, trial)
    assert not knowing({}).is_worth_waiting(leading(), acks, trial)
    assert not successors.is_worth_waiting(leading(led=CONFIG.election_ticks_max), acks, trial)
    stalls.syncs[3] += 1
    assert not successors.is_worth_waiting(leading(), acks, trial)


CLIENTS = 8


@asynccontextmanager
async def fleet_at_one_follower(tmp_path, monkeypatch, pick):
    """Three voters, the leader, a driver, and the follower to which a small fleet is connected.
    ``pick(followers, leader)`` returns that follower's id."""
    monkeypatch.setattr(server.ArchiveChild, "run", no_archive)
    monkeypatch.setattr(module, "FLEET", CLIENTS)
    with some_cluster(timing={"election_ticks_min": 300, "election_ticks_max": 310}) as cluster:
        driver = Driver(cluster, folder(cluster, "admin"), SOON_S)
        async with Here(cluster, tmp_path) as here, driver.opened():
            await here.start()
            leader = await here.leader()
            me = leader.config.voter
            leader._successors._stay(leader.state)  # as if it had led for long
            popular = pick(sorted(set(cluster.voter_ids) - {me}), me)
            greetings = (driver._dispatcher.greet(cluster.voter(popular)) for _ in range(CLIENTS))
            links = await asyncio.gather(*greetings)
            try:
                await here.until(lambda: leader._successors._fleet_of(popular) >= CLIENTS)
                yield here, leader, driver, here.running[popular]
            finally:
                for link, _ in links:
                    link.close()


def highest(followers, _leader):
    return followers[-1]


async def test_a_stopping_leader_hands_over_to_the_voter_with_the_clients(tmp_path, monkeypatch):
    async with fleet_at_one_follower(tmp_path, monkeypatch, highest) as (_, leader, _, popular):
        assert await leader.hand_over(SOON_S)
        assert leader.state.leader.voter == popular.config.voter


async def test_a_voter_that_admits_no_new_clients_is_not_preferred(tmp_path, monkeypatch):
    """It would keep leading if it has already resigned within the hour."""
    async with fleet_at_one_follower(tmp_path, monkeypatch, highest) as (here, leader, _, popular):
        monkeypatch.setattr(popular._credentials, "why_invalid", lambda: "it has expired")
        await here.until(lambda: not leader._successors._fleet_of(popular.config.voter))


async def test_an_operator_may_leave_the_choice_open_or_choose_a_voter_without_clients(
    tmp_path, monkeypatch
):
    async with fleet_at_one_follower(tmp_path, monkeypatch, highest) as parts:
        here, first, driver, popular = parts
        assert await driver.hand_over() == popular.config.voter
        (empty,) = (each for each in here.running.values() if each not in (first, popular))
        assert await driver.hand_over(empty.config.voter) == empty.config.voter
        ballot = empty.state.leader
        await here.until(lambda: empty._successors._fleet_of(popular.config.voter))
        tick = empty.state.tick
        await here.until(lambda: empty.state.tick > tick + 2 * empty.config.heartbeat_ticks)
        assert (empty.state.role.ballot, empty.state.role.handover) == (ballot, None)


async def test_a_leader_that_is_removed_hands_over_to_the_voter_with_the_clients(
    tmp_path, monkeypatch
):
    async with fleet_at_one_follower(tmp_path, monkeypatch, highest) as parts:
        here, leader, driver, popular = parts
        await driver.change_seats((), [leader.config.voter], 0)
        await here.until(lambda: isinstance(popular.state.role, Leader))


async def test_the_winner_after_a_crash_hands_over_to_the_voter_with_the_clients(
    tmp_path, monkeypatch
):
    def second_in_turn(_followers, leader):
        return (leader + 1) % 3 + 1

    async with fleet_at_one_follower(tmp_path, monkeypatch, second_in_turn) as parts:
        here, leader, _, popular = parts
        (winner,) = (each for each in here.running.values() if each not in (leader, popular))
        drain = winner._transport.drain

        def without_polls(count):
            """So the voter with the clients cannot win the election, even on a busy machine."""
            return [event for event in drain(count) if not isinstance(event.message, Poll)]

        monkeypatch.setattr(winner._transport, "drain", without_polls)
        await here.crash(leader.config.voter)
        await here.until(lambda: isinstance(popular.state.role, Leader))
