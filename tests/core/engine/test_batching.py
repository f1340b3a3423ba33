"""A busy leader batches its Accepts for spare followers, and no request waits for that batch.

A ``Group`` has no delays, so a request that is answered without a tick has waited for no batch.
"""

from random import Random

import pytest

from tests.core.engine.group import Group, envelope, opened, serving
from tests.core.engine.simulation.mixed import old_modules
from trex_paxos.core.engine.messages import RETRY_TICKS, Probe, Probed
from trex_paxos.core.pacing import WINDOW_BYTES_MIN
from trex_paxos.core.paxos.state import Config
from trex_paxos.core.wire.messages import Accept, Accepted

HEARTBEAT_TICKS = Config(1, (1,), 1, 1).heartbeat_ticks
FOLLOWERS = (2, 3, 4, 5)
NEEDED, SPARE = (2, 3), (4, 5)
"""The engines of a ``Group`` work in the order of their ids, so the lowest ones vote first."""


def at_once(group: Group, voter: int, request: int) -> bytes:
    group.settle()
    assert request in group.answers[voter], f"a request at voter {voter} waits for a tick"
    return group.result(voter, request)


def write(group: Group, count: int, command: bytes = b"a") -> None:
    for _ in range(count):
        at_once(group, 1, group[1].submit(command))


def rested(classes: dict[int, type] | None = None) -> Group:
    group = serving(5, classes=classes or {})
    group.tick(2 * HEARTBEAT_TICKS)
    group.sent.clear()
    return group


def busy() -> Group:
    """A group whose leader has committed ten commands, and is holding back the last nine."""
    group = rested()
    write(group, 10)
    assert [accepts(group, voter) for voter in SPARE] == [[1], [1]]
    return group


def accepts(group: Group, voter: int) -> list[int]:
    """The number of values in each Accept that was sent to ``voter``."""
    return [len(accept.values) for _, to, accept in group.sent[Accept] if to == voter]


def lengths(group: Group) -> list[int]:
    return [len(group.machines[voter].data) for voter in FOLLOWERS]


def test_a_spare_follower_gets_one_accept_and_sends_one_vote_for_each_tick():
    group = busy()
    for _ in range(HEARTBEAT_TICKS):
        group.tick()
        write(group, 10)
    group.tick()
    for voter in NEEDED:
        assert accepts(group, voter) == [1] * 50
    for voter in SPARE:
        assert accepts(group, voter) == [1, 9, 10, 10, 10, 10]
        assert sum(sender == voter for sender, _, _ in group.sent[Accepted]) == 6


def test_commands_that_are_two_ticks_apart_are_not_held():
    group = rested()
    for count in range(1, 6):
        write(group, 1)
        assert accepts(group, 5) == [1] * count
        group.tick(2)


def test_a_tick_brings_every_follower_up_to_date_for_its_local_reads_and_its_status():
    group = busy()
    slot = group[1].applied
    reads = {voter: group[voter].query(b"", read="local", at_least=slot) for voter in FOLLOWERS}
    group.tick()
    for voter, request in reads.items():
        assert at_once(group, voter, request) == b"a" * 10
        assert group[voter].status().applied == slot


@pytest.mark.parametrize("fault", ["paused", "slow"])
@pytest.mark.parametrize("lost", [(2,), (3,), (5,), (2, 3), (3, 4)], ids=str)
def test_the_loss_of_followers_delays_one_commit_by_less_than_a_heartbeat(fault, lost):
    for phase in range(HEARTBEAT_TICKS):
        group = busy()
        for _ in range(phase):
            group.tick()
            write(group, 3)
        setattr(group, fault, set(lost))
        waits = []
        for _ in range(20):
            request, ticks = group[1].submit(b"a"), 0
            group.settle()
            while request not in group.answers[1] and ticks <= HEARTBEAT_TICKS:
                group.tick()
                ticks += 1
            waits.append(ticks)
        assert waits == [0 if lost == (5,) else 1] + [0] * 19


@pytest.mark.parametrize("voter", FOLLOWERS)
def test_a_command_at_a_follower_does_not_wait(voter):
    group = busy()
    assert at_once(group, voter, group[voter].submit(b"b")) == b"11"


@pytest.mark.parametrize("voter", FOLLOWERS)
def test_a_command_at_a_follower_does_not_wait_if_the_next_accept_announces_its_commit(voter):
    group = busy()
    group.hold(Accepted)
    request = group[voter].submit(b"b")
    group.settle()
    group[1].submit(b"c")
    group.settle()
    group.hold()
    group.release()
    assert at_once(group, voter, request) == b"11"


