"""The verdict and the findings for a view of the cluster.

The dashboard, ``trex doctor`` and the doctor's exit code use the same findings. The findings are
based on :mod:`~dashboard.health.rules` and :mod:`~dashboard.health.topics`, so the tools always
agree. Pure: everything is derived from a :class:`~dashboard.health.view.View`, whose ``now_ms`` is
the time. A cluster is called healthy only if it is known to be healthy now.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec

from trex_paxos.core.monitoring import alarms
from trex_paxos.core.monitoring.certificates import of_listener
from trex_paxos.core.monitoring.vitals import ETCD_TROUBLES, EtcdState
from trex_paxos.core.stream.listener_faults import Fault, faults_of
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot, VoterDigest, Waits
from trex_paxos.dashboard import fmt
from trex_paxos.dashboard.health import (
    certificates,
    listener_faults,
    member_troubles,
    rules,
    topics,
)
from trex_paxos.dashboard.health.finding import LEVELS, Finding, Level
from trex_paxos.dashboard.health.rules import (
    GREETED_S,
    LINK_MS,
    QUORUM_LATE_MS,
    Cause,
    Health,
    Known,
    listed,
)
from trex_paxos.dashboard.health.topics import Facts
from trex_paxos.dashboard.health.view import (
    PAST_WHY,
    ListenerView,
    View,
    VoterView,
    awaited_ms,
    behind_slots,
    lag_slots,
    silent_after_ms,
)

HERE_SILENT_MS: Final = 1_500
"""If no voter has been heard from for this long, this machine is disconnected or all voters are
down. Every voter sends a heartbeat each second."""
HEARTBEAT_MS_MAX: Final = 1_000
"""The interval between two stream heartbeats of a voter is shorter than this."""
STUCK_MS: Final = 1_000
"""Proposed slots that are not committed after this time are stuck. Commits take far less."""
BOOTS_MS: Final = 60_000
"""The period over which restarts are counted."""
BOOTS_OFTEN: Final = 3
"""A voter that restarted this many times within BOOTS_MS is likely to restart again."""
ASKS_MANY: Final = 20
"""A listener that sends this many repair requests a minute has a lossy network."""
FOUND_MS: Final = 3_000
"""A listener finds a voter that has started within this time."""
ETCD_START_S: Final = 30
"""Seconds that a listener's etcd endpoint may take to start before that is reported."""
NAMED_MAX: Final = 5
"""If more listeners than this are in one state, only the count and the worst listener are shown."""
SAME_MAX: Final = 32
"""Maximum number of listeners with the same name that are compared."""


class Verdict(msgspec.Struct, frozen=True):
    """The first line of the screen: "healthy: voter 3 leads since ballot 0.17.3, can lose 2 more".
    ``state`` is "healthy", "degraded", "no leader", "no quorum" or "unknown" (no recent heartbeat
    has arrived). ``leader`` is 0 if no current leader is known."""

    level: Level
    state: str
    words: str
    leader: int
    can_lose: int


# --- what is known of each voter ---------------------------------------------------------------


def heard_now(view: View, voter: VoterView) -> bool:
    """True if the last heartbeat of ``voter`` is so recent that the voter is not silent."""
    return voter.heard_ms is not None and view.now_ms - voter.heard_ms <= silent_after_ms(voter)


def _claimants(view: View) -> list[VoterView]:
    return [each for each in view.voters if each.tip and each.tip.leading and heard_now(view, each)]


def _ballot(voter: VoterView) -> Ballot:
    return NO_BALLOT if voter.tip is None else voter.tip.ballot


def _newest_ms(view: View) -> int | None:
    return max((each.heard_ms for each in view.voters if each.heard_ms is not None), default=None)


def _is_waking(view: View) -> bool:
    """True if this machine has just resumed, and still awaits the heartbeats of some voters."""
    return view.now_ms - view.resumed_ms <= HERE_SILENT_MS and any(
        each.heard_ms is not None and each.heard_ms < view.resumed_ms and not each.silent
        for each in view.voters
    )


