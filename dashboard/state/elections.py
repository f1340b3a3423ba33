"""Tells each election as one event: why it began, who was a candidate, who won, and how long there
was no leader.

The story is derived from the timeline, not logged, because its facts arrive in any order. For
example, the old leader often counts as silent only after the new one has won.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from trex_paxos.core.wire.messages import NO_BALLOT, Ballot
from trex_paxos.dashboard.state.view import View
from trex_paxos.health import fmt
from trex_paxos.health.evidence.heard import PAST_WHY, PAUSED_MS, WAS_PAUSED, LogLine, Span
from trex_paxos.health.evidence.majority import listed

ELECTION: Final = "election"
"""The subject of a story."""
LOSERS_MAX: Final = 3
"""A story names this many lost candidacies. Its steps have all of them."""
JITTER_MS: Final = 100
"""The times of two voters may be off by this much, because each comes from another heartbeat."""
_SEEKING: Final = ("polling", "candidate")
_STEPS: Final = {
    "leader": "became the leader under ballot {ballot}: {why}",
    "candidate": "is a candidate under ballot {ballot}",
    "polling": "is polling: {why}",
    "follower": "is a follower: {why}",
    "down": "fell silent",
    "unknown": "is hidden by a gap in the stream",
}


class _Story(NamedTuple):
    began_ms: int
    line: LogLine


def with_elections(view: View) -> list[LogLine]:
    """The log of ``view``, with a story in place of the steps of each election."""
    pauses_ms = [line.at_ms for line in view.log if line.topic == WAS_PAUSED]
    told = (_story(view, term, won, pauses_ms) for term, won in _terms(view.spans))
    stories = list(filter(None, told))

    def is_told(step: LogLine) -> bool:
        at = bisect_left(stories, step.at_ms - JITTER_MS, key=lambda story: story.line.at_ms)
        return at < len(stories) and stories[at].began_ms - view.election_ms <= step.at_ms

    log = [line for line in view.log if not (line.is_step and is_told(line))]
    return sorted([*log, *(story.line for story in stories)], key=attrgetter("at_ms"))


def _terms(spans: Sequence[Span]) -> Iterator[tuple[list[Span], Span | None]]:
    """Split the timeline where a new leader has won. Yields the spans since the victory before,
    and the winner's span, which is None for the last part."""
    term: list[Span] = []
    led = NO_BALLOT
    for span in spans:
        term.append(span)
        if span.role == "leader" and span.ballot > led:
            yield term, span
            lasting = (each for each in term[:-1] if (each.to_ms or math.inf) > span.from_ms)
            term, led = [*lasting, span], span.ballot
    yield term, None


def _story(view: View, term: list[Span], won: Span | None, pauses_ms: list[int]) -> _Story | None:
    """The election at the end of ``term``; None if the dashboard has watched none."""
    leaders = [each for each in term if each.role == "leader" and each is not won]
    old = max(reversed(leaders), key=attrgetter("ballot"), default=None)
    led = old.ballot if old else NO_BALLOT
    if old and old.why == PAST_WHY:
        old = None  # its last slot does not say when it stopped leading
    end_ms = won.from_ms if won else view.now_ms
    began_ms = min(old.to_ms or end_ms, end_ms) if old else view.since_ms
    steps = [each for each in term if _is_step(each, old, began_ms)]
    is_unsure = _may_have_had_leader(term, won, began_ms + 2 * view.election_ms, end_ms)
    if won is None:
        is_led = view.led > led or (old and old.to_ms is None)
        if is_led or is_unsure or not any(each.role in _SEEKING for each in steps):
            return None
        sentences = ["election has no winner yet", _cause(term, old, None), *_seekers(steps)]
    elif won.from_ms < view.since_ms:
        return None
    else:
        # What arrives during a pause of the dashboard gets the time at which the pause ends.
        is_timed = not any(
            began_ms - view.election_ms <= ms <= end_ms + JITTER_MS for ms in pauses_ms
        )
        victory = f"voter {won.voter} became the leader under ballot {won.ballot}"
        if old and is_timed and (lasted_ms := _leaderless_ms(old, won, end_ms - began_ms)):
            lasted = fmt.age(lasted_ms)
            victory += f" after {'at most ' if is_unsure else ''}{lasted} without a leader"
        sentences = [victory, _cause(term, old, won), _losers(steps, won.ballot)]
    parts = tuple(map(_step_line, steps))
    words = ". ".join(filter(None, sentences))
    level = "good" if won else "bad"
    line = LogLine(parts[-1].at_ms, level, ELECTION, words, is_election=bool(won), parts=parts)
    return _Story(began_ms, line)


