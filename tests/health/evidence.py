"""The evidence of a healthy cluster, for a test to spoil, and what the doctor says of it."""

from __future__ import annotations

import msgspec

from trex_paxos.admin.cluster_init import cluster_file
from trex_paxos.core.cluster import parse_cluster
from trex_paxos.core.wire.messages import (
    CHAIN_BYTES,
    Ballot,
    PeerView,
    Status,
    StreamTip,
    VoterDigest,
)
from trex_paxos.dashboard.state.view import View, reduce
from trex_paxos.health.evidence.evidence import Evidence, Here, Place, Reception
from trex_paxos.health.evidence.heard import Clock, Opened, Reported, Tipped
from trex_paxos.health.evidence.reply import Reply
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.show import doctor

CLUSTER = parse_cluster(cluster_file("here", ["127.0.0.1"] * 5, tuple(range(20_001, 20_030))))
VOTERS = CLUSTER.voter_ids
BALLOT = Ballot(0, 4, 2)
LEADER = 2
NOW_MS = 1_700_000_000_000
GIB = 1 << 30
HERE = Here(
    version="1.0", looped=True, drops=0, buffer_bytes=8 << 20, buffer_wanted=8 << 20,
    synchronised=True, files_max=65_536,
)  # fmt: skip


def status(voter, **changes):
    leads = voter == LEADER
    peers = tuple(PeerView(each, 20, 900, 900, 1) for each in VOTERS if each != voter)
    told = Status(
        id=1, voter=voter, role="leader" if leads else "follower", leader=LEADER, ballot=BALLOT,
        promised=BALLOT, first_slot=1, last_accepted=900, fixed=900, applied=900,
        chain=bytes(CHAIN_BYTES), boot=1, incarnation=voter, journal_bytes=32 << 20, segments=2,
        snapshot_slot=0, free_bytes=90 * GIB, fsync_p50_us=200, fsync_p99_us=2_000,
        quorum_age_ms=20, counters={}, peers=peers, version="1.0", uptime_s=500, time_ms=NOW_MS,
        knows_problems=True,
    )  # fmt: skip
    return msgspec.structs.replace(told, **changes)


def tip(voter, *, leading=None, ballot=BALLOT, **changes):
    leads = voter == LEADER if leading is None else leading
    digest = VoterDigest(
        role="leader" if leads else "follower", promised=ballot, last_accepted=900, fixed=900,
        applied=900, journal_bytes=32 << 20, free_bytes=90 * GIB, fsync_us=200, version="1.0",
        boot=1, uptime_s=500, time_ms=NOW_MS, proposed=900 if leads else 0, quorum_age_ms=20,
        fsync_p50_us=200, fsync_p99_us=2_000,
        heard_ms=tuple(0 if each == voter else 20 for each in VOTERS),
    )  # fmt: skip
    told = msgspec.structs.replace(digest, **changes)
    return StreamTip(ballot, leads, told.fixed, bytes(CHAIN_BYTES), told)


def view(tips, *, watched_ms=2_500, reports=(), after=None):
    """What was heard of these voters, each to the last; ``after`` is what was seen before."""
    shown = after or reduce(View(), Opened(NOW_MS, "here", VOTERS, 1_000, "live"))
    at_ms = NOW_MS
    while at_ms < NOW_MS + watched_ms:
        at_ms += 80
        for voter, each in tips.items():
            now = msgspec.structs.replace(each.digest, time_ms=at_ms, uptime_s=500 + at_ms // 1000)
            fresh = msgspec.structs.replace(each, digest=now)
            shown = reduce(shown, Tipped(at_ms, voter, fresh))
    for each in reports:
        at_ms += 1
        shown = reduce(shown, Reported(at_ms, each))
    return reduce(shown, Clock(at_ms + 20))


def replies(*, without=(), **changes):
    """What each voter answers over TCP; those ``without`` refuse."""
    return tuple(
        Reply(voter, None, 1, "Connection refused", silence="refused")
        if voter in without
        else Reply(voter, status(voter, **changes), 3)
        for voter in VOTERS
    )


def evidence(cluster=CLUSTER, **changes):
    """All well, but for ``changes``."""
    of_stream = {name: changes.pop(name) for name in changes.keys() & Reception.__struct_fields__}
    found = Evidence(
        source="cluster.toml",
        view=view({voter: tip(voter) for voter in VOTERS}),
        reception=Reception(cluster.stream, 2_500, **of_stream),
        replies=replies(),
        offsets_ms=dict.fromkeys(VOTERS, 1),
        places=(Place("here", "/data", 90 * GIB, 150, 900),),
        here=HERE,
    )
    return msgspec.structs.replace(found, **changes)


def said(found, check):
    """The lines of a check, and the exit code."""
    diagnosis = doctor.examine(found)
    return [each for each in diagnosis.findings if each.check == check], diagnosis.exit_code


def asked(found, config=CLUSTER, now_ms=NOW_MS):
    """The evidence that ``trex status`` has in these answers, at the time ``now_ms``."""
    known = evidence_of(config, found)
    then = msgspec.structs.replace(known.view, now_ms=now_ms, since_ms=now_ms)
    return msgspec.structs.replace(known, view=then)
