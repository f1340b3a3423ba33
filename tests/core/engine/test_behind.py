"""An engine that is far behind: its votes, its memory, and downloads between releases."""

import pytest

from tests.core.engine.group import MIB, Group, envelope, serving
from tests.core.engine.simulation.mixed import old_modules
from tests.core.engine.test_network import leave_behind, pieces
from trex_paxos.core.engine import ahead
from trex_paxos.core.engine.messages import Entries, SnapshotPart
from trex_paxos.core.wire.messages import WINDOW_SLOTS_MAX, Accept, Accepted, Ballot, Tip
from trex_paxos.engine import Engine

FAR = 2 * WINDOW_SLOTS_MAX + 50


def needed():
    """Voter 3 lacks a snapshot and FAR later slots. Its catch-up is held, and voter 2 is away."""
    group = serving()
    leave_behind(group)
    group.paused = {3}
    requests = [group[1].submit(b" ") for _ in range(FAR)]
    group.result(1, requests[-1])
    group.tick(10)
    group.paused = {2}
    group.hold(SnapshotPart, Entries)
    return group


@pytest.mark.parametrize("installs", [False, True], ids=["downloading", "installed"])
def test_what_was_accepted_far_ahead_survives_a_restart_and_the_leader(installs):
    group = needed()
    group.submit(1, b"b")
    assert group.machines[3].data == b""
    if installs:
        group.hold(Entries)
        group.release()
        group.until(lambda: group.machines[3].data)
        group.tick(2)
    group.paused = {1}
    group.start(3)
    assert len(group.machines[3].data) == installs * MIB
    group.hold()
    assert group.read(2)[MIB:] == b"b", "only voter 3 can have told of it"


@pytest.mark.parametrize(("size", "count"), [(1, 8), (20_000, 4)])
def test_it_accepts_up_to_a_bound_also_after_a_restart_and_then_catches_up(
    monkeypatch, size, count
):
    monkeypatch.setattr(ahead, "AHEAD_BYTES_MAX", 64 << 10)
    group = needed()
    for _ in range(count):
        group.submit(1, b"b".ljust(size))
    request = group[1].submit(b"c")
    group.tick(20)
    group.start(3)
    group.tick(60)
    assert request not in group.answers[1]
    group.hold()
    group.result(1, request)
    assert group.read(3)[MIB:] == b"b" * count + b"c"


def test_the_bound_does_not_stop_an_engine_that_lacks_nothing(monkeypatch):
    group = serving()
    monkeypatch.setattr(ahead, "AHEAD_BYTES_MAX", 0)
    group.paused = {2}
    group.tick(10)
    group.hold(Entries)
    assert group.submit(1, b"a") == b"1"


def test_what_is_held_ahead_is_not_stored_again_and_again():
    group = needed()
    replacements = 0
    for _ in range(12):
        first_record = group.disks[3][0]
        group.submit(1, b" " * MIB)
        group.tick()
        replacements += group.disks[3][0] != first_record
    assert replacements <= 1


@pytest.mark.parametrize(("first", "votes"), [(2, 1), (FAR, 0)])
def test_an_engine_without_the_first_slot_accepts_nothing_far_ahead(first, votes):
    group = Group()
    group.settle()
    accept = Accept(Ballot(0, 1, 1), first, (b"a",), Tip(first - 1, b"", 1))
    group[3].receive(envelope(1, 3, accept))
    group.settle()
    assert len(group.sent[Accepted]) == votes


def engine_of(version):
    if version == "new":
        return Engine
    return old_modules()["trex_paxos.engine"].Engine


@pytest.mark.parametrize("is_same", [True, False], ids=["same snapshot", "another snapshot"])
@pytest.mark.parametrize(
    "versions",
    [
        ("new", "new", "new"),
        ("new", "last", "new"),
        ("last", "new", "new"),
        ("new", "new", "last"),
    ],
    ids=" ".join,
)
def test_a_download_goes_on_at_a_source_of_another_release(versions, is_same):
    """The versions are those of the first source, the second one, and the receiver."""
    group = serving(classes=enumerate(map(engine_of, versions), 1))
    assert [type(group[voter]) is Engine for voter in (1, 2, 3)] == [v == "new" for v in versions]
    group.paused = {3}
    group.submit(1, b"".join(b"%07d," % number for number in range(MIB // 8)))
    for _ in range(2):
        for _ in range(3):
            group.submit(1, b" " * MIB)
        if is_same:  # voter 2 learns of the last commit before it takes its snapshot
            group[1].tick()
            group.settle()
        group.tick(6)
    group.paused.clear()
    group.hold(SnapshotPart)
    group.until(lambda: group.held)
    group.release()
    assert pieces(group) == [(0, 0), (0, 64)]
    (first, _, before), _ = group.sent.pop(SnapshotPart)
    group.paused = {first}
    group.hold()
    assert group.read(3) == group.machines[2].data
    second, _, after = group.sent[SnapshotPart][0]
    assert (first, second, after.digest == before.digest) == (1, 2, is_same)
    assert pieces(group)[0] == (0, 64 if is_same else 0)
    group.submit(3, b"d")
    group.start(3)
    assert group.read(3) == group.machines[2].data