def known_from(view: View) -> tuple[Known, ...]:
    """What the heartbeats say about each voter, in the form that ``rules.judge`` takes."""
    leader = max(_claimants(view), key=_ballot, default=None)
    newest_ms = _newest_ms(view)
    cut_off = newest_ms is None or view.now_ms - newest_ms > HERE_SILENT_MS or _is_waking(view)
    return tuple(
        _silent(view, each)
        if cut_off
        or each.digest is None
        or not heard_now(view, each)
        or (leader is None and _lost(view, each))
        else _known(view, leader, each, each.digest)
        for each in view.voters
    )


def facts_from(view: View) -> Facts:
    """The input for the rules of :mod:`~dashboard.health.topics`, taken from the heartbeats."""
    reports: dict[int, VoterDigest] = {}
    offsets_ms: dict[int, int] = {}
    for each in view.voters:
        if each.digest is not None and each.heard_ms is not None and heard_now(view, each):
            reports[each.voter] = each.digest
            if each.digest.time_ms:
                offsets_ms[each.voter] = each.digest.time_ms - each.heard_ms
    elected_ms: dict[Ballot, int] = {}
    for span in view.spans:
        if span.role == "leader" and span.why != PAST_WHY:
            elected_ms.setdefault(span.ballot, span.from_ms)
    versions = [(f"voter {each.voter}", each.digest.version) for each in view.voters if each.digest]
    versions += (
        (f"listener {each.report.name}", each.report.version) for each in view.listeners.values()
    )
    ending = list(certificates.named_by(reports.values()))
    for listener in view.listeners.values():
        if not listener.silent:
            ending += of_listener(listener.report, view.now_ms)
    return Facts(
        now_ms=view.now_ms,
        free_bytes_min=view.free_bytes_min,
        reports=reports,
        offsets_ms=offsets_ms,
        elected_ms=tuple(elected_ms.values()),
        versions=versions,
        ending_certificates=ending,
    )


def _silent(view: View, voter: VoterView) -> Known:
    why = "has not been heard from yet"
    if voter.heard_ms is not None:
        why = f"has not been heard from for {fmt.age(view.now_ms - voter.heard_ms)}"
    return Known(voter=voter.voter, silent=why, others=tuple(_seen_causes(view, voter)))


def _known(view: View, leader: VoterView | None, voter: VoterView, digest: VoterDigest) -> Known:
    leads = voter.tip is not None and voter.tip.leading
    hears = _hears(view, digest)
    role, quorum_age_ms = digest.role, digest.quorum_age_ms
    if leader is None and not _is_fresh_report(view, voter):
        quorum_age_ms = -1
    elif leader and not leads and (voter.heard_ms or 0) < led_since_ms(view, leader) + LINK_MS:
        hears.pop(leader.voter, None)  # reported before this leader could reach the voter
        role = ""
    if leads:
        role = "leader"
    elif role == "leader":
        role = "follower"
    just_started = digest.has_room and not rules.knows_free_space(digest)
    return Known(
        voter=voter.voter,
        role=role,
        ballot=_ballot(voter),
        differs=rules.differs(digest),
        promised=digest.promised,
        quorum_age_ms=quorum_age_ms,
        hears=hears,
        greets=digest.greets and digest.uptime_s > GREETED_S,
        has_room=None if just_started else digest.has_room,
        free_bytes=digest.free_bytes,
        behind=voter.lag if voter.lags else 0,
        certificate_left_s=rules.certificate_left_s(digest),
        learns=digest.role == rules.LEARNER,
        knows_eras=bool(digest.voters),
        waits=_waits(voter, digest),
        others=tuple(_seen_causes(view, voter)),
    )


def _waits(voter: VoterView, digest: VoterDigest) -> Waits:
    """How long the commits, disk syncs and votes of ``voter`` have been pending.

    A voter of an older version does not report these times, but the heartbeats show for how long
    that voter has committed nothing.
    """
    if digest.waits.commit_ms or voter.stuck_ms is None or voter.heard_ms is None:
        return digest.waits
    return msgspec.structs.replace(digest.waits, commit_ms=voter.heard_ms - voter.stuck_ms)


