"""Health rules that check whether the voters' stream reaches this machine, by multicast or
unicast.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from trex_paxos.core.addresses import with_port
from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence, Reception
from trex_paxos.health.evidence.heard import (
    HERE_SILENT_MS,
    Heard,
    behind_slots,
    has_answered,
    is_hidden_by_gap,
    last_heard_ms,
)
from trex_paxos.health.evidence.heartbeats import in_doubt, is_waking
from trex_paxos.health.evidence.majority import listed
from trex_paxos.health.finding import Finding, unchecked, well
from trex_paxos.health.fmt import age, count, plural

NOT_ALLOWED: Final = "not checked: this certificate may not receive the stream"
ARCHIVE_CAUSES: Final = (
    "Possible causes are an archive process that hangs, packet loss, a busy machine, a wrong host "
    "or archive_port, and a firewall. Read the voter's log. Restarting a voter also restarts its "
    "archive."
)


def arrival(evidence: Evidence) -> Iterator[Finding]:
    """Check whether and how the stream reaches this machine.

    If the stream does not arrive, the replies over TCP show whether the voters or the network are
    at fault.
    """
    reception, here = evidence.reception, evidence.here
    if reception is None or here is None:
        return
    name = "multicast stream"
    if evidence.no_stream:
        yield unchecked(name, "here", NOT_ALLOWED, evidence.no_stream)
        return
    if evidence.health.dormant and not (evidence.awake or evidence.heard):
        yield unchecked(name, "here", "not checked: a dormant voter sends no heartbeats")
        return
    if reception.key_trouble and not evidence.heard:
        yield Finding(
            name, "bad", "here",
            f"this process cannot decrypt the stream: {reception.key_trouble}",
            "Until a leader provides the stream key, listeners with these credentials lag behind, "
            "because they can only download what they have missed.",
            Code.NO_STREAM_KEY, "no stream key",
        )  # fmt: skip
        return
    if reception.has_old_key:
        yield Finding(
            "stream key", "note", "here",
            "the stream key in keys.toml is outdated, and the voters gave the current one",
            "Only a voter needs a new copy of its folder.",
            Code.OLD_STREAM_KEY,
        )  # fmt: skip
    if reception.unicast or reception.stream.mode == "unicast":
        yield from _by_unicast(evidence, reception, name)
    elif here.trouble:
        advice = evidence.known_causes.of_missing_stream()
        yield Finding(name, "bad", "here", here.trouble, advice, Code.NO_STREAM, "no stream")
        return
    else:
        yield from _by_multicast(evidence, reception, name)
    if reception.has_copy:
        yield Finding(
            name, "note", "cluster",
            "a copy of this cluster uses the same multicast group. The processes of this cluster "
            "ignore it",
            "To keep the two apart, give the copy another [stream] group in its cluster file.",
            Code.CLUSTER_COPY,
        )  # fmt: skip
    if here.drops:
        yield Finding(
            name, "warn", "here",
            f"this machine dropped {count(here.drops)} datagrams while the doctor ran, "
            "because a receive buffer was full",
            "A process here reads too slowly, or its buffer is too small. Raise net.core.rmem_max.",
            Code.DATAGRAMS_DROPPED, "drops datagrams",
        )  # fmt: skip


def _by_multicast(evidence: Evidence, reception: Reception, name: str) -> Iterator[Finding]:
    stream = reception.stream
    group = with_port(stream.group, stream.port)
    heard, answered = set(evidence.heard), set(evidence.awake)
    listened = age(reception.listened_ms)
    check = (
        f"Check [stream] interface ({stream.interface}) and ttl ({stream.ttl}) in the cluster file "
        "of both machines, and that the switches between them forward the group (IGMP snooping "
        "needs a querier)."
    )
    if not heard and not answered:
        yield Finding(
            name,
            "bad",
            "here",
            f"nothing was received from {group} in {listened}, and no voter answers",
            "",
            Code.CUT_OFF,
            "disconnected from the voters",
        )
    elif not heard:
        others = reception.unfollowed and f". Unicast failed, too: {reception.unfollowed}"
        yield Finding(
            name, "bad", "here",
            f"nothing was received from {group} in {listened}, although {listed(sorted(answered))} "
            f"{_answer(answered)} over TCP: multicast probably does not reach this machine"
            f"{others}",
            evidence.known_causes.of_missing_stream()
            or "Until this is repaired, listeners here lag behind, because they can only catch up "
            f"over TCP. {check}",
            Code.NO_STREAM, "no stream",
        )  # fmt: skip
    else:
        for voter in sorted(answered - heard):
            yield Finding(
                name, "warn", f"voter {voter}",
                f"it answers over TCP, but none of its heartbeats came from {group} in {listened}",
                evidence.known_causes.of_missing_heartbeats(voter)
                or f"While it leads, listeners here receive nothing. {check}",
                Code.NO_HEARTBEAT, "no heartbeats",
            )  # fmt: skip
    if heard:
        words = f"heartbeats of {listed(sorted(heard))} received from {group}"
        yield well(name, "cluster", words)


def _by_unicast(evidence: Evidence, reception: Reception, name: str) -> Iterator[Finding]:
    """Check how the voters' stream arrives by unicast, which is either configured or used because
    multicast is incomplete. ``name`` is the name of the check in the findings."""
    heard, answered = set(evidence.heard), set(evidence.awake)
    if not heard:
        causes = ARCHIVE_CAUSES if answered else "See the voters' problems first."
        although = f"although {listed(sorted(answered))} {_answer(answered)}" if answered else ""
        yield Finding(
            name, "bad", "here",
            f"the stream could not be received by unicast, {although or 'and no voter answers'}: "
            f"{reception.unfollowed or 'nothing came'}",
            evidence.known_causes.of_missing_stream()
            or "Until this is repaired, listeners here lag behind, because they can only download "
            f"what they have missed. {causes}",
            Code.NO_STREAM, "no stream",
        )  # fmt: skip
        return
    for voter in sorted(answered - heard):
        yield Finding(
            name, "warn", f"voter {voter}",
            f"it answers over TCP, but none of its heartbeats came by {reception.unicast}",
            evidence.known_causes.of_missing_heartbeats(voter)
            or f"While it leads, listeners here lag behind. {ARCHIVE_CAUSES}",
            Code.NO_HEARTBEAT, "no heartbeats",
        )  # fmt: skip
    came = f"heartbeats of {listed(sorted(heard))} received by {reception.unicast}"
    if reception.stream.mode == "unicast":
        yield well(name, "cluster", f'not used, since [stream] mode is "unicast"; {came}')
        return
    yield Finding(
        name, "note", "here",
        f"multicast of {listed(sorted(heard - reception.multicast))} does not reach this machine; "
        f"{came}",
        evidence.known_causes.of_missing_stream()
        or "Listeners here follow by unicast. Each such listener adds load to the voters' "
        'machines. If this network has no multicast, write mode = "unicast" in [stream]. '
        "Otherwise, check interface and ttl there, and that the switches forward the group.",
        Code.NO_MULTICAST,
    )  # fmt: skip


def _answer(voters: Collection[int]) -> str:
    return "answers" if len(voters) == 1 else "answer"


def repair(evidence: Evidence) -> Iterator[Finding]:
    """Check that this machine can multicast its requests for repair."""
    reception, here = evidence.reception, evidence.here
    if reception is None or here is None:
        return
    name = "multicast repair"
    stream = reception.stream
    if evidence.no_stream:
        yield unchecked(name, "here", NOT_ALLOWED)
        return
    if reception.unicast or stream.mode == "unicast":
        yield well(name, "here", "not needed: the stream comes by unicast")
        return
    direct = [each for each in evidence.view.listeners.values() if each.direct]
    if here.trouble:
        advice = evidence.known_causes.of_missing_stream()
        yield Finding(
            name, "bad", "here", "the group cannot be joined", advice, Code.NO_STREAM, "no stream"
        )
        return
    if here.looped is False:
        yield Finding(
            name, "warn", "here",
            f"a test datagram to {stream.group} did not come back",
            f"The interface ({stream.interface}) may be down or unable to multicast, or a firewall "
            "may drop datagrams to the group.",
            Code.CANNOT_MULTICAST, "cannot multicast",
        )  # fmt: skip
        return
    own = "a test datagram came back" if here.looped else "not tested"
    others = f"; {plural(len(direct), 'listener')} heard directly" if direct else ""
    yield well(name, "here", own + others)


def turned_away(evidence: Evidence) -> Iterator[Finding]:
    """Warn of listeners that an archive keeps refusing. No other finding can name them, because
    their reports reach no voter."""
    for voter, status in sorted(evidence.statuses.items()):
        overflow = status.overflow
        if not overflow.turned_away:
            continue
        cure = "Let"
        if overflow.followers >= overflow.places:
            cure = (
                f"The archive's overflow is full with {count(overflow.places)} listeners. Its "
                "capacity is a quarter of the voter's limit on open files, up to 2,048: raise "
                "that limit to 8,192 or more, and restart the voter. Or let"
            )
        yield Finding(
            "archives", "warn", f"voter {voter}",
            f"has an archive that turns away {plural(overflow.turned_away, 'listener')} without a "
            "relay. They only poll, and `trex listeners` does not show them",
            f"{cure} the listeners reach each other on all TCP ports, so that they relay.",
            Code.LISTENERS_TURNED_AWAY, "turns listeners away",
        )  # fmt: skip


def _on_doubt(view: Heard, late: Sequence[int]) -> Finding:
    working = [each.voter for each in view.voters if has_answered(view, each)]
    if missed := [each for each in late if each in working]:
        return Finding(
            "multicast stream", "warn", "here",
            f"this machine's stream lacks {listed(missed)}, which a majority still hears",
            "The voter that feeds this stream may be cut off from the others. If this lasts, "
            "check that the voters reach each other's archive_port. `trex status` asks them "
            "directly.",
            Code.IN_DOUBT,
        )  # fmt: skip
    advice = (
        "The other voters' heartbeats will show within two seconds whether this is a real failure."
    )
    if is_hidden_by_gap(view, HERE_SILENT_MS):
        words = (
            f"the stream is back after a gap, but has carried no heartbeat from {listed(late)} yet"
        )
        return Finding("multicast stream", "note", "here", words, advice, Code.IN_DOUBT)
    words = f"the heartbeats of {listed(late)} have stopped, or this machine's stream has a gap"
    return Finding("multicast stream", "bad", "here", words, advice, Code.IN_DOUBT)


def freshness(evidence: Evidence) -> Iterator[Finding]:
    """Warn if what the tool has heard is old."""
    view = evidence.view
    newest_ms = last_heard_ms(view)
    if view.trouble:
        yield Finding(
            "multicast stream", "bad", "here", view.trouble, "What is shown may be old.", Code.FEED
        )
    silent_ms = view.now_ms - (view.since_ms if newest_ms is None else newest_ms)
    is_explained = evidence.statuses or (evidence.reception and not evidence.heard)  # by `arrival`
    is_explained = is_explained or evidence.health.awaits_add
    if is_waking(view):
        yield Finding(
            "this machine", "note", "here",
            f"this machine was paused for {fmt.age(view.paused_ms)} and is waiting for the "
            "heartbeats of the voters",
            "This takes about a second. If it goes on, this machine is too slow to judge the "
            "voters: check its load.",
            Code.PAUSED,
        )  # fmt: skip
    elif silent_ms > HERE_SILENT_MS and not is_explained:
        yield Finding(
            "multicast stream", "bad", "here",
            f"no voter has been heard from for {fmt.age(silent_ms)}. They may all be down, or "
            "this machine may be disconnected. The data shown is that old",
            "Ask the voters themselves: `trex status`. If they answer, the stream does not reach "
            "this machine, and `trex doctor` says what to check. If they do not, start them. "
            "If the cluster was created again, start trex-dash with its new cluster file.",
            Code.CUT_OFF, "disconnected from the voters",
        )  # fmt: skip
    elif silent_ms <= HERE_SILENT_MS and (late := in_doubt(view)):
        yield _on_doubt(view, late)
    own = view.followed
    if own is not None and newest_ms is not None and silent_ms <= HERE_SILENT_MS:
        lag = own.tip - own.applied
        if lag > behind_slots(view):
            yield Finding(
                "this machine", "warn", "here",
                f"the listener of this dashboard is {fmt.behind(lag)}",
                evidence.known_causes.of_lagging_listener()
                or "The members, rings and SQL results shown here are that far behind. The "
                "information about the voters is current.",
                Code.HERE_BEHIND, "the listener of this dashboard is behind",
            )  # fmt: skip
        elif not own.ready:
            yield Finding(
                "this machine", "note", "here",
                "the listener of this dashboard has not caught up yet",
                "", Code.HERE_STARTING,
            )  # fmt: skip
