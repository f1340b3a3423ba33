"""Works out the state of each voter from its heartbeats.

The ``majority`` module uses the result to determine which voter leads, whether writes succeed, and
which voters are safe to stop.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from trex_paxos.core.wire.messages import NO_BALLOT, Ballot, VoterDigest, Waits
from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.heard import (
    HEARTBEAT_MS_MAX,
    HERE_SILENT_MS,
    PAUSED_MS,
    Heard,
    VoterView,
    has_fallen_silent,
    is_missing,
    last_heard_ms,
    silent_after_ms,
    unheard_ms,
    waited_ms,
)
from trex_paxos.health.evidence.majority import (
    DORMANT,
    GREETED_S,
    LEARNER,
    LINK_MS,
    QUORUM_LATE_MS,
    Cause,
    Known,
    certificate_left_s,
    differs,
    knows_free_space,
)

BOOTS_MS: Final = 60_000
"""The period over which restarts are counted."""
BOOTS_OFTEN: Final = 3
"""A voter that restarted this many times within BOOTS_MS is likely to restart again."""


def heard_now(view: Heard, voter: VoterView) -> bool:
    """True if the last heartbeat of ``voter`` is so recent that the voter is not silent."""
    return voter.heard_ms is not None and view.now_ms - voter.heard_ms <= silent_after_ms(voter)


def claimants(view: Heard) -> list[VoterView]:
    """The voters that claim to lead now."""
    return [each for each in view.voters if each.tip and each.tip.leading and heard_now(view, each)]


def ballot_of(voter: VoterView) -> Ballot:
    """The ballot that ``voter`` leads under, or follows."""
    return NO_BALLOT if voter.tip is None else voter.tip.ballot


def in_doubt(view: Heard) -> list[int]:
    """The voters whose heartbeats are overdue, while that may be due to a gap in the stream."""
    return [
        each.voter
        for each in view.voters
        if each.tip and not each.silent
        if is_missing(view, each) and not has_fallen_silent(view, each)
    ]


def is_waking(view: Heard) -> bool:
    """True if this machine has just resumed, and still awaits the heartbeats of some voters."""
    if not view.missed_ms:
        return False
    awaited = [each for each in view.voters if not each.silent and not is_missing(view, each)]
    return any(_is_late_by_pause(view, each) for each in awaited)


def _is_late_by_pause(view: Heard, voter: VoterView) -> bool:
    """True if a rule would call ``voter`` late or unheard, only because this machine was paused."""
    unheard, waited = unheard_ms(view, voter), waited_ms(view, voter)
    if unheard > silent_after_ms(voter):
        return True
    if voter.tip is not None and voter.tip.leading:
        return waited <= QUORUM_LATE_MS < unheard
    is_anyone_heard = view.now_ms - (last_heard_ms(view) or 0) <= HERE_SILENT_MS
    was_long = view.paused_ms > PAUSED_MS
    return waited <= HERE_SILENT_MS < unheard and (was_long or not is_anyone_heard)


def known_from(view: Heard) -> tuple[Known, ...]:
    """What the heartbeats say about each voter, in the form that ``judge`` takes."""
    leader = max(claimants(view), key=ballot_of, default=None)
    newest_ms = last_heard_ms(view)
    is_unheard = newest_ms is None or view.now_ms - newest_ms > HERE_SILENT_MS
    cut_off = is_unheard or is_waking(view) or in_doubt(view)
    return tuple(
        _silent(view, each)
        if cut_off
        or each.digest is None
        or not heard_now(view, each)
        or (leader is None and _lost(view, each))
        else _known(view, leader, each, each.digest)
        for each in view.voters
    )


def _silent(view: Heard, voter: VoterView) -> Known:
    if voter.voter in view.dormant:
        return Known(voter=voter.voter, role=DORMANT)
    why = "has not been heard from yet"
    if voter.heard_ms is not None:
        why = f"has not been heard from for {fmt.age(view.now_ms - voter.heard_ms)}"
    return Known(voter=voter.voter, silent=why, others=tuple(_seen_causes(view, voter)))


def _known(view: Heard, leader: VoterView | None, voter: VoterView, digest: VoterDigest) -> Known:
    leads = voter.tip is not None and voter.tip.leading
    hears, heard_ms = _hears(view, digest), voter.heard_ms or 0
    role, quorum_age_ms = digest.role, digest.quorum_age_ms
    if leader is None and not _is_fresh_report(view, voter):
        quorum_age_ms = -1
    elif leader and not leads and heard_ms < led_since_ms(view, ballot_of(leader)) + LINK_MS:
        hears.pop(leader.voter, None)  # reported before this leader could reach the voter
        role = ""
    if leads:
        role = "leader"
    elif role == "leader":
        role = "follower"
    just_started = digest.has_room and not knows_free_space(digest)
    has_never_voted = digest.promised == NO_BALLOT and digest.role != LEARNER
    has_only_seed = has_never_voted and digest.fixed == digest.snapshot_slot
    return Known(
        voter=voter.voter,
        role=role,
        ballot=ballot_of(voter),
        differs=differs(digest),
        is_crowded=digest.is_crowded,
        promised=digest.promised,
        quorum_age_ms=quorum_age_ms,
        hears=hears,
        greets=digest.greets and digest.uptime_s > GREETED_S,
        has_room=None if just_started else digest.has_room,
        free_bytes=digest.free_bytes,
        behind=voter.lag if voter.lags else 0,
        certificate_left_s=certificate_left_s(digest),
        learns=digest.role == LEARNER,
        knows_eras=bool(digest.voters),
        is_empty=digest.fixed == 0 or has_only_seed,
        waits=_waits(voter, digest),
        others=tuple(_seen_causes(view, voter)),
    )


def _waits(voter: VoterView, digest: VoterDigest) -> Waits:
    """How long the commits, disk syncs and votes of ``voter`` have been pending.

    If the voter reports no pending commit, the heartbeats may still show for how long it has
    committed nothing.
    """
    if digest.waits.commit_ms or voter.stuck_ms is None or voter.heard_ms is None:
        return digest.waits
    return msgspec.structs.replace(digest.waits, commit_ms=voter.heard_ms - voter.stuck_ms)


def _hears(view: Heard, digest: VoterDigest) -> dict[int, int]:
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


def _seen_causes(view: Heard, voter: VoterView) -> Iterator[Cause]:
    """The problems of ``voter`` that only an observer can see: an old disk, frequent restarts."""
    if voter.rolled_ms is not None:
        yield Cause(
            Code.ROLLED_BACK,
            "old disk",
            "runs with an old boot number: its disk was restored from an older copy",
            "It must not vote. Stop it, and put its newest journal back. If that is lost, delete "
            "the copy and replace the voter: docs/operations.md.",
        )
    recent = _boots(view, voter)
    if recent >= BOOTS_OFTEN:
        yield Cause(
            Code.BOOT_LOOP,
            "restarts again and again",
            f"restarted {recent} times within a minute",
            f"Its log says why it exits: `journalctl -u trex-voter@{voter.voter}`.",
        )


def _boots(view: Heard, voter: VoterView) -> int:
    return sum(view.now_ms - each < BOOTS_MS for each in voter.boots_ms)


def led_since_ms(view: Heard, ballot: Ballot) -> int:
    """When the leadership under ``ballot`` began, as far as is known; the start of watching if
    the timeline does not show that leadership.

    A leadership is identified by its ballot, and has several periods in the view's timeline if the
    leader was silent for a while, or the stream had a gap.
    """
    begun = (each.from_ms for each in view.spans if each.role == "leader" and each.ballot == ballot)
    return min(begun, default=view.since_ms)


def _is_fresh_report(view: Heard, voter: VoterView) -> bool:
    """True if the last heartbeat of ``voter`` is recent, and arrived after the heartbeat of the
    voter's leader had become overdue at this machine.

    An earlier heartbeat may date from before the leader died, and so does not show that the leader
    is alive.
    """
    leader = view.voter(ballot_of(voter).voter)
    if leader is None or leader is voter or voter.heard_ms is None:
        return False
    quiet_ms = voter.heard_ms - (view.since_ms if leader.heard_ms is None else leader.heard_ms)
    lately = view.now_ms - voter.heard_ms <= HERE_SILENT_MS
    return lately and quiet_ms > silent_after_ms(leader)


def _lost(view: Heard, voter: VoterView) -> bool:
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