def _hears(view: View, digest: VoterDigest) -> dict[int, int]:
    """How many milliseconds ago the sender of ``digest`` (the status in a heartbeat) last heard
    from each voter (-1: never).

    Empty if the digest has no such times.
    """
    if not digest.heard_ms:
        return {}
    voters = digest.voters or tuple(each.voter for each in view.voters)
    if len(digest.heard_ms) != len(voters):  # the sender knows other voters than this view
        return dict.fromkeys(voters, -1)
    return dict(zip(voters, digest.heard_ms, strict=True))


def _seen_causes(view: View, voter: VoterView) -> Iterator[Cause]:
    """The problems of ``voter`` that only an observer can see: an old disk, frequent restarts."""
    if voter.rolled_ms is not None:
        yield Cause(
            "rolled_back",
            "old disk",
            "runs with an old boot number: its disk was restored from an older copy",
            "It must not vote. Stop it, and put its newest journal back. If that is lost, delete "
            "the copy and replace the voter: docs/changing-voters.md.",
        )
    recent = _boots(view, voter)
    if recent >= BOOTS_OFTEN:
        yield Cause(
            "boot_loop",
            "restarts again and again",
            f"restarted {recent} times within a minute",
            f"Its log says why it ends: `journalctl -u trex-voter@{voter.voter}`.",
        )


def _boots(view: View, voter: VoterView) -> int:
    return sum(view.now_ms - each < BOOTS_MS for each in voter.boots_ms)


def led_since_ms(view: View, leader: VoterView) -> int:
    """When the current leadership of ``leader`` began, as far as is known; the start of watching if
    the timeline does not show that leadership.

    A leadership is identified by its ballot, and has several periods in the view's timeline if the
    leader was silent for a while.
    """
    ballot = _ballot(leader)
    begun = (each.from_ms for each in view.spans if each.role == "leader" and each.ballot == ballot)
    return min(begun, default=view.since_ms)


def _is_fresh_report(view: View, voter: VoterView) -> bool:
    """True if the last heartbeat of ``voter`` is recent, and arrived after the heartbeat of the
    voter's leader had become overdue at this machine.

    An earlier heartbeat may date from before the leader died, and so does not show that the leader
    is alive.
    """
    leader = view.voter(_ballot(voter).voter)
    if leader is None or leader is voter or voter.heard_ms is None:
        return False
    quiet_ms = voter.heard_ms - (view.since_ms if leader.heard_ms is None else leader.heard_ms)
    lately = view.now_ms - voter.heard_ms <= HERE_SILENT_MS
    return lately and quiet_ms > silent_after_ms(leader)


def _lost(view: View, voter: VoterView) -> bool:
    """True if ``voter`` can be called silent early, while there is no leader.

    Two signs are needed: the last leader no longer gets the voter's answers (normally ten a
    second), and the voter's heartbeat is late at this machine. Both signs show before the usual
    limit for silence is reached.
    """
    last = max(
        (each for each in view.spans if each.role == "leader" and each.to_ms is not None),
        key=lambda each: each.to_ms or 0,
        default=None,
    )
    witness = None if last is None else view.voter(last.voter)
    if witness is None or witness is voter or not heard_now(view, witness):
        return False
    digest = witness.digest
    if digest is None or len(digest.heard_ms) != len(digest.voters or view.voters):
        return False
    missed = not 0 <= _hears(view, digest).get(voter.voter, 0) <= LINK_MS
    late_ms = view.now_ms - (view.since_ms if voter.heard_ms is None else voter.heard_ms)
    return missed and late_ms > HEARTBEAT_MS_MAX


def _leaderless_ms(view: View) -> int:
    """For how long there has been no leader."""
    ended = [each.heard_ms for each in view.voters if each.tip and each.tip.leading]
    ended += [each.to_ms for each in view.spans if each.role == "leader"]
    known = [each for each in ended if each is not None and each <= view.now_ms]
    return view.now_ms - max(max(known, default=view.since_ms), view.since_ms)


