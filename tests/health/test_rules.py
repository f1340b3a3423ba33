"""The judgement of a cluster: following its advice never stops writes.

:class:`Truth` is the real state of a cluster. The tests judge what its voters would report, and
compare the result with a simple model that tries all sets of voters.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator

import msgspec
import pytest

from trex_paxos.core.wire.messages import NO_BALLOT, Ballot
from trex_paxos.health.evidence.majority import GREETING_MS, LINK_MS, Health, Known, judge

WELL, DEAD, FULL, STARTING, ENDED, BEHIND, MUTE = (
    "well", "dead", "full", "starting", "certificate ended", "behind", "does not answer",
)  # fmt: skip
CONDITIONS = (WELL, DEAD, FULL, STARTING, ENDED, BEHIND, MUTE)
SURE = (WELL, BEHIND)
"""Relied on when another voter is stopped. One whose certificate ended cannot connect again."""
NOW = (*SURE, ENDED)
AT_BEST = (*NOW, STARTING, MUTE)
"""What a voter did not report may be good or bad."""


class Truth(msgspec.Struct, frozen=True):
    """The condition of each voter, which of them do not hear which (receiver, sender), and who
    leads (0: nobody)."""

    conditions: dict[int, str]
    cuts: frozenset[tuple[int, int]]
    leader: int
    greets: bool = True

    @property
    def majority(self) -> int:
        return len(self.conditions) // 2 + 1

    def running(self, gone: int) -> list[int]:
        return [each for each, how in self.conditions.items() if how != DEAD and each != gone]

    def majorities(self, leader: int, gone: int) -> Iterator[tuple[int, ...]]:
        """Every majority that could answer ``leader``."""
        for some in itertools.combinations(self.running(gone), self.majority):
            links = [pair for each in some for pair in ((leader, each), (each, leader))]
            if not self.cuts & set(links):
                yield some

    def can_lead(self, voter: int, gone: int = 0) -> bool:
        return any(self.majorities(voter, gone))

    def can_write(self, leader: int, gone: int = 0, takes: tuple[str, ...] = SURE) -> bool:
        """Whether a new client can write while ``leader`` leads: it can connect, and the disks of a
        majority, of voters in one of the conditions ``takes``, take it."""
        return self.conditions[leader] not in (ENDED, MUTE) and any(
            all(self.conditions[each] in takes for each in some)
            for some in self.majorities(leader, gone)
        )

    def writes_go_on_without(self, gone: int) -> bool:
        """Whoever leads after ``gone`` was stopped can write, and somebody can lead."""
        stays = self.leader != gone and self.conditions[self.leader] in (WELL, BEHIND)
        if stays and self.can_lead(self.leader, gone):
            return self.can_write(self.leader, gone)
        heirs = [each for each in self.running(gone) if self.can_lead(each, gone)]
        return bool(heirs) and all(self.can_write(each, gone) for each in heirs)

    def reports(self) -> list[Known]:
        """What can be known of it from outside."""
        ballot = Ballot(0, 7, self.leader) if self.leader else NO_BALLOT
        known = []
        for voter, how in self.conditions.items():
            if how in (DEAD, MUTE):
                known.append(Known(voter=voter, silent="does not answer"))
                continue
            leads = voter == self.leader
            follows = self.leader and (voter, self.leader) not in self.cuts
            known.append(
                Known(
                    voter=voter,
                    role="leader" if leads else "follower" if follows else "polling",
                    ballot=ballot if leads or follows else NO_BALLOT,
                    promised=ballot if leads or follows else NO_BALLOT,
                    quorum_age_ms=20 if leads or follows else 5_000,
                    hears={other: self.heard_ms(voter, other) for other in self.conditions},
                    greets=self.greets,
                    has_room={FULL: False, STARTING: None}.get(how, True),
                    behind=9_000 if how == BEHIND else 0,
                    certificate_left_s=-60 if how == ENDED else 10**7,
                )
            )
        return known

    def heard_ms(self, voter: int, other: int) -> int:
        if self.conditions[other] == DEAD or (voter, other) in self.cuts:
            return 60_000
        if self.leader in (voter, other):
            return LINK_MS - 20
        return GREETING_MS - 200 if self.greets else 60_000


def every(voters: int, conditions: tuple[str, ...], cuts_max: int) -> Iterator[Truth]:
    """All clusters of so many voters in which somebody leads."""
    ids = range(1, voters + 1)
    links = list(itertools.permutations(ids, 2))
    cuts = [
        frozenset(some)
        for count in range(cuts_max + 1)
        for some in itertools.combinations(links, count)
    ]
    for states in itertools.product(conditions, repeat=voters):
        for cut in cuts:
            for leader in ids:
                truth = Truth(dict(zip(ids, states, strict=True)), cut, leader)
                if states[leader - 1] != DEAD and truth.can_lead(leader):
                    yield truth


def check(truth: Truth) -> Health:
    found = judge(truth.reports())
    for voter in found.may_stop:
        assert truth.writes_go_on_without(voter), (truth, voter, found)
    if found.writes:
        assert truth.can_write(truth.leader, takes=NOW), (truth, found)
    if found.writes is False:
        assert not truth.can_write(truth.leader, takes=AT_BEST), (truth, found)
    return found


def test_following_the_advice_never_ends_the_writes_in_any_cluster_of_three():
    stoppable = 0
    for truth in every(3, CONDITIONS, cuts_max=2):
        stoppable += len(check(truth).may_stop)
    assert stoppable > 500, "it says something"


def test_nor_in_any_cluster_of_one():
    for truth in every(1, CONDITIONS, cuts_max=0):
        assert not check(truth).may_stop


@pytest.mark.parametrize("voters", [5, 7])
def test_nor_in_larger_ones(voters):
    chance = random.Random(voters)
    ids = range(1, voters + 1)
    links = list(itertools.permutations(ids, 2))
    stoppable = 0
    for _ in range(4_000):
        conditions = {
            each: chance.choice(CONDITIONS) if chance.random() < 0.3 else WELL for each in ids
        }
        cuts = frozenset(chance.sample(links, chance.choice((0, 0, 1, 2, 4, 8))))
        truth = Truth(conditions, cuts, chance.choice(ids), greets=chance.random() < 0.8)
        if conditions[truth.leader] != DEAD and truth.can_lead(truth.leader):
            stoppable += len(check(truth).may_stop)
    assert stoppable > 2_000


def test_a_link_that_is_cut_between_followers_is_named_and_the_leader_must_stay():
    cut = frozenset({(1, 2), (2, 1)})
    found = judge(Truth(dict.fromkeys((1, 2, 3), WELL), cut, leader=3).reports())
    assert found.cuts == ("voters 1 and 2 cannot reach each other",)
    assert (found.state, found.can_lose, found.may_stop) == ("degraded", 0, {1, 2})
    assert found.advice.startswith("Only voters 1 or 2 may be stopped.")
    one_way = Truth(dict.fromkeys((1, 2, 3), WELL), frozenset({(1, 2)}), leader=3)
    assert judge(one_way.reports()).cuts == ("voter 2 cannot reach voter 1",)
    old = Truth(dict.fromkeys((1, 2, 3), WELL), cut, leader=3, greets=False)
    assert not judge(old.reports()).cuts, "older voters do not greet each other"
