"""The steps BK1 to BK5 of a move, with every command delayed and repeated at will: never two groups
serve a bucket, and no write is lost."""

import itertools
from collections import Counter
from random import Random
from typing import NamedTuple

import msgspec
import pytest

from tests.add_ons.service.groups import BUCKET, KEY, Diaries, LocalGroup
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.calls import BucketPart, BucketPlace, BucketStep, Moved, ShardsInit
from trex_paxos.service.shards import machine as sharded
from trex_paxos.service.shards.buckets import founded, last_step, place_after

NAMES = ("a", "b", "c")
STATUSES = ("none", "serving", "frozen", "dropped", "refused")


def test_each_step_does_what_the_table_says_and_nothing_else():
    e = 3
    below = list(itertools.product(STATUSES, range(e + 1)))
    table = {
        "freeze": ([("serving", e)], BucketPlace("frozen", e, "new")),
        "install": (below, BucketPlace("serving", e + 1)),
        "drop": ([("frozen", e)], BucketPlace("dropped", e, "old")),
        "refuse": (below, BucketPlace("refused", e + 1)),
        "thaw": ([("frozen", e)], BucketPlace("serving", e + 2)),
    }
    for status, epoch in itertools.product(STATUSES, range(7)):
        place = BucketPlace(status, epoch, "old")
        for name, (only_if, effect) in table.items():
            after = place_after(place, BucketStep(name, "", 0, e, "new"))
            assert after == effect if (status, epoch) in only_if else after is place
        ending = "thaw" if (status, epoch) == ("refused", e + 1) else "drop"
        assert last_step(e, place) == (ending if epoch > e else None)


# --- all states -----------------------------------------------------------------------------------


class MoveWorld(NamedTuple):
    """One bucket. A copy ``is_whole`` if it has every write. What was ``sent`` stays under way for
    ever, as (group, step, epoch, whether its data is whole). ``moves`` were seen by an admin."""

    places: tuple[BucketPlace, ...]
    is_whole: tuple[bool, ...]
    moves: frozenset[tuple[int, int, int]] = frozenset()
    sent: frozenset[tuple[int, str, int, bool]] = frozenset()


def watched(world):
    """Admins see every place, and send all that the rules allow. Slower ones only send less."""
    moves, sent = set(world.moves), set(world.sent)
    for at, place in enumerate(world.places):
        if place.status == "frozen":
            to = NAMES.index(place.to)
            moves.add((at, place.epoch, to))
            sent.add((to, "install", place.epoch, world.is_whole[at]))
            sent.add((to, "refuse", place.epoch, False))
    for at, epoch, to in moves:
        if step := last_step(epoch, world.places[to]):
            sent.add((at, step, epoch, False))
    return world._replace(moves=frozenset(moves), sent=frozenset(sent))


def put(items, at, item):
    return (*items[:at], item, *items[at + 1 :])


def successors(world, epochs):
    freezes = [
        (at, BucketStep("freeze", "", 0, epoch, NAMES[to]), False)
        for at, to in itertools.permutations(range(len(NAMES)), 2)
        for epoch in range(1, epochs + 1)
    ]
    others = [(at, BucketStep(name, "", 0, e), whole) for at, name, e, whole in sorted(world.sent)]
    for at, step, brings_all in freezes + others:
        if (place := place_after(world.places[at], step)) is not world.places[at]:
            is_whole = world.is_whole[at] if step.step in ("freeze", "thaw") else brings_all
            places = put(world.places, at, place)
            after = world._replace(places=places, is_whole=put(world.is_whole, at, is_whole))
            yield f"{step.step} {step.epoch} at {NAMES[at]}", after
    for at, place in enumerate(world.places):
        if place.status == "serving":
            sent = frozenset((*each[:3], False) for each in world.sent)
            alone = put((False,) * len(NAMES), at, True)
            yield f"write at {NAMES[at]}", world._replace(is_whole=alone, sent=sent)


def explore(epochs):
    """Check all states with moves from the epochs 1 to ``epochs``. Returns them."""
    first = MoveWorld(
        (BucketPlace("serving", 1), BucketPlace(), BucketPlace()), (True, False, False)
    )
    paths, queue = {first: ()}, [first]
    for world in queue:  # it grows meanwhile
        serving = [at for at, place in enumerate(world.places) if place.status == "serving"]
        assert len(serving) <= 1, f"two groups serve after {paths[world]}"
        has_all = any(world.is_whole[at] for at in serving or range(len(NAMES)))
        assert has_all, f"a write is lost after {paths[world]}"
        is_stuck = not serving
        for action, after in successors(world, epochs):
            is_stuck = False
            if (after := watched(after)) not in paths:
                paths[after] = (*paths[world], action)
                queue.append(after)
        assert not is_stuck, f"no step can end the move after {paths[world]}"
    return queue


def check_all_states(epochs):
    worlds = explore(epochs)
    print(f"{len(worlds):,} states")
    for at in range(len(NAMES)):
        places = {world.places[at] for world in worlds}
        assert {place.status for place in places} >= set(STATUSES[1:])
        assert max(place.epoch for place in places) == epochs + 2