# --- the verdict ------------------------------------------------------------------------------


def verdict(view: View) -> Verdict:
    """The one-line summary of a view."""
    judged, found = _cached(_ById(view))
    return sum_up(judged, found)


def sum_up(judged: Health, found: Sequence[Finding]) -> Verdict:
    """The one-line summary of the cluster: the overall state in ``judged``, followed by the short
    forms of the problems in ``found``."""
    wrong = [each for each in found if each.level in ("warn", "bad")]
    # A failing feed may hide faults, so the cluster is then never called healthy.
    ours = [
        each
        for each in wrong
        if each.subject.split()[0] in ("cluster", "voter") and each.code != "certificate_ends"
    ]
    ours += [each for each in wrong if each.code == "feed"]
    mixed = [each for each in found if each.code == "versions"]
    state, level = judged.state, "ok"
    if state == "unknown":
        here = [each for each in found if each.code in ("cut_off", "paused")]
        text = judged.why if judged.may_run else "no voter has been heard from yet"
        text = here[0].words if here else text
        return Verdict(here[0].level if here else "note", state, f"unknown: {text}", 0, 0)
    if state in ("no leader", "no quorum"):
        first = [each for each in ours if each.code in _WRITES_FAIL]
        text = "; ".join(each.short or f"{state}: {each.words}" for each in first)
        more = _in_short(each for each in ours if each not in first and each.code != "stuck")
        text = f"{text or f'{state}: {judged.why}'}. Nothing is lost{more}"
        return Verdict("bad", state, text, judged.leader, 0)
    rings = [each for each in wrong if each.code == "ring"]
    if ours or state == "degraded":
        state = "degraded"
        level = "warn" if judged.can_lose or len(judged.voters) == 1 else "bad"
    elif rings:
        state, level = "degraded", "warn"
    elif mixed:
        state, level = "degraded", "note"
    elif wrong:
        level = "note"
    spare = f"can lose {judged.can_lose} more" if judged.can_lose else "can lose no more"
    leads = f"voter {judged.leader} leads since ballot {judged.ballot}, {spare}"
    if stopped := [each for each in rings if each.level == "bad"]:
        others = _in_short(each for each in (*wrong, *mixed) if each not in stopped)
        text = f"{_in_short(stopped).removeprefix('. ')}. {leads.capitalize()}{others}"
        return Verdict("bad", state, text, judged.leader, judged.can_lose)
    return Verdict(
        level,  # type: ignore[arg-type]
        state,
        f"{state}: {leads}{_in_short([*wrong, *mixed])}",
        judged.leader,
        judged.can_lose,
    )


_WRITES_FAIL: Final = ("no_leader", "no_quorum", "quorum_late")


def _in_short(found: Iterable[Finding]) -> str:
    """The short forms of the findings, with equal texts merged.

    For example: ". Voters 4 and 5: disk full. Voter 2: behind".
    """
    grouped: dict[tuple[str, str], list[str]] = {}
    for each in found:
        kind, _, name = each.subject.partition(" ")
        if each.code in ("ring", "group", member_troubles.DOWN_CODE) or kind in (
            "client",
            "caller",
        ):
            kind = each.subject
        grouped.setdefault((kind, each.short or each.words), []).append(name)
    parts = []
    for (kind, short), names in grouped.items():
        if kind == "voter":
            who = listed(sorted({int(name) for name in names}))
        elif kind == "listener":
            who = f"listener{'s' if len(names) > 1 else ''} {', '.join(names)}"
        else:
            who = {"cluster": "", "here": "this machine"}.get(kind, kind)
        text = f"{who}: {short}" if who else short
        parts.append(f". {text[:1].upper()}{text[1:]}")
    return "".join(parts)


# --- findings ---------------------------------------------------------------------------------


class _ById:
    """A cache key that compares views by identity. That is enough, because views are immutable."""

    __slots__ = ("view",)

    def __init__(self, view: View) -> None:
        self.view = view

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _ById) and other.view is self.view

    def __hash__(self) -> int:
        return id(self.view)


