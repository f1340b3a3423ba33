"""P4: messages may be damaged, lost, repeated and late, also those of a catch-up."""

from random import Random

import pytest

from tests.core.engine.group import MIB, Tape, damaged, envelope, serving
from trex_paxos.core.engine.messages import AskLog, Entries, Outbox, SnapshotPart, bodies
from trex_paxos.core.wire.frames import Channel, Identity, frame
from trex_paxos.core.wire.messages import NO_BALLOT, Accept, Fetched
from trex_paxos.engine import MESSAGE_BYTES_MAX, Compacted, EngineWork


def test_foreign_messages_are_dropped_and_counted():
    group = serving()
    group[1].receive(envelope(2, 3, AskLog(1)))
    group[1].receive(frame(Identity(bytes(16), 2, 2, 1), Channel.ENGINE, b"\x90", counter=1))
    group[1].receive(group.disks[1][0])
    group[1].receive(envelope(2, 1, [99]))
    group[1].receive(b"")
    reasons = ("receiver", "cluster", "channel", "body", "short")
    assert group[1].status().dropped == dict.fromkeys(reasons, 1)
    assert group[1].take_work() == EngineWork([], [], [])


@pytest.mark.parametrize("seed", range(3))
def test_damaged_messages_are_dropped_and_counted(seed):
    group, random = serving(), Random(seed)
    for to, data in random.choices(group.wire, k=1000):
        group[to].receive(damaged(data, random))
        assert group[to].take_work() == EngineWork([], [], [])
    assert sum(sum(group[voter].status().dropped.values()) for voter in group.founders) == 1000
    assert group.submit(2, b"a") == b"1"


@pytest.mark.parametrize("seed", range(3))
def test_all_messages_may_come_again_after_restarts(seed):
    group = serving()
    group.submit(2, b"a")
    for voter in group.founders:
        group.start(voter)
    group.submit(3, b"b")
    group.result(1, group[1].hand_over(1))
    group.held = Random(seed).sample(group.wire, len(group.wire))
    group.release()
    assert [group.read(voter) for voter in group.founders] == [b"ab"] * 3


def test_a_lost_catch_up_is_repeated_and_then_another_voter_is_asked():
    group = serving()
    group.paused = {3}
    for _ in range(2100):
        request = group[1].submit(b"a")
    group.result(1, request)
    group.paused.clear()
    group.hold(Entries)
    group.submit(1, b"b")
    group.tick(50)
    assert [to for _, to, _ in group.sent[AskLog]][:4] == [1, 1, 1, 2]
    group.hold()
    assert group.read(3) == b"a" * 2100 + b"b"
    group.sent.clear()
    group.release()
    assert not group.sent[AskLog], "late replies cause no requests"


def leave_behind(group):
    """Voter 3 needs a snapshot of three parts."""
    group.paused = {3}
    group.submit(1, b"a" * MIB)
    group.snapshot()
    group.snapshot()
    group.paused.clear()


def pieces(group):
    """Where each piece of a snapshot that was sent begins: the part, and KiB within it."""
    return [(part.index, part.offset >> 10) for _, _, part in group.sent[SnapshotPart]]


def downloading():
    """Voter 3 has the first piece, and the second is held."""
    group = serving()
    leave_behind(group)
    group.hold(SnapshotPart)
    group.until(lambda: group.held)
    group.release()
    assert pieces(group) == [(0, 0), (0, 64)]
    return group


def test_a_download_ends_when_the_log_has_brought_its_slots():
    group = downloading()
    state = group[3]._node._gate.state
    runs = [accept for _, to, accept in group.sent[Accept] if to == 2]
    by_slot = {slot: value for run in runs for slot, value in enumerate(run.values, run.first)}
    values = tuple(by_slot[slot] for slot in range(state.fixed + 1, max(by_slot) + 1))
    group[3].receive(envelope(2, 3, Entries(state.fixed + 1, state.chain, values, max(by_slot))))
    group.sent.clear()
    group.tick(60)
    assert not group.sent[AskLog]
    assert group.machines[3].data == group.machines[1].data


