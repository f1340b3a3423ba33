"""Recognizes problems with keys and clocks that would otherwise look like network faults.

The other rules report symptoms, such as a voter that is cut off, and list the possible causes.
:func:`explained` replaces that list when the evidence points to one cause.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from trex_paxos.dashboard.fmt import age
from trex_paxos.dashboard.health.evidence.evidence import Evidence
from trex_paxos.dashboard.health.evidence.majority import listed
from trex_paxos.dashboard.health.finding import Finding
from trex_paxos.dashboard.health.judge.this_machine import CLOCK_APART_MS
from trex_paxos.dashboard.health.judge.voters import eras_of

_CUT_OFF: Final = (
    "voter_missed", "voter_alone", "one_way", "voter_isolated", "link_cut", "no_leader",
)  # fmt: skip
_UNHEARD: Final = ("no_heartbeat", "no_stream", "no_multicast", "leader_unheard")
_UNANSWERED: Final = ("voter_silent", "voter_unreachable")
_ROTATION: Final = (
    "Voter {} is at a different step of a key rotation than {}, so their {} keys do not match. "
    "Copy every voter's directory from `credentials` to its machine, and check with "
    "`trex keys show`."
)


def how_to_record_key(voter: int, address: str, *, is_alone: bool) -> str:
    """The steps that put a voter's new signing key into the log, once the voter runs with it.
    ``is_alone`` is True for a cluster's only voter, which cannot be removed."""
    first = "add a second voter (see docs/changing-voters.md), " if is_alone else ""
    return (
        f"leave it running with its disk, {first}and run `trex voters remove {voter}` and then "
        f"`trex voters add {address}`. Finally, copy every listener's updated directory from "
        "`credentials` to its machine (see docs/security.md)."
    )


def _with_unrecorded_key(evidence: Evidence) -> list[int]:
    """The voters that sign with another key than the log has for their disk."""
    eras = eras_of(evidence.statuses)
    keys = {(each.id, each.incarnation): each.key for each in eras.now.seats} if eras else {}
    return [
        voter
        for voter, status in evidence.statuses.items()
        if status.seat and keys.get((voter, status.incarnation)) not in (None, b"", status.seat.key)
    ]


def signing_keys(evidence: Evidence) -> Iterator[Finding]:
    """Warn of each voter whose signing key differs from the one in the log."""
    addresses = {each.voter: each.address for each in evidence.replies}
    for voter in _with_unrecorded_key(evidence):
        steps = how_to_record_key(voter, addresses[voter], is_alone=len(addresses) == 1)
        yield Finding(
            "voters", "warn", f"voter {voter}",
            "uses a signing key that is not in the log, so listeners reject its signatures and "
            "still trust the key in the log",
            "If this voter has outdated credentials, copy its current ones and restart it. If it "
            f"was given a new key, {steps}",
            "signing_key", "signing key not in the log",
        )  # fmt: skip


def explained(finding: Finding, evidence: Evidence) -> Finding:
    """``finding``, with advice that names the cause if the evidence shows one."""
    code = finding.code
    named = [each.voter for each in evidence.replies if finding.subject == f"voter {each.voter}"]
    voters = named or list(evidence.statuses)
    advice = ""
    if code == "voter_silent" and named and named[0] in evidence.statuses:
        code = "no_heartbeat"  # it has answered over TCP
    if code in _CUT_OFF:
        advice = _rotation(evidence, voters, "voter")
    elif code in (*_UNHEARD, "archive_silent"):
        if unrecorded := [each for each in _with_unrecorded_key(evidence) if each in voters]:
            advice = f"The signing key of {listed(unrecorded)} is not in the log. Fix that first."
        elif code == "no_heartbeat" and evidence.revoked:  # a revoked voter relays none either
            revoked = listed(sorted(evidence.revoked))
            advice = f"The revoked certificate of {revoked} can cause this. Fix that first."
        elif code in _UNHEARD:
            advice = _rotation(evidence, voters, "stream")
    elif named and code in (*_UNANSWERED, "certificate_ended", "certificate_ends"):
        advice = _clue(evidence, named[0], code) + finding.advice
    return replace(finding, advice=advice) if advice else finding


def _rotation(evidence: Evidence, voters: list[int], ring: str) -> str:
    """Advice if one of ``voters`` and another voter cannot decrypt each other's messages with their
    "voter" or "stream" keys; otherwise ""."""
    held = {
        voter: epochs
        for voter, status in evidence.statuses.items()
        if (epochs := status.voter_epochs if ring == "voter" else status.stream_epochs)
    }
    for voter in filter(held.__contains__, voters):
        own = held[voter]
        if others := [each for each, its in held.items() if its[0] not in own or own[0] not in its]:
            return _ROTATION.format(voter, listed(others), ring)
    return ""


def _clue(evidence: Evidence, voter: int, code: str) -> str:
    """A sentence to put before the advice about a failed connection or an expired certificate, if
    the voter's clock or ``listen_host`` could be the cause; otherwise ""."""
    reply = next(each for each in evidence.replies if each.voter == voter)
    ahead_ms = evidence.offsets_ms.get(voter, 0)
    if not ahead_ms and reply.status and reply.status.time_ms:
        ahead_ms = max(0, reply.status.time_ms - evidence.view.now_ms)  # a late answer looks behind
    is_tls = code not in _UNANSWERED or reply.silence in ("closed", "certificate")
    if is_tls and abs(ahead_ms) > CLOCK_APART_MS:
        return (
            f"Its clock is {age(abs(ahead_ms))} {'ahead of' if ahead_ms > 0 else 'behind'} the one "
            "here, and each machine checks certificates by its own clock. Correct the wrong clock "
            "first. "
        )
    if reply.listen_host and reply.silence in ("refused", "unknown"):
        return f"The cluster file sets its listen_host to {reply.listen_host}. "
    return ""