@functools.lru_cache(maxsize=2)
def _cached(view: _ById) -> tuple[Health, tuple[Finding, ...]]:
    judged = rules.judge(known_from(view.view))
    return judged, findings_of(view.view, judged, facts_from(view.view))


def health_of(view: View) -> Health:
    """The judgement of the cluster, based on the heartbeats."""
    return _cached(_ById(view))[0]


def findings(view: View) -> tuple[Finding, ...]:
    """All findings for a view, the most severe first."""
    return _cached(_ById(view))[1]


def findings_of(view: View, judged: Health, facts: Facts) -> tuple[Finding, ...]:
    """All findings (results of health checks) for ``view``, the most severe first.

    Unlike :func:`findings`, this takes ``judged`` and ``facts`` from a caller that knows more than
    the view does.
    """
    found = [*_about_here(view), *_about_cluster(view, judged), *_about_voters(view, judged)]
    # A full disk or an expired certificate may be listed already, as a cause in ``judged``.
    causes = {(each.subject, each.code) for each in found}
    found += (each for each in topics.findings(facts) if (each.subject, each.code) not in causes)
    found += _about_listeners(view)
    troubles = list(member_troubles.findings(facts.reports.values()))
    told = {(each.subject, each.short) for each in troubles}
    found += (each for each in view.rings if (each.subject, each.short) not in told)
    found += troubles
    found += view.group_findings
    found.sort(key=lambda each: -LEVELS.index(each.level))
    return tuple(found)


def why_no_key(stream: str) -> str:
    """Why the voters give a listener no stream key, by its ``status.stream``; "" if they do."""
    return stream.partition(": ")[2] if "the voters give none" in stream else ""


def _about_here(view: View) -> Iterator[Finding]:
    newest_ms = _newest_ms(view)
    if view.trouble:
        yield Finding(
            "multicast stream", "bad", "here", view.trouble, "What is shown may be old.", "feed"
        )
    silent_ms = view.now_ms - (view.since_ms if newest_ms is None else newest_ms)
    if _is_waking(view):
        yield Finding(
            "this machine", "note", "here",
            f"this machine was paused for {fmt.age(view.paused_ms)} and is waiting for the "
            "heartbeats of the voters",
            "This takes about a second. The voters did not notice it.",
            "paused",
        )  # fmt: skip
    elif silent_ms > HERE_SILENT_MS:
        yield Finding(
            "multicast stream", "bad", "here",
            f"no voter has been heard from for {fmt.age(silent_ms)}. Either all are down or this "
            "machine is disconnected. The data shown is that old",
            "Ask the voters themselves: `trex status`. If they answer, multicast does not reach "
            "this machine, and `trex doctor` says what to check. If they do not, start them. "
            "After a restore, start trex-dash again with the new cluster file.",
            "cut_off", "disconnected from the voters",
        )  # fmt: skip
    own = view.followed
    if own is not None and newest_ms is not None and silent_ms <= HERE_SILENT_MS:
        lag = own.tip - own.applied
        if lag > behind_slots(view):
            yield Finding(
                "this machine", "warn", "here",
                f"the listener of this dashboard is {fmt.plural(lag, 'slot')} behind",
                "Members, ring and SQL here are that old. What is shown of the voters is current.",
                "here_behind", "the listener of this dashboard is behind",
            )  # fmt: skip
        elif not own.ready:
            yield Finding(
                "this machine", "note", "here",
                "the listener of this dashboard has not caught up yet",
                code="here_starting",
            )  # fmt: skip


