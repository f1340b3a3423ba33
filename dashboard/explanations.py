"""Builds the Markdown that the dashboard shows when the operator asks it to explain a voter, a
ballot, a slot or a listener.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.eras import slots_between
from trex_paxos.core.maps import Map
from trex_paxos.core.stream.freshness import STALE_MS
from trex_paxos.core.stream.listener_faults import unconfirmed_ms
from trex_paxos.dashboard.state.judgement import findings, health_of
from trex_paxos.dashboard.state.view import View
from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.heard import Span, lag_slots
from trex_paxos.health.evidence.heartbeats import heard_now, led_since_ms
from trex_paxos.health.evidence.majority import LEARNER, Health, listed
from trex_paxos.health.finding import SIGNS, Finding
from trex_paxos.health.fmt import as_markdown
from trex_paxos.health.judge.verdict import WRITES_FAIL

GAPS_MANY: Final = 20
"""Fewer gaps than this say nothing, however short the log is."""
GAPS_ADVICE: Final = (
    "Either its receive buffer is too small (net.core.rmem_max), its machine is overloaded, or the "
    "network loses packets."
)
BALLOTS: Final = (
    "A ballot numbers one attempt to lead, as **era.round.voter**. The *era* grows when the set of "
    "voters changes, the *round* grows with each attempt, and the *voter* is the candidate. "
    "Ballots are compared in that order. A candidate leads once a majority has promised to follow "
    "its ballot, until a higher one is promised."
)


def _open_span(view: View, voter: int) -> Span | None:
    return next(
        (each for each in reversed(view.spans) if each.voter == voter and each.to_ms is None), None
    )


# --- explaining -------------------------------------------------------------------------------


def _list(found: Sequence[Finding]) -> str:
    if not found:
        return "**Nothing is wrong here, and there is nothing to do.**"
    return "\n\n".join(
        f"**{SIGNS[each.level]} {as_markdown(each.subject)}**: {as_markdown(each.words)}.\n\n"
        f"{as_markdown(each.advice)}".rstrip()
        for each in found
    )


_ROLES: Final = {
    "leader": "This voter is the **leader**: it alone proposes, each command in the next free "
    "slot, and counts a slot as *committed* once a majority has the slot on disk.",
    "candidate": "This voter is a **candidate**: it asks a majority to promise that they "
    "accept nothing under a lower ballot, and to report what they have accepted, so that nothing "
    "committed is lost.",
    "polling": "This voter is **polling**: it asks whether the others still hear a leader. It "
    "becomes a candidate only if a majority does not, so a voter that is merely cut off disturbs "
    "nobody.",
    LEARNER: "This voter is a **learner**: it copies the log, and does not vote.",
    "follower": "This voter is a **follower**: it writes what the leader proposes to its disk and "
    "confirms the proposal. Its answer counts towards the majority.",
}


def explain_voter(view: View, voter: int) -> str:
    """Explain a voter in Markdown: problems with advice, the role, and the numbers."""
    known = view.voter(voter)
    if known is None:
        return f"# Voter {voter}\n\nThere is no such voter today."
    judged = health_of(view)
    lines = [f"# Voter {voter}"]
    own = [each for each in findings(view) if each.subject == f"voter {voter}"]
    # While writes fail, a voter without a fault of its own must not say that all is well.
    of_all = [
        each for each in findings(view) if each.code in (*WRITES_FAIL, Code.CUT_OFF, Code.IN_DOUBT)
    ]
    lines.append(_list(own or of_all))
    lines.append(_restart_words(judged, voter))
    digest = known.digest
    if voter in view.dormant:
        return "\n\n".join(lines)  # it has no figures
    if digest is None or known.heard_ms is None:
        lines.append(
            "It has not been heard from since this dashboard started. The other voters can work "
            f"without it as long as {judged.majority} of {len(view.voters)} hear each other."
        )
        return "\n\n".join(lines)
    ago = fmt.age(view.now_ms - known.heard_ms)
    if heard_now(view, known):
        lines.append(_ROLES.get(digest.role, "It runs.") + f" Last heard from {ago} ago.")
    else:
        state = "It is **silent**" if known.silent else "Its state is **unknown**"
        lines.append(f"{state}: last heard from {ago} ago. The numbers are that old.")
    span = _open_span(view, voter)
    if span is not None and span.why and span.role != "down":
        since_ms = led_since_ms(view, span.ballot) if span.role == "leader" else span.from_ms
        duration = fmt.age(view.now_ms - since_ms)
        lines.append(f"It has had this role for {duration}. Reason: {as_markdown(span.why)}.")
    if judged.leader == voter and digest.quorum_age_ms >= 0:
        lines.append(
            f"A majority answered this voter {fmt.age(digest.quorum_age_ms)} ago. A commit takes "
            f"{fmt.micros(digest.commit_p50_us)} (median), {fmt.micros(digest.commit_p99_us)} "
            "(p99)."
        )
    to_tip = view.tip_slot - digest.fixed
    lines.append(
        f"- **promised {digest.promised}**: the voter refuses every ballot below this one, even "
        "after a restart. That is what makes two leaders harmless.\n"
        f"- **accepted {fmt.count(digest.last_accepted)}**: the highest slot on the voter's disk. "
        "A slot that a majority has accepted is committed.\n"
        f"- **committed {fmt.count(digest.fixed)}**: as far as the voter knows, nothing up to here "
        f"can change any more; the voter is {fmt.behind(to_tip)}.\n"
        f"- **applied {fmt.count(digest.applied)}**: the voter's state is as of this slot.\n"
        f"- **journal {fmt.size(digest.journal_bytes)}**, {fmt.size(digest.free_bytes)} free; "
        f"the newest snapshot is at slot {fmt.count(digest.snapshot_slot)}.\n"
        f"- **sync {fmt.micros(digest.fsync_p50_us)} / {fmt.micros(digest.fsync_p99_us)}** "
        "(median, p99): how long its disk takes to make a vote durable.\n"
        f"- **boot {digest.boot}**: how often the voter has started. It has run for "
        f"{fmt.age(digest.uptime_s * 1_000)}, with version {as_markdown(digest.version)}."
    )
    return "\n\n".join(lines)


def _restart_words(judged: Health, voter: int) -> str:
    """A paragraph on whether it is safe to stop this voter now."""
    if judged.leader == 0:
        return "**Safe to restart?** No: there is no leader now."
    is_safe = judged.voter(voter).may_stop and not judged.differs
    if is_safe and voter == judged.leader:
        return (
            "**Safe to restart?** Yes. Hand leadership over first (`trex leader handover`), so "
            "that no write waits for an election."
        )
    if is_safe:
        return (
            "**Safe to restart?** Yes: enough of the other voters are healthy to form a majority."
        )
    return f"**Safe to restart?** No. {as_markdown(judged.advice)}"


def explain_ballot(view: View, ballot: str) -> str:
    """Explain a ballot ("era.round.voter") in Markdown: which voter led under it and when, and what
    a ballot is."""
    lines = [f"# Ballot {as_markdown(ballot)}"]
    spans = [each for each in view.spans if str(each.ballot) == ballot]
    story = []
    for span in spans:
        if span.role not in ("candidate", "leader"):
            continue
        verb = "led" if span.role == "leader" else "was a candidate"
        until = "until now" if span.to_ms is None else f"to {fmt.moment(span.to_ms, millis=True)}"
        length = fmt.age((view.now_ms if span.to_ms is None else span.to_ms) - span.from_ms)
        why = f": {as_markdown(span.why)}" if span.why else ""
        story.append(
            f"- voter {span.voter} {verb} from {fmt.moment(span.from_ms, millis=True)} {until} "
            f"({length}){why}"
        )
    lines.append("\n".join(story) or "No candidate or leader was seen under this ballot.")
    bound = [
        each.voter for each in view.voters if each.digest and str(each.digest.promised) == ballot
    ]
    if bound:
        they = "it refuses" if len(bound) == 1 else "they refuse"
        lines.append(f"Promised by {listed(bound)}: {they} every lower ballot.")
    if str(view.ballot) == ballot:
        lines.append("This is the **highest** ballot that any voter reports.")
    elif spans and max(each.ballot for each in spans) < view.ballot:
        lines.append(
            f"Ballot {view.ballot} is higher: nothing is committed under this one any more."
        )
    slots = [each.slot for each in view.slots if str(each.ballot) == ballot]
    if slots:
        lines.append(
            f"Of the newest slots, {fmt.count(slots[0])} to {fmt.count(slots[-1])} were first "
            "proposed under this ballot."
        )
    lines.append(BALLOTS)
    return "\n\n".join(lines)


def explain_slot(view: View, slot: int) -> str:
    """Explain a slot in Markdown: whether it is committed, who has accepted it, the content."""
    lines = [f"# Slot {fmt.count(slot)}"]
    held = [each.voter for each in view.voters if each.digest and each.digest.last_accepted >= slot]
    if slot <= view.tip_slot:
        # No count: the followers' heartbeats may be older than the commit.
        lines.append("**● This slot is committed.** A majority of the voters has it on disk.")
    elif held:
        lines.append(
            f"**This slot is accepted by {listed(held)}.** It is committed once "
            f"{health_of(view).majority} of {len(view.voters)} have accepted it."
        )
    elif any(each.digest and each.digest.proposed >= slot for each in view.voters):
        lines.append("**○ This slot is proposed** and on its way to the disks.")
    else:
        lines.append(
            f"This slot is still empty: the newest committed slot is {fmt.count(view.tip_slot)}."
        )
    seen = next((each for each in view.slots if each.slot == slot), None)
    if seen is not None:
        about = f" of `{as_markdown(fmt.delimited(seen.key))}`" if seen.key else ""
        lines.append(
            f"The slot holds **{as_markdown(seen.kind)}**{about}, {fmt.size(seen.size_bytes)}, "
            f"first proposed under ballot {seen.ballot} by voter {seen.ballot.voter}."
        )
        if seen.kind == "noop":
            lines.append("A no-op fills a gap after a change of leader. It changes nothing.")
    elif slot <= view.tip_slot:
        lines.append(f"SQL shows what the slot holds: `SELECT * FROM commits WHERE slot = {slot}`.")
    lines.append(
        "A slot holds one command, and all voters and listeners apply the slots in the same "
        "order. A slot is first *proposed* (by the leader), then *accepted* (on a voter's disk), "
        "then *committed* (on the disks of a majority: the slot can never change, and only then "
        "does the client get its answer)."
    )
    return "\n\n".join(lines)


def explain_listener(view: View, name: str, instance: int) -> str:
    """Explain a listener in Markdown: problems with advice, and the numbers. ``instance`` tells
    apart processes that have the same name."""
    lines = [f"# Listener {as_markdown(name)}"]
    known = view.listeners.get((name, instance))
    if known is None:
        lines.append(
            "This listener is no longer known: it has stopped, or has not reported for a long time."
        )
        return "\n\n".join(lines)
    report = known.report
    lag = lag_slots(view, known)
    # Among the others, a fault that many share would not be told under this name.
    same = {key: each for key, each in view.listeners.items() if key[0] == name}
    found = findings(replace(view, listeners=Map(same)))
    own = [each for each in found if each.subject == f"listener {name}"]
    if report.gaps >= GAPS_MANY and report.gaps * 100 > slots_between(0, report.applied):
        words, advice = (
            (
                "has missed parts of the stream often, relative to the number of slots that it has "
                "applied"
            ),
            GAPS_ADVICE,
        )
        own.append(Finding("listeners", "note", f"listener {name}", words, advice, Code.GAPS))
    lines.append(_list(own))
    ago = fmt.age(view.now_ms - known.heard_ms)
    through = "directly" if known.direct else "through a voter"
    stored = "has no store" if report.stored < 0 else f"stored slot {fmt.count(report.stored)}"
    behind = f"**{fmt.behind(lag)}**"
    if unconfirmed_ms(report) >= STALE_MS:  # it cannot know its lag
        behind = f"its copy was **{fmt.age(unconfirmed_ms(report))} old** at that report"
    elif known.silent:
        behind = "it is not known how far behind it is now"
    elif lag and report.behind_ms:
        behind += f", for {fmt.age(report.behind_ms)}"
    lines.append(
        f"- last heard from {ago} ago, {through}; had run for {fmt.age(report.uptime_s * 1_000)}, "
        f"version {as_markdown(report.version)}\n"
        f"- applied slot **{fmt.count(report.applied)}**, {stored}; {behind}\n"
        f"- {fmt.plural(report.gaps, 'gap')}, {fmt.plural(report.repairs, 'repair request')}, "
        f"{fmt.plural(report.catchups, 'catch-up')}, {fmt.plural(report.resets, 'reset')} "
        "since it started"
    )
    lines.append(
        "A listener follows the stream of committed slots and never votes: no commit waits for a "
        "listener, however slow. If it misses slots (a *gap*), it asks for them again (*repair*). "
        "If it is far behind, it downloads a range of slots (*catch-up*) or starts again from a "
        "snapshot (*reset*)."
    )
    return "\n\n".join(lines)