def _is_step(span: Span, old: Span | None, began_ms: int) -> bool:
    """True if ``span`` belongs to the election that began at ``began_ms``, after ``old`` had led.
    Voters may be seeking a leader before a leader that is cut off has noticed that."""
    if span is old or span.role not in _STEPS:
        return False
    if span.role in _SEEKING and (span.to_ms is None or span.to_ms > began_ms - JITTER_MS):
        return old is None or span.role == "polling" or span.ballot > old.ballot
    return span.from_ms >= began_ms


def _before_candidacy(term: list[Span], won: Span) -> Span | None:
    """What the winner was before it became a candidate."""
    lane = [each for each in term if each.voter == won.voter and each.ballot != won.ballot]
    return lane[-1] if lane else None


def _cause(term: list[Span], old: Span | None, won: Span | None) -> str:
    """Why the leadership ``old`` has ended; "" if that was not seen."""
    if old is None:
        return ""
    lane = [each for each in term if each.voter == old.voter]
    then = next(iter(lane[lane.index(old) + 1 :]), old)
    before = won and _before_candidacy(term, won)
    # Only a leader, and the successor that it has chosen, become candidates without polling.
    was_chosen = before and before.role == "follower" and before.ballot == old.ballot
    if won and won.ballot.era > old.ballot.era and then.role != "down":
        cause = "the set of voters changed"
    elif before is old:
        cause = "another voter had promised a higher ballot"
    elif was_chosen:
        cause = f"voter {old.voter} handed over"
    elif then.role == "down":
        cause = f"voter {old.voter} {'restarted' if then.why == 'restarted' else 'fell silent'}"
    elif "accept quorum" in then.why:
        cause = f"voter {old.voter} lost its majority"
    elif before and before.role == "polling":
        cause = f"voter {before.voter} no longer heard voter {old.voter}"
    else:
        return ""
    return f"Cause: {cause}"


def _leaderless_ms(old: Span, won: Span, seen_ms: int) -> int:
    """The time between two leaderships. A busy dashboard reads the old leader's last heartbeat
    late, and so has ``seen_ms`` too little. The winner's own clock corrects that."""
    own_ms = dict(won.unheard_ms).get(old.voter, 0)
    return own_ms if seen_ms and seen_ms < own_ms <= seen_ms + PAUSED_MS else seen_ms


def _may_have_had_leader(term: list[Span], won: Span | None, from_ms: int, to_ms: int) -> bool:
    """True if, between these times, there may have been a leader whose heartbeats did not arrive
    here: a voter followed one, or the stream had a gap."""
    harmless = (NO_BALLOT, won and won.ballot)
    return any(
        each.role == "unknown" or (each.role == "follower" and each.ballot not in harmless)
        for each in term
        if from_ms < min(each.to_ms or to_ms, to_ms)
    )


def _candidacies(spans: Sequence[Span]) -> str:
    named = [f"voter {each.voter} ({each.ballot})" for each in spans[-LOSERS_MAX:]]
    more = len(spans) - len(named)
    return ", ".join(named) + (f" and {fmt.count(more)} more" if more else "")


def _losers(steps: list[Span], winning: Ballot) -> str:
    lost = [each for each in steps if each.role == "candidate" and each.ballot != winning]
    return f"Candidates that lost: {_candidacies(lost)}" if lost else ""


def _seekers(steps: list[Span]) -> Iterator[str]:
    """Who is seeking a leader now."""
    now = [each for each in steps if each.to_ms is None]
    if candidates := [each for each in now if each.role == "candidate"]:
        yield f"Candidates: {_candidacies(candidates)}"
    if polling := sorted(each.voter for each in now if each.role == "polling"):
        yield f"Polling: {listed(polling)}"


def _step_line(span: Span) -> LogLine:
    words = _STEPS[span.role].format(ballot=span.ballot, why=span.why).removesuffix(": ")
    return LogLine(span.from_ms, "info", f"voter {span.voter}", words)