def _about_cluster(view: View, judged: Health) -> Iterator[Finding]:
    old = sorted(each.voter for each in _claimants(view) if each.voter != judged.leader)
    leader = view.voter(judged.leader)
    if old and leader is not None:
        claims = "claims" if len(old) == 1 else "claim"
        yield Finding(
            "leader", "warn", "cluster",
            f"{listed(old)} still {claims} to lead, under a lower ballot than voter "
            f"{judged.leader}",
            "Nothing can be committed under the lower ballot. If this lasts for more than a "
            "second, that voter is cut off from the others: check its network.",
            "two_leaders",
        )  # fmt: skip
    if judged.state == "no leader":
        yield Finding(
            "leader", "bad", "cluster",
            f"no voter has led for {fmt.age(_leaderless_ms(view))}{_doing(view)}",
            "An election takes about a second. If it lasts, too few voters hear each other: check "
            "the network between them.",
            "no_leader", f"no leader for {fmt.age(_leaderless_ms(view))}{_doing(view)}",
        )  # fmt: skip
    elif judged.state == "no quorum" and judged.leader == 0:
        yield Finding(
            "quorum", "bad", "cluster",
            judged.why,
            f"{rules.NO_MAJORITY} Those that are started continue where they stopped.",
            "no_quorum",
        )  # fmt: skip
    elif judged.writes is False:
        yield Finding(
            "quorum", "bad", "cluster",
            judged.why,
            "Start the voters that are missing, free their disks, or repair the network between "
            "them: each voter below says what is wrong with it."
            + ("" if judged.has_majority else f" {rules.MAJORITY_LOST}"),
            "quorum_late",
        )  # fmt: skip
    elif leader is not None and judged.voter(judged.leader).is_silent:
        yield Finding(
            "leader", "warn", "cluster",
            judged.why,
            "Its multicast does not reach this machine, but that of the others does. Check its "
            "[stream] interface and ttl, and the switches between.",
            "leader_unheard",
        )  # fmt: skip
    for cut in judged.cuts:
        yield Finding("voters", "warn", "cluster", cut, rules.REPAIR_CUT, "link_cut")
    if leader is not None and leader.stuck_ms is not None and heard_now(view, leader):
        reported_ms = leader.digest.waits.commit_ms if leader.digest else 0
        # The stall may have begun before the dashboard started.
        stuck_ms = max(view.now_ms - leader.stuck_ms, reported_ms)
        if stuck_ms > STUCK_MS:
            yield Finding(
                "leader", "bad", "cluster",
                f"no slot has been committed for {fmt.age(stuck_ms)}, although some are proposed",
                "A majority does not accept them. Check the disks and the network of the voters.",
                "stuck", "nothing is committed",
            )  # fmt: skip


def _doing(view: View) -> str:
    """Describe the voters that are trying to elect a leader."""
    doing = []
    for each in view.voters:
        digest = each.digest
        if digest is not None and heard_now(view, each):
            if digest.role == "candidate":
                doing.append(
                    f"voter {each.voter} stands for election under ballot {digest.promised}"
                )
            elif digest.role == "polling":
                doing.append(f"voter {each.voter} asks the others for a leader")
    return f": {', '.join(doing)}" if doing else ""


_LEVELS_OF: Final[dict[str, Level]] = {
    "disk_full": "bad",
    "disk_stalled": "bad",
    "rolled_back": "bad",
    "certificate_ended": "bad",
    "voter_starting": "note",
}
"""The severity of a voter's problem, by the problem's code. The default is a warning."""
_CHECKS_OF: Final = {
    "voter_behind": "lag of voters",
    "disk_full": "disk room",
    "certificate_ended": "certificates",
    "certificate_revoked": "certificates",
}
"""The heading under which ``trex doctor`` lists a voter's problem, by the problem's code. The
default is "voters"."""


def _about_voters(view: View, judged: Health) -> Iterator[Finding]:
    left = _what_is_left(judged)
    for voter in view.voters:
        name = f"voter {voter.voter}"
        for cause in judged.voter(voter.voter).causes:
            if cause.code == "voter_silent" and (_is_waking(view) or _is_new(view, voter)):
                continue
            level = _LEVELS_OF.get(cause.code, "warn")
            advice = f"{cause.advice} {left}" if level != "note" else cause.advice
            check = _CHECKS_OF.get(cause.code, "voters")
            yield Finding(check, level, name, cause.words, advice, cause.code, cause.short)
        late_ms = view.now_ms - (voter.heard_ms or 0)
        if judged.leader == voter.voter and heard_now(view, voter) and late_ms > QUORUM_LATE_MS:
            yield Finding(
                "voters", "warn", name,
                f"leads, but has not been heard from for {fmt.age(late_ms)}",
                "It sends ten heartbeats a second. Either it just died, or this machine loses "
                "them.",
                "leader_late", f"not heard from for {fmt.age(late_ms)}",
            )  # fmt: skip


