"""Where and when a voter looks for another generation, and what it follows or reports."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.core.metadata.applied import Log, log_of
from tests.core.monitoring.test_vitals import VOTER_2
from tests.core.test_dormancy import HIGH, LISTED, LOW, OLD, blank, changed, dormant, raw
from tests.core.test_recovery import after, seed
from trex_paxos.core.dormancy import why_not_wake
from trex_paxos.core.eras import GENERATION_SLOTS
from trex_paxos.core.generations import (
    FORMER_KEY,
    FORMER_MAX,
    Search,
    address_of,
    former_text,
    former_voters,
)
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.core.monitoring.metrics import VOTER
from trex_paxos.core.paxos.state import Leader, State
from trex_paxos.core.recovery import recovery_eras
from trex_paxos.core.seed import LIFE_SLOTS
from trex_paxos.core.stream.freshness import NEVER, STALE_MS
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Ballot,
    CatchupEntries,
    Era,
    Eras,
    Seat,
    SignedTip,
)

DAY_SLOTS = 24 * LIFE_SLOTS


def seat(voter, site="new"):
    return Seat(voter, 10 + voter, b"", f"{site}-{voter}", 1, 2, 3)


NAMED = [seat(voter) for voter in LISTED]
TWO, THREE, FORMER = map(address_of, (seat(2), seat(3), seat(1, "old")))
BEFORE = State(NO_BALLOT, 100, b"", (), None, eras=OLD, leader=Ballot(0, 1, 2))
DORMANT = replace(BEFORE, fixed=LOW, eras=recovery_eras(LOW, 100, seat(1)))
RECOVERED = replace(BEFORE, fixed=LOW + 2000, eras=changed(DORMANT.eras, 1, 2, 3))


def end(slot, age_ms=0, **fields):
    tip = SignedTip(slot, b"", NO_BALLOT, 0, b"")
    return CatchupEntries(1, b"", (), tip, tip, age_ms=age_ms, **fields)


def leading(state, number):
    role = Leader(Ballot(0, number, 1), *[0] * (len(Leader.__struct_fields__) - 1))
    return replace(state, role=role)


class Voter:
    """Voter 1, whose looks get the ``answers`` immediately."""

    def __init__(self, state, former=(FORMER,), days=0):
        self.state, self.former, self.clock = state, former, LOW + days * DAY_SLOTS
        self.search, self.now_s, self.silent, self.answers = Search(seat(1)), 0, (), {}
        self.followed = set()

    def due(self):
        return self.search.due(self.state, self.now_s, NAMED, self.former, self.silent, self.clock)

    def run(self, seconds):
        """Returns the seconds of this call at which each address was asked."""
        asked = {}
        for second in range(seconds):
            for each in self.due():
                asked.setdefault(each, []).append(second)
                if self.search.found(self.state, self.now_s, each, self.answers.get(each)):
                    self.followed.add(each)
            self.now_s += 1
        return asked


def test_named_addresses_are_asked_every_15_seconds_and_former_ones_every_5():
    voter = Voter(RECOVERED, [FORMER, *map(address_of, NAMED), replace(TWO, id=7)], days=29)
    assert voter.run(16) == {TWO: [0, 15], THREE: [0, 15], FORMER: [0, 5, 10, 15]}


def test_a_new_cluster_from_a_backup_leaves_the_former_voters_of_its_source_alone():
    assert FORMER not in Voter(BEFORE).run(1)


def test_a_new_leader_asks_everybody():
    voter = Voter(RECOVERED)
    voter.run(1)
    for number in (2, 3):
        voter.state = leading(RECOVERED, number)
        assert voter.run(2) == {TWO: [0], THREE: [0], FORMER: [0]}


def test_the_silent_voters_are_asked_in_turn_unless_a_catch_up_does_that():
    voter = Voter(RECOVERED, [replace(FORMER, id=2)])
    voter.run(1)
    voter.silent = (3, 2)
    assert voter.run(3) == {TWO: [0, 2], THREE: [1]}
    voter.state = replace(RECOVERED, chase=object())
    assert not voter.run(1)


def test_an_address_has_one_look_at_a_time():
    voter = Voter(RECOVERED)
    assert len(voter.due()) == 3
    voter.now_s = 60
    assert not voter.due()


def test_after_30_days_a_former_address_is_asked_only_while_a_second_cluster_answers():
    assert Voter(RECOVERED, days=31).run(60)[FORMER] == [0]
    voter = Voter(RECOVERED, days=31)
    voter.answers = {FORMER: end(100)}
    assert voter.run(11)[FORMER] == [0, 5, 10]
    voter.answers = {}  # as during a restart there
    voter.run(600)
    assert not voter.search.rivals
    voter.answers = {FORMER: end(100)}
    voter.run(5)
    assert voter.search.rivals == ("voter 1 at old-1:2",)
    voter.answers = {}
    voter.run(3600)
    assert FORMER not in voter.run(60)


@pytest.mark.parametrize("address", [TWO, FORMER], ids=["named", "former"])
def test_only_a_lower_generation_with_a_majority_is_a_rival(address):
    def rivals(state, answer):
        voter = Voter(state)
        voter.answers = {address: answer}
        voter.run(1)
        return voter.search.rivals

    assert rivals(RECOVERED, end(LOW - 1, STALE_MS - 1)) == (str(address),)
    assert rivals(DORMANT, end(100)) and not rivals(BEFORE, end(1))
    for answer in (end(100, STALE_MS), end(100, NEVER), end(100, None), end(LOW), end(HIGH)):
        assert not rivals(RECOVERED, answer)
    assert not rivals(RECOVERED, end(100, is_dormant=True))


def test_an_answer_from_before_this_voters_own_change_of_generation_shows_no_rival():
    voter = Voter(BEFORE)
    voter.due()
    voter.search.found(RECOVERED, 0, TWO, end(100))
    assert not voter.search.rivals


def test_a_rival_is_forgotten_with_its_address():
    voter = Voter(RECOVERED)
    voter.answers = {FORMER: end(100)}
    voter.run(1)
    voter.former = ()
    assert FORMER not in voter.run(1) and not voter.search.rivals


def follows(state, answer, *, address=TWO, is_silent=False):
    voter = Voter(state)
    voter.silent, voter.answers = [address.id] if is_silent else [], {address: answer}
    voter.run(1)
    return bool(voter.followed)


def test_a_higher_generation_is_followed_even_if_its_voter_is_heard():
    assert follows(BEFORE, end(GENERATION_SLOTS, NEVER)) and follows(RECOVERED, end(HIGH))
    assert not follows(BEFORE, end(101)) and not follows(RECOVERED, end(100))
    assert follows(BEFORE, end(101), is_silent=True)
    assert not follows(BEFORE, end(100), is_silent=True)


def test_nothing_is_followed_at_a_former_address():
    assert not follows(RECOVERED, end(HIGH), address=FORMER, is_silent=True)


def test_a_cluster_with_a_leader_takes_no_invitation():
    invitation, leaderless = end(HIGH, is_dormant=True), replace(BEFORE, leader=NO_BALLOT)
    assert not follows(BEFORE, invitation, is_silent=True) and not follows(leaderless, invitation)
    assert all(follows(each, invitation, is_silent=True) for each in (leaderless, DORMANT))
    assert not follows(DORMANT, end(LOW, is_dormant=True), is_silent=True)


def eras_at(site, number=0):
    return Eras(Era(number, 1 + 2000 * number, 0, tuple(seat(voter, site) for voter in LISTED)))


def test_each_recovery_adds_the_addresses_of_its_sources():
    log = Log()
    assert former_voters(log.state) == former_voters(after(log)) == []
    log.state = after(log, seed(1, eras=eras_at("a")))
    log.state = after(log, seed(1, eras=replace(eras_at("b"), coming=eras_at("c", 1).now)))
    hosts = [each.host for each in former_voters(log.state)]
    assert hosts == [f"{site}-{voter}" for site in "cba" for voter in LISTED]


def test_the_newest_addresses_are_kept():
    text = former_text(Log().state, [None, *(eras_at(f"s{n}", n) for n in range(20))])
    kept = former_voters(log_of(ConfigPut(FORMER_KEY, text)).state)
    assert (len(kept), kept[0].host) == (FORMER_MAX, "s19-1")


@pytest.mark.parametrize(
    "text", ["edited", "[1]", '[{"id":1,"host":"a","client_port":1,"archive_port":65536}]']
)
def test_an_edited_key_names_no_address(text):
    assert former_voters(log_of(ConfigPut(FORMER_KEY, text)).state) == []


def test_a_recovery_is_not_put_to_use_beside_a_cluster_that_only_its_voter_finds():
    recovered = replace(dormant(1), rivals=(str(FORMER),))
    assert str(FORMER) in why_not_wake(recovered, [blank(2)], [recovered, blank(2)], LISTED)
    leaderless = raw(1, seat=seat(1, "old"))
    assert not why_not_wake(recovered, [blank(2)], [recovered, blank(2), leaderless], LISTED)


def test_the_metric_leaves_out_what_a_dormant_voter_finds():
    (metric,) = (each for each in VOTER if each.name == "trex_voter_rivals")
    for status, count in ((VOTER_2.status, 2), (dormant(1), 0)):
        vitals = replace(VOTER_2, status=replace(status, rivals=("a", "b")))
        assert metric.of(vitals, 0) == count
