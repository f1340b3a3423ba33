"""When a sick leader resigns, and when it stays."""

import pytest
from msgspec.structs import replace

from trex_paxos.core.paxos.resigning import Resignation, Resigning, Symptoms, has_stalled
from trex_paxos.core.paxos.state import (
    Ack,
    Config,
    Flight,
    Follower,
    Leader,
    StartHandOver,
    first_state,
)
from trex_paxos.core.wire.messages import Ballot

CONFIG = Config(voter=1, voters=(1, 2, 3, 4, 5), incarnation=1, boot=1)
OTHERS = (2, 3, 4, 5)
PATIENCE = 200
LONG = 10 * PATIENCE


class Scene:
    """Voter 1 leads. The attributes say what holds at each tick."""

    def __init__(self, **given):
        self.resigning = Resigning(CONFIG)
        self.tick = self.fixed = 0
        self.leads = True
        self.others = OTHERS
        self.commits = False
        self.flights = (Flight(1, 1, (), 50_000),)
        self.handover = None
        self.down = self.full = self.stalled = self.behind = self.still = self.slow = ()
        self.stalled_since = None
        self.has_backlog = False
        vars(self).update(given)

    def run(self, ticks):
        """The resignations within ``ticks``, by their tick."""
        found = {}
        for _ in range(ticks):
            self.tick += 1
            self.fixed += self.commits
            sync_ticks = 0 if self.stalled_since is None else self.tick - self.stalled_since
            symptoms = Symptoms(sync_ticks, self.has_backlog, self.still, self.slow)
            if resignation := self.resigning.tick(self._state(), symptoms):
                found[self.tick] = resignation
        return found

    def _state(self):
        acks = tuple(map(self._ack, self.others))
        role = Leader(Ballot(0, 1, 1), 1, 2, 1, self.flights, 0, (), acks, 0, 0, 0, 0)
        role = replace(role, handover=self.handover) if self.leads else Follower()
        return replace(first_state(bytes(16)), role=role, tick=self.tick, fixed=self.fixed)

    def _ack(self, voter):
        tick = self.tick - CONFIG.election_ticks_min - (voter in self.down)
        fixed = self.fixed - (voter in self.behind)
        return Ack(voter, 1, fixed, fixed, voter not in self.full, tick, voter in self.stalled)


def disk(to):
    return Resignation("disk", StartHandOver(to))


def links(to):
    return Resignation("links", StartHandOver(to, at_once=True))


DISK = {"stalled_since": 0, "commits": True}
LINKS = {"still": OTHERS}


def test_a_sync_has_stalled_after_the_longest_election_timeout():
    assert [has_stalled(CONFIG, ticks) for ticks in (0, 49, 50)] == [False, False, True]


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (DISK, {PATIENCE: disk(2)}),
        ({"stalled_since": 0, "has_backlog": True, "flights": ()}, {PATIENCE // 2: disk(2)}),
        (LINKS, {PATIENCE: links(2)}),
        ({"still": (3, 4, 5)}, {PATIENCE: links(2)}),
        ({"still": (4,), "down": (5,), "stalled_since": -50}, {PATIENCE: links(2)}),
        (DISK | {"stalled": (2,), "behind": (3,)}, {PATIENCE: disk(4)}),
        (DISK | {"slow": (2,)}, {PATIENCE: disk(3)}),
        (DISK | {"slow": OTHERS, "has_backlog": True}, {PATIENCE // 2: disk(2)}),
        (LINKS | {"slow": OTHERS}, {PATIENCE: links(2)}),
        (LINKS | {"full": (2,)}, {PATIENCE: links(3)}),
        (LINKS | {"down": (2,)}, {PATIENCE: links(3)}),
    ],
)
def test_a_sick_leader_resigns_to_a_voter_that_can_lead(given, expected):
    assert Scene(**given).run(PATIENCE + 50) == expected


@pytest.mark.parametrize("sickness", [DISK, DISK | {"has_backlog": True}, LINKS])
@pytest.mark.parametrize("unable", ["down", "full", "stalled"])
def test_it_stays_unless_the_others_are_a_working_majority(sickness, unable):
    assert Scene(**sickness, **{unable: (4, 5)}).run(LONG) == {}


@pytest.mark.parametrize(
    "given",
    [
        {},
        {"commits": True},
        {"stalled_since": 0, "flights": ()},  # nothing shows that the others' disks work
        DISK | {"slow": (4, 5)},
        DISK | {"slow": (4,), "down": (5,)},
        {"still": (4, 5)},
        LINKS | {"flights": ()},
        LINKS | {"commits": True},
        LINKS | {"flights": (Flight(1, 1, (2, 3), 50_000),)},  # waits for its own sync
        LINKS | {"handover": (2, LONG)},
        LINKS | {"leads": False},
    ],
)
def test_it_stays_without_evidence(given):
    assert Scene(**given).run(LONG) == {}


def test_progress_of_a_slow_link_or_disk_begins_the_time_again():
    scene = Scene(**LINKS)
    for _ in range(5):
        scene.still = OTHERS
        assert scene.run(PATIENCE - 1) == {}
        scene.still = (2, 3)
        assert scene.run(1) == {}
    scene = Scene(**DISK, has_backlog=True)
    for _ in range(5):
        scene.stalled_since = scene.tick
        assert scene.run(PATIENCE // 2 - 1) == {}


def test_after_a_stall_of_all_disks_the_leaders_may_come_back_last():
    scene = Scene(stalled_since=0, stalled=OTHERS)
    assert scene.run(LONG) == {}
    scene.stalled, scene.commits = (), True
    assert scene.run(PATIENCE) == {LONG + PATIENCE: disk(2)}


def test_each_reason_backs_off_and_tries_the_voters_in_turn():
    scene = Scene(**LINKS)
    found = scene.run(5_000)
    assert list(found) == [200, 400, 800, 1_600, 3_200, 4_800]
    assert list(found.values()) == [links(to) for to in (2, 3, 4, 5, 2, 3)]
    vars(scene).update(still=(), commits=True, stalled_since=scene.tick)
    assert scene.run(PATIENCE) == {5_200: disk(2)}


def test_the_turn_begins_after_the_leader():
    scene = Scene(**LINKS, resigning=Resigning(replace(CONFIG, voter=3)), others=(1, 2, 4, 5))
    scene.still = scene.others
    assert list(scene.run(1_600).values()) == [links(to) for to in (4, 5, 1, 2)]


def test_a_much_later_fault_begins_a_new_back_off():
    scene = Scene(**LINKS)
    assert len(scene.run(1_600)) == 4
    scene.still = ()
    scene.run(3_200)
    scene.still = OTHERS
    assert scene.run(2 * PATIENCE) == {5_000: links(2), 5_200: links(3)}