def _is_new(view: View, voter: VoterView) -> bool:
    """True if it is too early to expect the voter's first heartbeat."""
    unheard_ms = view.now_ms - awaited_ms(view, voter)
    return voter.heard_ms is None and unheard_ms <= silent_after_ms(voter)


def _what_is_left(judged: Health) -> str:
    if judged.leader == 0 or judged.writes is False:
        return "Nothing is lost, but no write succeeds until more voters are well."
    if judged.can_lose:
        return f"Nothing is lost, and the cluster can lose {judged.can_lose} more."
    return "Nothing is lost, but the cluster can lose no more voters: repair this first."


def _about_listeners(view: View) -> Iterator[Finding]:
    heard = {name for (name, _), each in view.listeners.items() if not each.silent}
    silent = [  # leave out the old instance of a listener that was restarted
        each for (name, _), each in view.listeners.items() if each.silent and name not in heard
    ]
    lost = [each for each in view.listeners.values() if _is_lost(view, each)]
    behind = [
        each
        for each in view.listeners.values()
        if each.lags and not each.silent and not _is_lost(view, each)
        if each.report.age_ms is None  # with an age, the finding is an old ring
    ]
    running = [each for each in view.listeners.values() if not each.silent]
    yield from _faulty_listeners(view, running + silent)
    yield from _listeners(
        [each for each in view.listeners.values() if each.report.differs_since and not each.silent],
        "listener_diverged",
        "diverged",
        lambda each: alarms.listener_words(each.report.differs_since),
        alarms.LISTENER_ADVICE,
    )
    yield from _listeners(
        [each for each in lost if each.report.lacks_keys],
        "listener_lacks_keys",
        "without the voters' keys",
        lambda each: (
            f"is stuck at slot {fmt.count(each.report.applied)}: its keys.toml lacks the keys of "
            "today's voters"
        ),
        "Copy the folder of its credentials again from where the authority is. It then continues "
        "by itself.",
    )
    yield from _listeners(
        [each for each in lost if not each.report.lacks_keys],
        "listener_lost",
        "stuck",
        lambda each: f"is stuck at slot {fmt.count(each.report.applied)}: it can follow no voter",
        "Its log and `trouble` in its status.json say why. If the voters were changed or moved, "
        "bring it the new cluster file and new credentials, and restart it.",
    )
    for port, child in (("etcd", "etcd endpoint"), ("http", "HTTP service")):
        for state, (words, advice) in ETCD_TROUBLES.items():
            yield from _listeners(
                [each for each in view.listeners.values() if _child_state(each, port) == state],
                f"listener_{port}",
                f"without a working {child}",
                partial(_child_words, child, words),
                advice,
            )
    yield from _listeners(
        sorted(silent, key=lambda each: each.heard_ms),
        "listener_silent",
        "silent",
        lambda each: f"has not been heard from for {fmt.age(view.now_ms - each.heard_ms)}",
        "Check that its process runs and that its machine is reachable. No commit waits for it.",
    )
    yield from _listeners(
        sorted(behind, key=lambda each: -lag_slots(view, each)),
        "listener_behind",
        "behind",
        lambda each: (
            f"is {fmt.plural(lag_slots(view, each), 'slot')} behind, for "
            f"{fmt.age(each.report.behind_ms)}"
        ),
        "It catches up by itself, and no commit waits for it. If it stays behind, its machine is "
        "overloaded or loses packets: check its CPU and net.core.rmem_max.",
    )
    lossy = [
        each
        for each in view.listeners.values()
        if each.asks_per_min >= ASKS_MANY and not each.silent and not each.lags
    ]
    for each in sorted(lossy, key=lambda each: -each.asks_per_min)[:NAMED_MAX]:
        yield Finding(
            "listeners", "note", f"listener {each.report.name}",
            f"loses packets: {fmt.count(each.asks_per_min)} repair requests a minute",
            "It keeps up by these repairs. Run `trex doctor` on its machine: either the network "
            "loses packets, or the machine drops them because net.core.rmem_max is too small.",
            "listener_lossy", "loses packets",
        )  # fmt: skip
    names: dict[str, list[ListenerView]] = {}
    for (name, _), each in view.listeners.items():
        if not each.silent:
            names.setdefault(name, []).append(each)
    for name in sorted(name for name, same in names.items() if len(same) > 1):
        number = _at_once(names[name])
        if number > 1:
            yield Finding(
                "listeners", "warn", f"listener {name}",
                f"is the name of {number} listeners that run at the same time",
                "Give each its own name. Otherwise nobody can tell their rows apart.",
                "listener_twice", "used by several listeners",
            )  # fmt: skip