def test_no_state_has_two_servers_or_loses_a_write():
    check_all_states(5)


@pytest.mark.long
@pytest.mark.parametrize("epochs", [6, 7])
def test_nor_does_one_with_more_epochs(epochs):
    check_all_states(epochs)


# --- the real machine -----------------------------------------------------------------------------


class MoveRun:
    """Three groups with two replicas each. The second one prepares its commands as a voter does,
    and restarts from snapshots. Admins act on whatever they have once seen."""

    def __init__(self, seed):
        self.chance = Random(seed)
        self.groups = {name: LocalGroup() for name in NAMES}
        self.twins = {name: LocalGroup() for name in NAMES}
        self.set_id = founded("a", NAMES[:2]).set_id
        self.sent = [(name, ShardsInit(name, NAMES[:2])) for name in NAMES]
        self.moves, self.written, self.time, self.seen = [], [], 0.0, Counter()
        for group in self.groups.values():  # their clocks disagree
            group.time_ms = self.chance.randrange(100_000)

    def apply(self, name, data):
        group, twin = self.groups[name], self.twins[name]
        assert not group.machine.why_no_call(data)
        twin.time_ms = group.time_ms = group.time_ms + self.chance.randrange(50)
        if work := twin.machine.preparation(twin.slot + 1, data):
            work()
        before, result = group.place, group.apply(data)
        assert twin.apply(data) == result
        self.seen[before.status, group.place.status] += 1
        return calls.decode_call_result(result)

    def send(self, name, step, epoch, to="", part=None):
        self.sent.append((name, BucketStep(step, self.set_id, BUCKET, epoch, to, part)))

    def recent(self, items):
        return self.chance.choice(items[-4:] if self.chance.random() < 0.7 else items)

    def deliver(self, _):
        name, request = self.recent(self.sent)
        self.apply(name, calls.encode_request(request))

    def write(self, name):
        method, entry = self.groups[name].machine.service.methods["write"], str(len(self.written))
        result = self.apply(name, method.encode_call((KEY, entry), {}))
        if not isinstance(result, Moved):
            self.written.append(entry)
            before, self.time = self.time, method.result.decode(result.value)
            assert self.time >= before

    def look(self, name):
        place = self.groups[name].place
        if place.status == "serving":
            to = self.chance.choice([other for other in NAMES if other != name])
            self.send(name, "freeze", place.epoch, to)
        elif place.status == "frozen":
            self.moves.append((name, place.epoch, place.to))
        elif not self.groups[name].held.table.founders:
            self.sent.append(self.sent[NAMES.index(name)])

    def go_on(self, _):
        if not self.moves:
            return
        name, epoch, to = self.recent(self.moves)
        target = self.groups[to]
        if step := last_step(epoch, target.place):
            self.send(name, step, epoch)
        elif self.chance.random() < 0.07:
            self.send(to, "refuse", epoch)
        else:
            arrived = target.held.arriving.get(BUCKET)
            offset = arrived.size if arrived and self.chance.random() < 0.9 else 0
            part = self.chance.choice((self.groups, self.twins))[name].part(epoch, offset)
            if isinstance(part, BucketPart):
                part = msgspec.structs.replace(part, shape=target.machine.shape)
                self.send(to, "install", epoch, part=part)

    def restart(self, name):
        self.seen["restart", bool(self.twins[name].held.arriving)] += 1
        self.twins[name] = self.twins[name].restored()
        assert self.twins[name].snapshot() == self.groups[name].snapshot()

    def check(self):
        serving = [group for group in self.groups.values() if group.place.status == "serving"]
        assert len(serving) <= 1, "two groups serve"
        for group in self.groups.values():
            if group in serving:
                assert group("read", KEY) == self.written, "a write is lost"
            else:
                assert group.result("read", KEY) == Moved(group.place)
        held = [group.held.instances.get(BUCKET, Diaries()) for group in self.groups.values()]
        assert self.written in [each.entries.get(KEY, []) for each in held], "a write is lost"

    def run(self, turns):
        actions = (self.deliver, self.go_on, self.look, self.write, self.restart)
        for action in self.chance.choices(actions, (50, 30, 10, 10, 0.5), k=turns):
            action(self.chance.choice(NAMES))
            self.check()
        return self.seen


def check_runs(seeds, monkeypatch):
    monkeypatch.setattr(sharded, "PART_BYTES", 24)
    seen = sum((MoveRun(seed).run(1000) for seed in seeds), Counter())
    ends = [("frozen", "dropped"), ("frozen", "serving"), ("dropped", "refused")]
    for case in (*ends, ("refused", "serving"), ("dropped", "serving"), ("restart", True)):
        assert seen[case], f"the runs never reach {case}"


def test_real_groups_keep_both_rules_with_parts_init_and_snapshots(monkeypatch):
    check_runs(range(12), monkeypatch)


@pytest.mark.long
@pytest.mark.parametrize("first", range(12, 300, 48))
def test_real_groups_keep_them_for_many_seeds(monkeypatch, first):
    check_runs(range(first, first + 48), monkeypatch)
