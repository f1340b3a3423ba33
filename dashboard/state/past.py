"""Adds the events from before the dashboard was opened to its event log."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

import msgspec

from trex_paxos.core.wire.messages import Ballot
from trex_paxos.dashboard.state.event_log import inserted
from trex_paxos.dashboard.state.member_moves import MemberMoved
from trex_paxos.health import fmt
from trex_paxos.health.evidence.heard import LogLine, shortened


class PastAwaited(msgspec.Struct, frozen=True, tag=True):
    """The dashboard has begun to read the history, or has given up because of ``error``."""

    at_ms: int
    error: str = ""

    def line(self) -> LogLine:
        """The line about ``error`` for the event log."""
        words = f"could not read earlier events. Restart it to retry: {shortened(self.error)}"
        return LogLine(self.at_ms, "warn", "dashboard", words)


class PastRead(msgspec.Struct, frozen=True, tag=True):
    """The history has been read. It is complete from ``from_slot`` on, which has the time
    ``from_ms`` (0: unknown). ``leaders`` has each ballot with the time of its first slot."""

    at_ms: int
    from_slot: int
    from_ms: int
    moves: tuple[MemberMoved, ...]
    leaders: tuple[tuple[Ballot, int], ...]


def with_past(
    log: Sequence[LogLine], past: PastRead, reported: Iterable[tuple[Ballot, int]], opened_ms: int
) -> tuple[LogLine, ...]:
    """``log`` with the lines of ``past``. ``reported`` are the leaderships that voters have
    reported, with their beginnings: a leader of an idle cluster may not have proposed any slot."""
    kept = [line for line in log if not line.is_provisional]
    seen_live = {(line.subject, line.words) for line in kept}  # the words name the slot
    moves = (move.line(earliest_ms=0) for move in past.moves)
    lines = [
        *_leader_lines([*past.leaders, *reported], opened_ms),
        *(line for line in moves if (line.subject, line.words) not in seen_live),
        LogLine(opened_ms, "info", "dashboard", "was opened"),
    ]
    return inserted(kept, lines)


def _leader_lines(leaders: Iterable[tuple[Ballot, int]], opened_ms: int) -> Iterator[LogLine]:
    before: Ballot | None = None
    for ballot, from_ms in sorted(leaders):
        if ballot == before or from_ms >= opened_ms:
            continue
        name, leader = f"voter {ballot.voter}", f"the leader under ballot {ballot}"
        if before is None:  # the election may lie before the history
            yield LogLine(from_ms, "info", name, f"was {leader}")
        else:
            how = "again" if before.voter == ballot.voter else f"after voter {before.voter}"
            yield LogLine(from_ms, "good", name, f"became {leader} {how}", is_election=True)
        before = ballot


def reach(past: PastRead) -> str:
    """The end of a sentence that begins with "Events", and says how far back they are known."""
    first = "the first slot" if past.from_slot <= 1 else f"slot {fmt.count(past.from_slot)}"
    if not past.from_ms:
        return f"reach back to {first}"
    return f"reach back to {fmt.day(past.from_ms)} {fmt.moment(past.from_ms)}, {first}"