def _faulty_listeners(view: View, listeners: Iterable[ListenerView]) -> Iterator[Finding]:
    level = view.followed.level if view.followed else 0
    faulty: dict[Fault, list[ListenerView]] = {fault: [] for fault in Fault}
    for each in listeners:
        for fault in faults_of(each.report, level, is_silent=each.silent):
            faulty[fault].append(each)
    for fault, which in faulty.items():
        which.sort(key=lambda each: (each.report.applied, each.report.name))
        text = listener_faults.TEXTS[fault]
        describe = partial(_fault_words, fault)
        yield from _listeners(which, f"listener_{fault}", text.state, describe, text.advice)


def _fault_words(fault: Fault, _listener: ListenerView) -> str:
    return listener_faults.TEXTS[fault].words


def _child_state(listener: ListenerView, port: str) -> int:
    """The state of the listener's child process that serves ``port``, as an ``EtcdState``. ``port``
    is the name of a field in the listener's report.

    Returns 0 if there is no such child, the listener is silent, or the child may still be starting.
    """
    state: int = getattr(listener.report, port)
    starts = state in (EtcdState.STARTS, EtcdState.SILENT)
    return 0 if listener.silent or (starts and listener.report.uptime_s < ETCD_START_S) else state


def _child_words(child: str, words: str, _listener: ListenerView) -> str:
    return f"has an {child} that {words}"


def _is_lost(view: View, listener: ListenerView) -> bool:
    """True if ``listener`` reports that it can follow no voter, although a voter is running.

    That voter must have run for ``FOUND_MS`` before the report, unless the listener reports that it
    lacks a voter's public key.
    """
    if not listener.report.lost or listener.silent:
        return False
    before_ms = view.now_ms - listener.heard_ms + FOUND_MS
    return any(
        each.digest is not None
        and heard_now(view, each)
        and (listener.report.lacks_keys or each.digest.uptime_s * 1_000 > before_ms)
        for each in view.voters
    )


def _at_once(same: Sequence[ListenerView]) -> int:
    """How many of these listeners, which share a name, ran at the same time.

    Two listeners overlap if each was heard from after the other started. A listener that was killed
    and restarted does not overlap itself.
    """
    live = same[:SAME_MAX]
    begun = {
        each.report.instance: each.heard_ms - max(0, each.report.uptime_s) * 1_000 for each in live
    }
    return sum(
        any(
            one is not other
            and one.heard_ms > begun[other.report.instance]
            and other.heard_ms > begun[one.report.instance]
            for other in live
        )
        for one in live
    )


def _listeners(
    which: Sequence[ListenerView],
    code: str,
    state: str,
    describe: Callable[[ListenerView], str],
    advice: str,
) -> Iterator[Finding]:
    if len(which) > NAMED_MAX:
        worst = which[0]
        yield Finding(
            "listeners", "warn", "listeners",
            f"{fmt.count(len(which))} are {state}; the worst, {worst.report.name}, "
            f"{describe(worst)}",
            advice,
            code, f"{fmt.count(len(which))} {state}",
        )  # fmt: skip
        return
    for each in which:
        yield Finding(
            "listeners", "warn", f"listener {each.report.name}", describe(each), advice, code, state
        )
