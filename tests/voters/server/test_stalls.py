"""Heartbeats vouch for nothing: what a voter waits for, and what the health rules make of it."""

from __future__ import annotations

import threading
import time

import pytest
from msgspec.structs import replace

from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos.core.monitoring.vitals import LONG_SYNC_KEPT_MS, STALL_MS, checks
from trex_paxos.core.monitoring.waits import LONG_SYNC_MS
from trex_paxos.core.paxos.state import Ack, Flight, Follower, Leader, Propose, first_state
from trex_paxos.core.wire.messages import (
    Accept,
    Accepted,
    Ballot,
    Kind,
    MissingVote,
    Refused,
    Tip,
    Value,
    Waits,
    encode_value,
)
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.show import status_report
from trex_paxos.voters.server.stalls import ANSWERS_MS, StallWatch

TICK_MS = 100
LONG_MS = STALL_MS + TICK_MS
BALLOT = Ballot(0, 1, 1)


def accept(slot: int, size_bytes: int = 10) -> Accept:
    return Accept(BALLOT, slot, (bytes(size_bytes),), Tip(0, b"", 1))


def run(watch, for_ms, *, open_slot=0, batch=0, silent_ms=0, has_room=True, role=None, busy=()):
    """Ticks of voter 1, which leads voter 2. Returns the repeated proposals."""
    flights = (Flight(open_slot, open_slot, (1,), 10),) if open_slot else ()
    acks = (Ack(2, 1, 0, 0, has_room, -silent_ms // TICK_MS),)
    role = role or Leader(BALLOT, 1, 1, 1, flights, 1, (), acks, 1, 0, 0, 0)
    state = replace(first_state(bytes(16)), role=role)
    ticks = range(for_ms // TICK_MS)
    return [each for _ in ticks for each in watch.tick(state, batch, busy.__contains__)]


def test_a_busy_or_idle_voter_waits_for_nothing():
    watch = StallWatch(TICK_MS)
    for slot in range(1, 100):  # something is open at every tick
        watch.sent(2, accept(slot))
        watch.heard(2, Accepted(BALLOT, slot - 1, slot - 1))
        assert not run(watch, TICK_MS, open_slot=slot, batch=slot)
        assert watch.waits == Waits()
    watch.heard(2, Accepted(BALLOT, 99, 99))
    assert not run(watch, LONG_MS)
    assert watch.waits == Waits()


def test_a_proposal_that_is_being_transmitted_is_neither_missing_nor_repeated():
    watch = StallWatch(TICK_MS)
    watch.sent(2, accept(1, 50_000))
    assert not run(watch, 5 * LONG_MS, busy=(2,))
    assert watch.waits == Waits()


def test_repeats_for_a_missing_vote_back_off():
    watch = StallWatch(TICK_MS)
    watch.sent(2, accept(1, 50_000))
    run(watch, 2 * STALL_MS)
    assert len(run(watch, 5 * STALL_MS)) == 5


def test_votes_for_small_proposals_do_not_vouch_for_a_large_one():
    watch = StallWatch(TICK_MS)
    for each in (accept(1), accept(2, 5000), accept(3)):
        watch.sent(2, each)
    for answer in (Accepted(BALLOT, 1, 1), Accepted(BALLOT, 3, 3), Refused(BALLOT, BALLOT, 1)):
        watch.heard(2, answer)
    assert run(watch, LONG_MS) == [(2, accept(2, 5000))] * 4
    assert watch.waits.votes == (MissingVote(2, LONG_MS, 5000),)
    watch.heard(2, Refused(BALLOT, BALLOT, 3))  # it has fetched the slot meanwhile
    assert watch.waits == Waits()


@pytest.mark.parametrize(
    "other", [{"silent_ms": ANSWERS_MS + TICK_MS}, {"has_room": False}, {"role": Follower()}]
)
def test_no_vote_is_expected_of_a_silent_or_full_voter_or_by_a_follower(other):
    watch = StallWatch(TICK_MS)
    watch.sent(2, accept(1))
    run(watch, LONG_MS)
    assert not run(watch, LONG_MS, **other)
    run(watch, TICK_MS)
    assert watch.waits == Waits()


def test_a_long_sync_leaves_a_trace_for_a_while(caplog):
    watch = StallWatch(TICK_MS)
    run(watch, LONG_SYNC_MS + TICK_MS, batch=1)
    assert not watch.waits.longest_sync_ms and not caplog.records
    run(watch, 3000 + TICK_MS, batch=2)
    run(watch, 2000, batch=3)
    run(watch, TICK_MS)
    assert watch.waits == Waits(longest_sync_ms=3000)
    (line,) = caplog.records
    assert "voter.disk.stalled" in line.getMessage()
    run(watch, LONG_SYNC_KEPT_MS)
    assert watch.waits == Waits()


def test_the_lines_on_a_dead_disk_back_off(caplog):
    watch = StallWatch(TICK_MS)
    run(watch, 1_200_000, batch=1)
    assert 4 < len(caplog.records) < 15
    assert watch.waits.longest_sync_ms == watch.waits.sync_ms > 1_000_000


class Observed:
    """Three running voters, as ``trex status`` and ``/readyz`` see them."""

    def __init__(self, here: Here) -> None:
        self.here = here

    def look(self) -> None:
        self.found = {voter: each.status() for voter, each in self.here.running.items()}
        evidence = evidence_of(self.here.cluster, self.found)
        self.judged = evidence.health
        rows = status_report.status_json(evidence)
        self.problems = {row["voter"]: row["problems"] for row in rows if row["problems"]}
        self.text = " ".join(status_report.status_words(evidence))

    async def until(self, problems: dict[int, list[str]], *, writes: bool) -> None:
        def holds() -> bool:
            self.look()
            return (self.problems, self.judged.writes) == (problems, writes)

        await self.here.until(holds)

    def not_ready(self, voter: int) -> list[str]:
        running, now_s = self.here.running[voter], time.monotonic()
        vitals = running._report.vitals(running.state, now_s, clients=0, listeners=0, revoked=False)
        return [check.name for check in checks(vitals, vitals.at_s) if check.why]


def lose_large(voter, patch) -> None:
    drain = voter._transport.drain

    def is_large(message) -> bool:
        return type(message) is Accept and sum(map(len, message.values)) > 1000

    def filtered(most):
        return [event for event in drain(most) if not is_large(event.message)]

    patch.setattr(voter._transport, "drain", filtered)


def propose(leader, size_bytes: int) -> int:
    role = leader.state.role
    value = Value(Kind.NOOP, role.ballot, command=bytes(size_bytes))
    leader.inject(Propose((encode_value(value),)))
    return role.next_slot


async def test_a_path_that_loses_large_packets_and_a_stuck_disk_are_named(tmp_path):
    patient = {"election_ticks_min": 500, "election_ticks_max": 510}  # the leader must stay
    with some_cluster(timing=patient) as cluster:
        async with Here(cluster, tmp_path) as here:
            await here.start()
            leader, seen = await here.leader(), Observed(here)
            me = leader.config.voter
            one, other = (voter for voter in cluster.voter_ids if voter != me)

            with pytest.MonkeyPatch.context() as patch:
                lose_large(here.running[one], patch)
                slot = propose(leader, 5000)
                await here.until(lambda: here.running[one].state.fixed >= slot)  # by catch-up
                await seen.until({one: ["voter_not_accepting"]}, writes=True)
                assert (seen.judged.state, seen.judged.may_stop) == ("degraded", {one})
                assert f"The path from voter {me} probably loses large packets" in seen.text

                lose_large(here.running[other], patch)
                propose(leader, 5000)
                both = {voter: ["voter_not_accepting"] for voter in (one, other)}
                await seen.until(both, writes=False)
                assert "has committed none of its proposals" in seen.text
                assert not seen.judged.serves and not seen.judged.may_stop
                assert seen.not_ready(me) == ["commits"]
            await seen.until({}, writes=True)  # without a further write

            synced, disk = threading.Event(), leader._journal._disk
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(disk, "fdatasync", lambda _fd: synced.wait(SOON_S))
                try:
                    propose(leader, 10)
                    await seen.until({me: ["disk_stalled"]}, writes=True)
                    assert seen.judged.may_stop == {me}
                    assert seen.not_ready(me) == ["disk"]
                finally:
                    synced.set()
            await seen.until({}, writes=True)