def test_a_command_at_a_follower_does_not_wait_once_its_window_has_opened():
    group = busy()
    group.slow = {5}
    write(group, 1, b"a".ljust(WINDOW_BYTES_MIN))
    group.hold(Accepted)
    request = group[5].submit(b"b")
    group.settle()
    group[1].submit(b"c")
    group.hold()
    group.release()
    assert request not in group.answers[5], "its Accept is queued"
    group.slow.clear()
    assert at_once(group, 5, request) == b"12"


def test_batching_resumes_after_a_command_at_a_follower():
    group = busy()
    group.submit(5, b"b")
    group.sent.clear()
    write(group, 10)
    assert accepts(group, 5) == [1]


@pytest.mark.parametrize("size", [1, 20_000])
@pytest.mark.parametrize("voter", FOLLOWERS)
def test_a_read_at_a_follower_does_not_wait(voter, size):
    group = rested()
    group.slow = set(SPARE)  # only their votes could open a window that held Accepts have filled
    write(group, 1)
    group.slow.clear()
    write(group, 9, b"a".ljust(size))
    group.slow = set(SPARE)
    group.hold(Accepted)
    assert at_once(group, voter, group[voter].query(b"")) == b"a" * 10


def test_a_read_at_a_follower_does_not_wait_for_the_news_of_recovered_slots():
    group = rested()
    group.hold(Accepted)
    group[1].submit(b"a")
    group.settle()
    group.paused = {1}
    leader = group.until(lambda: next((by for by, _, _ in group.sent[Accept] if by != 1), None))
    followers = [voter for voter in FOLLOWERS if voter != leader]
    reads = {voter: group[voter].query(b"") for voter in followers}
    group[leader].submit(b"b")
    group.settle()
    group.hold()
    group.held = [(to, data) for to, data in group.held if to != 1]
    group.release()
    for voter, request in reads.items():
        assert at_once(group, voter, request).startswith(b"a")


def test_the_reply_to_a_probe_does_not_overtake_held_accepts():
    group = busy()
    group.wire.clear()
    group[1].receive(envelope(5, 1, Probe(0)))
    group.work(1)
    messages = [each for to, data in group.wire if to == 5 for each in opened(to, data)[1]]
    assert [type(each) for each in messages] == [Accept, Probed]


def ticks_under_load(group: Group, voter: int, request: int) -> int:
    """The ticks until ``request`` succeeds, while a caller at voter 1 keeps writing."""
    for ticks in range(10 * RETRY_TICKS):
        if request in group.answers[voter]:
            group.result(voter, request)
            return ticks
        for _ in range(3):
            group[1].submit(b"a")
            group.settle()
        group.tick()
    raise AssertionError("the request is not answered")


@pytest.mark.parametrize(
    "ask",
    [
        lambda engine: engine.hand_over(5),
        lambda engine: engine.hand_over(2),
        lambda engine: engine.change_voters(remove=[2]),
        lambda engine: engine.change_voters(remove=[1, 4]),
    ],
    ids=["to a spare follower", "to a needed one", "remove a follower", "remove the leader"],
)
def test_hand_overs_and_changes_of_the_voters_take_no_longer_than_without_batching(
    ask, monkeypatch
):
    def ticks(voter: int) -> int:
        group = rested()
        return ticks_under_load(group, voter, ask(group[voter]))

    batched = [ticks(voter) for voter in (3, 5)]
    monkeypatch.setattr("trex_paxos.core.engine.leading.Leading.may_hold_accepts", False)
    assert batched == [ticks(voter) for voter in (3, 5)]


def test_a_leader_that_closes_sends_what_it_has_held_back():
    group = busy()
    group.close(1)
    assert lengths(group) == [10] * 4


def test_a_closing_leader_sends_nothing_to_itself():
    group = busy()
    group[1].submit(b"a")
    group.work(1)  # this stores the write, which releases the leader's own vote
    group[1].close()
    assert {to for to, _ in group[1].take_work().messages} == set(FOLLOWERS)
    assert group[1].take_work().messages == []


def test_followers_of_the_last_release_take_batches():
    group = rested(dict.fromkeys((2, 5), old_modules()["trex_paxos.engine"].Engine))
    write(group, 10)
    group.tick()
    assert accepts(group, 5) == [1, 9]
    assert lengths(group) == [10] * 4


@pytest.mark.parametrize("voters", [3, 4, 5])
@pytest.mark.parametrize("seed", range(3))
def test_no_request_waits_for_a_tick_in_any_mix_of_callers(voters, seed):
    group, random = serving(voters), Random(seed)
    for _ in range(60):
        write(group, random.randrange(5))
        requests = []
        for voter in random.choices(group.founders, k=random.randrange(4)):
            call = random.choice((group[voter].submit, group[voter].query))
            requests.append((voter, call(b"a".ljust(random.choice((1, 1, 5000))))))
            for _ in range(random.randrange(2 * voters)):
                group.work(random.choice(group.founders))
        for voter, request in requests:
            at_once(group, voter, request)
        group.tick(random.choice((0, 1, 1)))