def test_a_download_survives_lost_and_repeated_parts_and_is_stored():
    group = downloading()
    group.tick(10)
    assert len(group.held) == 2
    group.hold()
    group.release()
    assert pieces(group)[:3] == [(0, 0), (0, 64), (0, 64)]
    assert len(set(pieces(group))) == len(pieces(group)) - 1
    assert max(len(data) for _, data in group.wire) <= MESSAGE_BYTES_MAX
    group.submit(3, b"b")
    for sender, _, part in group.sent[SnapshotPart]:
        group[3].receive(envelope(sender, 3, part))
    assert len(group.machines[3].data) == MIB + 1
    group.start(3)
    assert len(group.machines[3].data) >= MIB


@pytest.mark.parametrize(("rounds", "snapshots"), [(1, 1), (4, 2)])
def test_a_download_puts_off_the_next_snapshot_but_not_for_ever(rounds, snapshots):
    group = downloading()
    group.submit(1, b"b")
    for _ in range(rounds):
        group.snapshot()
    group.hold()
    assert group.answer(3, group[3].query(b""), 50).result[MIB - 1 :] == b"ab"
    assert len({part.slot for _, _, part in group.sent[SnapshotPart]}) == snapshots


def test_a_piece_may_overlap_the_bytes_that_are_held():
    group = downloading()
    _, source, asked = group.sent[AskLog][-1]
    group.hold()
    group[source].receive(envelope(3, source, AskLog(asked.first, asked.digest, asked.parts, 0)))
    group.settle()
    assert pieces(group)[1:4] == [(0, 64), (0, 0), (0, 128)]
    assert group.machines[3].data == group.machines[1].data


def test_a_late_reply_begins_no_second_download():
    group = downloading()
    _, source, asked = group.sent.pop(AskLog)[-1]
    group[3].receive(envelope(source, 3, Entries(asked.first, b"", (), asked.first - 1)))
    group.tick(10)
    assert group.sent[AskLog] == [(3, source, asked)]


def test_a_request_for_a_part_that_does_not_exist_is_not_fatal():
    group = downloading()
    _, source, asked = group.sent[AskLog][-1]
    group[source].receive(envelope(3, source, AskLog(asked.first, asked.digest, 99)))
    assert group.submit(source, b"b")


@pytest.mark.parametrize(("items", "count"), [(0, 0), (2, 1), (3, 2)])
def test_messages_share_as_few_envelopes_as_possible(items, count):
    half = bytes(MIB // 2 - 5)  # its encoding has five bytes more
    assert len(list(bodies([half] * items))) == count


@pytest.mark.parametrize(("pieces", "count"), [(2, 1), (3, 2), (20, 10)])
def test_large_messages_leave_in_several_envelopes(pieces, count):
    outbox = Outbox(Identity(bytes(16), 1, 1, 1))
    for slot in range(pieces):
        outbox.send(2, Fetched(NO_BALLOT, slot, NO_BALLOT, (bytes(30_000),)))
    assert len(outbox.take_envelopes(0, lambda _: None)) == count


def test_a_download_from_a_dead_voter_goes_on_at_another():
    group = downloading()
    group.paused = {group.sent[SnapshotPart][0][0]}
    group.hold()
    assert len(group.read(3)) == MIB


def test_a_command_that_ran_inside_a_snapshot_is_answered():
    group = serving()
    request = group[3].submit(b"b")
    group.work(3)
    group.paused = {3}
    group.settle()
    leave_behind(group)
    assert group.result(3, request) == b"1"
    assert group.read(3).count(b"b") == 1


def test_a_result_that_the_snapshot_lacks_is_reported_as_run():
    class Verbose(Tape):
        def apply(self, slot, command):
            return super().apply(slot, command).ljust(MIB if command == b"b" else 0)

    group = serving(machine=Verbose)
    requests = [group[3].submit(b"b") for _ in range(9)]
    group.work(3)
    leave_behind(group)
    group.paused = {3}
    group.snapshot()
    group.snapshot()
    group.paused.clear()
    error = group.answer(3, requests[0]).error
    assert isinstance(error, Compacted)
    assert error.ran
    assert group.read(3).count(b"b") == 9


def test_a_voter_says_that_it_lacks_a_slot():
    group = serving()
    applied = group[1].status().applied
    group[1].receive(envelope(2, 1, AskLog(applied + 1)))
    group.settle()
    assert group.sent[Entries] == [(1, 2, Entries(applied + 1, b"", (), applied))]
