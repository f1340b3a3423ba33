"""``trex doctor``: its diagnosis of prepared evidence, its probes, and the command."""

from __future__ import annotations

import errno
import json
import socket
import ssl
import threading
import time
from pathlib import Path

import anyio
import msgspec
import pytest

from tests.health.evidence import (
    BALLOT,
    GIB,
    HERE,
    LEADER,
    NOW_MS,
    VOTERS,
    asked,
    evidence,
    replies,
    said,
    status,
    tip,
    view,
)
from tests.helpers.command import trex
from tests.helpers.credentials import folder
from trex_paxos.admin.authority import make_authority
from trex_paxos.admin.cluster_init import cluster_file
from trex_paxos.admin.ports import PortBlock
from trex_paxos.core.cluster import parse_cluster
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.core.request_errors import Unavailable
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Ballot,
    ListenerDigest,
    ListenerReport,
    PeerView,
)
from trex_paxos.dashboard.state import judgement
from trex_paxos.dashboard.state.view import View, reduce
from trex_paxos.health.evidence.evidence import Place
from trex_paxos.health.evidence.heard import Clock, Opened, Reported, Tipped
from trex_paxos.health.evidence.reply import Reply
from trex_paxos.health.gather import probes
from trex_paxos.health.show import doctor, status_report
from trex_paxos.health.show.doctor import ALL_WELL, NO_LEADER, WRONG
from trex_paxos.listeners.source.multicast import RECEIVE_BUFFER_BYTES
from trex_paxos.runtime.net import resolver

ORDER = [
    "cluster file", "voters", "archives", "multicast stream", "multicast repair",
    "receive buffer", "quorum", "leader", "elections", "lag of voters", "replicas", "disk room",
    "disk speed", "snapshots", "listeners", "rings", "versions", "certificates", "clock",
    "this machine", "verdict",
]  # fmt: skip


def test_all_well_is_said_of_every_check_in_order_and_exits_0():
    diagnosis = doctor.examine(evidence())
    assert [each.check for each in diagnosis.findings] == ORDER
    assert {each.level for each in diagnosis.findings} == {"ok"}, diagnosis.findings
    assert diagnosis.exit_code == ALL_WELL
    assert "can lose 2" in diagnosis.findings[-1].words


def test_notes_do_not_spoil_the_exit_code():
    here = msgspec.structs.replace(HERE, synchronised=False, buffer_bytes=1 << 20, files_max=256)
    found = evidence(here=here)
    assert said(found, "clock")[0][0].level == "note"
    (buffer,), code = said(found, "receive buffer")
    assert buffer.level == "note" and "net.core.rmem_max=8388608" in buffer.advice
    assert said(found, "this machine")[0][0].level == "note"
    assert code == ALL_WELL


def test_a_dead_voter_is_named_with_how_to_start_it():
    heard_ms = (20, 20, 20, 9_000, 20)
    tips = {voter: tip(voter, heard_ms=heard_ms) for voter in VOTERS if voter != 4}
    (line,), code = said(evidence(view=view(tips), replies=replies(without={4})), "voters")
    assert (line.level, line.subject, code) == ("warn", "voter 4", WRONG)
    assert "Connection refused" in line.words and "trex-voter run --id 4" in line.advice


def test_without_quorum_the_exit_code_is_4_though_two_voters_answer():
    alone = {"role": "polling", "quorum_age_ms": -1, "heard_ms": (20, 9_000, 20, 9_000, 9_000)}
    tips = {voter: tip(voter, leading=False, ballot=NO_BALLOT, **alone) for voter in (1, 3)}
    answers = tuple(
        Reply(
            v,
            status(v, role="polling", leader=0) if v in (1, 3) else None,
            2,
            "refused",
            silence="refused",
        )
        for v in VOTERS
    )
    found = evidence(view=view(tips, watched_ms=6_000), replies=answers)
    (quorum,), code = said(found, "quorum")
    assert "docs/recovery.md" in quorum.advice
    assert "Format no disk now" in said(found, "voters")[0][0].advice
    assert quorum.level == "bad" and "only 2 voters answer, and 3 of 5 are needed" in quorum.words
    (leader,), _ = said(found, "leader")
    assert leader.level == "bad" and code == NO_LEADER
    assert doctor.examine(found).findings[-1].level == "bad"


def test_nobody_there_at_all_is_said_and_exits_4():
    found = evidence(view=view({}), replies=replies(without=set(VOTERS)), offsets_ms={})
    diagnosis = doctor.examine(found)
    assert {each.check for each in diagnosis.findings} == set(ORDER)
    assert diagnosis.exit_code == NO_LEADER
    lines, _ = said(found, "voters")
    assert (
        lines[0].level == "bad" and "no voter answers, and none sends heartbeats" in lines[0].words
    )
    assert len(lines) == 6


def test_voters_that_answer_too_late_leave_it_unknown_whether_writes_succeed():
    late = tuple(Reply(voter, None, 3_200, "did not answer in 3.2 s") for voter in VOTERS)
    diagnosis = doctor.examine(evidence(view=view({}), replies=late, offsets_ms={}))
    text = " ".join(f"{each.words} {each.advice}" for each in diagnosis.findings)
    assert "unknown whether writes succeed" in text and "unknown who leads" in text
    assert "writes fail" not in text and "recovery" not in text
    assert diagnosis.exit_code == NO_LEADER


def test_multicast_is_blamed_where_tcp_answers_and_the_stream_is_silent():
    found = evidence(view=view({}))
    (line,), code = said(found, "multicast stream")
    assert line.level == "bad" and "multicast probably does not reach" in line.words
    assert "ttl" in line.advice and "IGMP" in line.advice
    assert code == WRONG, "a leader is known over TCP"
    verdict = doctor.examine(found).findings[-1]
    assert "Voter 2 leads, " in verdict.words


def test_one_voter_whose_multicast_does_not_come_is_named():
    tips = {voter: tip(voter) for voter in VOTERS if voter != 5}
    (line,), code = said(evidence(view=view(tips)), "multicast stream")
    assert (line.level, line.subject, code) == ("warn", "voter 5", WRONG)


def test_voters_are_not_blamed_where_only_their_client_port_is_shut():
    (line,), code = said(evidence(replies=replies(without={3})), "voters")
    assert line.subject == "voter 3" and "it sends heartbeats" in line.words
    assert "firewall" in line.advice and code == WRONG


def test_a_group_that_cannot_be_joined_is_said_in_the_words_of_the_error():
    here = msgspec.structs.replace(HERE, trouble="cannot join multicast group")
    found = evidence(here=here, view=view({}))
    (line,), _ = said(found, "multicast stream")
    assert line.level == "bad" and line.words == "cannot join multicast group"


def test_a_machine_that_does_not_hear_itself_is_told_from_a_dead_cluster():
    (line,), code = said(
        evidence(here=msgspec.structs.replace(HERE, looped=False)), "multicast repair"
    )
    assert line.level == "warn" and "did not come back" in line.words and code == WRONG


def test_a_copy_of_the_cluster_on_the_same_group_is_named():
    another_file = evidence(replies=replies(counters={"repair.dropped.copy": 7}))
    assert said(another_file, "multicast stream")[0][0].level == "ok", "any listener may have one"
    (line,), code = said(evidence(has_copy=True), "multicast stream")
    assert (line.level, code) == ("note", ALL_WELL) and "a copy of this cluster" in line.words


def test_dropped_datagrams_of_this_machine_are_counted():
    (line,), _ = said(evidence(here=msgspec.structs.replace(HERE, drops=1234)), "multicast stream")
    assert line.level == "warn" and "1,234 datagrams" in line.words


@pytest.mark.parametrize(
    ("changes", "check", "words"),
    [
        ({"fixed": 900 + 50_000}, "lag of voters", "behind"),
        ({"free_bytes": 1 << 20}, "disk room", "less than free_bytes_min"),
        ({"free_bytes": 128 << 20}, "disk room", "below 64.0 MiB a voter stops accepting"),
        ({"fsync_p99_us": 80_000}, "disk speed", "80 ms"),
        ({"journal_bytes": 80 * GIB}, "snapshots", "has a journal of 80.0 GiB"),
        ({"applied": 10**7, "fixed": 10**7}, "snapshots", "10,000,000 slots old"),
    ],
)
def test_what_a_voter_tells_of_itself_is_judged(changes, check, words):
    answers = tuple(
        Reply(voter, status(voter, **(changes if voter == 3 else {})), 3) for voter in VOTERS
    )
    tips = {voter: tip(voter, **(changes if voter == 3 else {})) for voter in VOTERS}
    lines, code = said(evidence(replies=answers, view=view(tips)), check)
    assert any(words in each.words for each in lines), lines
    assert lines[0].level in ("warn", "bad") and code == WRONG


def test_archives_that_do_not_answer_are_named():
    answers = (*replies()[:4], msgspec.structs.replace(replies()[4], archive="no answer in 1.5 s"))
    (line,), code = said(evidence(replies=answers), "archives")
    assert (line.level, line.subject, code) == ("warn", "voter 5", WRONG)
    assert "no answer in 1.5 s" in line.words


def test_the_clock_that_differs_is_named_and_not_the_others():
    (line,), code = said(evidence(offsets_ms={1: 0, 2: 3, 3: -1, 4: 90_000, 5: 2}), "clock")
    assert (line.level, line.subject, code) == ("note", "voter 4", ALL_WELL)
    assert "89 s ahead" in line.words
    (line,), _ = said(evidence(offsets_ms=dict.fromkeys(VOTERS, 5_000)), "clock")
    assert line.subject == "here" and "5.0 s behind" in line.words


def test_what_the_dashboard_finds_is_on_the_list_too():
    heard_ms = tuple({2: 0, 4: 5_000}.get(each, 20) for each in VOTERS)
    tips = {voter: tip(voter) for voter in VOTERS}
    tips[LEADER] = tip(LEADER, heard_ms=heard_ms)
    found = evidence(view=view(tips))
    codes = {each.code for each in judgement.findings(found.view)}
    assert codes, "the leader does not hear voter 4"
    lines, code = said(found, "voters")
    assert [(each.level, each.subject) for each in lines] == [("warn", "voter 4")] and code == WRONG


def test_a_listener_that_was_started_again_is_not_silent_as_what_it_was_before():
    def report(instance):
        return ListenerReport("cache-1", instance, 900, 900, 900, 0, True, 0, 0, 0, 0, 50, "1.0")

    tips = {voter: tip(voter) for voter in VOTERS}
    shown = reduce(View(), Opened(NOW_MS - 30_000, "here", VOTERS, 1_000, "live"))
    shown = reduce(shown, Reported(NOW_MS - 30_000, report(1)))
    for at_ms in range(NOW_MS - 30_000, NOW_MS, 1_000):
        shown = reduce(shown, Clock(at_ms))
    shown = view(tips, after=shown)
    (line,), code = said(evidence(view=shown), "listeners")
    assert (line.level, line.subject, code) == ("warn", "listener cache-1", WRONG)
    shown = reduce(shown, Reported(shown.now_ms, report(2)))
    (line,), code = said(evidence(view=shown), "listeners")
    assert (line.level, code) == ("ok", ALL_WELL)


def test_a_listener_that_serves_plain_text_is_a_warning():
    report = ListenerReport("cache-1", 1, 70, 70, 70, 0, True, 0, 0, 0, 0, 50, "1.0", is_plain=True)
    shown = view({voter: tip(voter) for voter in VOTERS}, reports=[report])
    (line, *_), code = said(evidence(view=shown), "listeners")
    assert (line.level, code) == ("warn", WRONG)
    assert "cache-1" in line.words and "--etcd-insecure" in line.advice


@pytest.mark.parametrize(
    ("lacks_keys", "words"), [(True, "its keys.toml lacks"), (False, "it can follow no voter")]
)
def test_a_listener_that_can_follow_no_voter_is_not_healthy_though_it_knows_no_lag(
    lacks_keys, words
):
    report = ListenerReport("cache-1", 1, 70, 70, 70, 0, True, 0, 0, 0, 0, 50, "1.0")
    report = msgspec.structs.replace(report, lost=True, lacks_keys=lacks_keys)
    shown = view({voter: tip(voter) for voter in VOTERS}, reports=[report])
    (line,), code = said(evidence(view=shown), "listeners")
    assert (line.level, line.subject, code) == ("warn", "listener cache-1", WRONG)
    assert "stuck at slot 70" in line.words and words in line.words and "credentials" in line.advice


@pytest.mark.parametrize(
    ("state", "uptime_s", "check", "level", "words"),
    [
        (EtcdState.SERVES, 50, "etcd", "ok", "served by 1 listener"),
        (EtcdState.ONLY_READS, 50, "etcd", "note", "trex cert issue"),
        (EtcdState.LOW_LEVEL, 1, "listeners", "warn", "trex upgrade raise"),
        (EtcdState.BAD_CREDENTIALS, 1, "listeners", "warn", "cannot write"),
        (EtcdState.SILENT, 50, "listeners", "warn", "etcd endpoint that is down"),
        (EtcdState.STARTS, 5, "listeners", "ok", "1 listener"),
        (99, 50, "listeners", "ok", "1 listener"),
    ],
)
def test_the_state_of_an_etcd_endpoint_is_shown(state, uptime_s, check, level, words):
    report = ListenerReport("a", 1, 900, 900, 900, 0, True, 0, 0, 0, 0, uptime_s, "1.0", etcd=state)
    shown = view({voter: tip(voter) for voter in VOTERS}, reports=[report])
    (line,), code = said(evidence(view=shown), check)
    assert (line.level, code) == (level, WRONG if level == "warn" else ALL_WELL)
    assert words in line.words + line.advice


@pytest.mark.parametrize(("days", "level"), [(31, "ok"), (29, "warn"), (-1, "bad")])
def test_the_certificate_of_a_listeners_port_is_judged(days, level):
    report = ListenerReport("web", 1, 900, 900, 900, 0, True, 0, 0, 0, 0, 50, "1.0")
    report = msgspec.structs.replace(report, port_certificate_until_s=NOW_MS // 1000 + days * 86400)
    shown = view({voter: tip(voter) for voter in VOTERS}, reports=[report])
    (line,), _ = said(evidence(view=shown), "certificates")
    assert (line.level, "etcd port" in line.words) == (level, level != "ok")


def test_a_listener_is_not_blamed_for_voters_that_have_only_just_started():
    report = ListenerReport("cache-1", 1, 70, 70, 70, 0, True, 0, 0, 0, 0, 50, "1.0", lost=True)
    shown = reduce(view({}), Reported(NOW_MS + 2_600, report))
    for voter in VOTERS:
        shown = reduce(shown, Tipped(NOW_MS + 2_700, voter, tip(voter, uptime_s=1)))
    assert said(evidence(view=shown), "listeners")[0][0].level == "ok"


def test_a_listener_that_repairs_much_is_named_and_one_that_did_long_ago_is_not():
    def report(uptime_s, repairs):
        return ListenerReport(
            "cache-1", 1, 900, 900, 900, 0, True, 0, repairs, 0, 0, uptime_s, "1.0"
        )

    tips = {voter: tip(voter) for voter in VOTERS}
    shown = view(tips, reports=[report(2, 9), report(9, 14)])
    assert said(evidence(view=shown), "listeners")[0][0].level == "ok", "14 are no 90 a minute"
    shown = view(tips, reports=[report(2, 9), report(11, 40)])
    (line,), code = said(evidence(view=shown), "listeners")
    assert (line.level, line.subject, code) == ("note", "listener cache-1", ALL_WELL)
    assert "40 repair requests a minute" in line.words
    shown = reduce(shown, Reported(shown.now_ms + 1, report(3_000, 40)))
    (line,), _ = said(evidence(view=shown), "listeners")
    assert line.level == "ok"


def test_more_listeners_than_were_heard_are_counted_by_a_voter():
    digest = ListenerDigest(known=400, behind=2, silent=1, lag_max=5_000)
    tips = {voter: tip(voter, listeners=digest) for voter in VOTERS}
    (line,), code = said(evidence(view=view(tips)), "listeners")
    assert (line.level, code) == ("warn", WRONG)
    assert "400 listeners known, 2 behind, 1 silent" in line.words


def test_a_feature_level_that_all_voters_know_is_a_note():
    (line,), code = said(evidence(replies=replies(level_known=2)), "versions")
    assert (line.level, line.words, code) == ("note", "1.0 everywhere", ALL_WELL)
    assert line.advice == "All voters know feature level 2. To use it, see `trex upgrade`."
    for some in (replies(level_known=2, level=2), replies(level_known=2, without=(3,))):
        assert said(evidence(replies=some), "versions")[0][0].level == "ok"


def test_versions_that_differ_are_a_note_with_who_has_which():
    report = ListenerReport("cache-1", 7, 900, 900, 900, 0, True, 0, 0, 0, 0, 50, "1.9")
    tips = {voter: tip(voter) for voter in VOTERS}
    (line,), code = said(evidence(view=view(tips, reports=[report])), "versions")
    assert line.level == "note" and "1.9: listener cache-1" in line.words and code == ALL_WELL


def test_versions_are_listed_from_the_oldest_on():
    reports = [
        ListenerReport(name, 7, 900, 900, 900, 0, True, 0, 0, 0, 0, 50, version)
        for name, version in (("new", "1.10.0"), ("old", "1.9.0"))
    ]
    tips = {voter: tip(voter) for voter in VOTERS}
    (line,), _ = said(evidence(view=view(tips, reports=reports)), "versions")
    assert line.words.index("listener old") < line.words.index("listener new")


def test_a_disk_that_hangs_here_is_a_warning():
    place = Place("here", "/data", trouble="the disk did not answer in 2 s")
    (line,), code = said(evidence(places=(place,)), "disk speed")
    assert line.level == "warn" and "did not answer" in line.words and code == WRONG


def test_a_disk_here_that_is_read_only_is_a_warning_and_the_cluster_is_still_healthy(
    monkeypatch, tmp_path
):
    def refused(_directory):
        raise OSError(errno.EROFS, "Read-only file system")

    monkeypatch.setattr(probes, "_sync_times_us", refused)
    place = probes._place("here", tmp_path)
    (line,), code = said(evidence(places=(place,)), "disk speed")
    assert line.level == "warn" and "Read-only" in line.words and code == WRONG
    assert "mounted" in line.advice
    (verdict,), _ = said(evidence(places=(place,)), "verdict")
    assert verdict.words.startswith("warning: this machine: disk unusable. Voter 2 leads, ")
    of_voter = msgspec.structs.replace(place, subject="voter 3")
    (verdict,), _ = said(evidence(places=(of_voter,)), "verdict")
    assert "this machine" not in verdict.words.lower()


def test_the_list_fits_the_columns_and_hides_no_control_character():
    long = Place("here", "/data/\x1b[31mred", trouble="word " * 60)
    diagnosis = doctor.examine(evidence(places=(long,), replies=replies(without={1, 2})))
    shown = [line.plain for line in doctor.lines(diagnosis, 80)]
    assert max(map(len, shown)) <= 80
    assert not any("\x1b" in line for line in shown)
    assert [line[0] for line in shown if not line.startswith(" ")].count("✓") > 5


def test_a_file_that_cannot_be_read_is_a_diagnosis_too():
    diagnosis = doctor.no_cluster("cannot read the cluster file x")
    assert diagnosis.exit_code == WRONG and diagnosis.findings[0].words.startswith("cannot read")


async def test_work_that_hangs_is_not_waited_for(monkeypatch):
    monkeypatch.setattr(probes, "PROBE_S", 0.05)
    never = anyio.Event()

    def hang():
        anyio.from_thread.run(never.wait, token=token)

    token = anyio.lowlevel.current_token()
    assert await probes._apart(hang, "otherwise") == "otherwise"
    never.set()


async def test_a_name_service_that_hangs_is_not_waited_for(monkeypatch, nobody):
    never = threading.Event()
    monkeypatch.setattr(probes, "PROBE_S", 0.2)
    monkeypatch.setattr(resolver, "FIRST_S", 0.2)
    monkeypatch.setattr(probes, "STATUS_S", 0.2)
    late = socket.getaddrinfo("127.0.0.1", None)
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_args, **_more: never.wait() and late)
    text = nobody.read_text().replace('host = "127.0.0.1"', 'host = "voter.example"')
    cluster = parse_cluster(text)
    assert {each.host for each in cluster.voters} == {"voter.example"}
    with anyio.fail_after(3):
        found = await probes.gather(cluster, folder(cluster), "x", nobody.parent, None, 0.3)
    never.set()
    (line, *_), code = said(found, "voters")
    assert code == NO_LEADER and len(said(found, "voters")[0]) == 4 and line.level == "bad"
    assert all(
        "voter.example cannot be resolved on this machine" in each.why for each in found.replies
    )


def test_the_receive_buffer_is_the_one_of_a_listener_that_is_not_root():
    most = int(Path("/proc/sys/net/core/rmem_max").read_text())
    assert probes._buffer_bytes() == min(most, RECEIVE_BUFFER_BYTES)


def test_a_voter_that_others_cannot_reach_is_named_on_its_machine():
    here = msgspec.structs.replace(HERE, unreachable={3: "Voter 3 cannot be reached: change it"})
    (line,), code = said(evidence(here=here), "voters")
    assert (line.level, line.subject, code) == ("warn", "voter 3", WRONG)


def test_a_voter_that_runs_did_not_just_die_and_one_that_stopped_did():
    (line,), _ = said(evidence(replies=replies(without={3})), "voters")
    assert "it sends heartbeats" in line.words and "stopped" not in line.words
    early = view({3: tip(3)}, watched_ms=160)
    others = {voter: tip(voter) for voter in VOTERS if voter != 3}
    shown = view(others, watched_ms=6_000, after=early)
    lines, _ = said(evidence(view=shown, replies=replies(without={3})), "voters")
    assert any("stopped a moment ago" in each.words for each in lines), lines


async def test_voters_have_not_stopped_because_another_probe_outlasts_the_listening(nobody):
    cluster = parse_cluster(nobody.read_text())
    held = probes.Credentials(folder(cluster), cluster.cluster_id_bytes)
    probe = probes._StreamProbe(cluster, held, "unicast")
    began_ms = probe.view().now_ms
    await probe.listen(0.05)
    assert probe.view().now_ms >= began_ms + 40, "a voter that stops meanwhile falls silent"
    for voter in cluster.voter_ids:
        probe._take(voter, tip(voter))
    probe._since_s -= 5  # the time that a slow voter or disk takes
    assert evidence(view=probe.view()).heard_now == cluster.voter_ids


def test_a_voter_that_just_started_has_not_looked_at_its_disk_yet():
    new = {"free_bytes": 0, "uptime_s": 0}
    answers = tuple(Reply(v, status(v, **(new if v == 3 else {})), 3) for v in VOTERS)
    (line,), _ = said(evidence(replies=answers, view=view({})), "disk room")
    assert line.level == "ok" and "0 B" not in line.words


def unavailable(reply: Reply) -> Unavailable:
    """The driver's error for a voter that did not answer."""
    expired = ssl.SSLCertVerificationError()
    expired.verify_code = 10
    error = Unavailable(f"voter {reply.voter} cannot be reached: {reply.why}")
    error.__cause__ = {"expired": expired, "refused": ConnectionRefusedError()}.get(reply.silence)
    return error


def three_tools(shown, answers):
    """What the status, the doctor and the dashboard say of the same facts."""
    found = {each.voter: each.status or unavailable(each) for each in answers}
    diagnosis = doctor.examine(evidence(view=shown, replies=answers))
    status_says = " ".join(status_report.status_words(asked(found)))
    doctor_says = " ".join(f"{each.words}. {each.advice}" for each in diagnosis.findings)
    dash_says = f"{judgement.verdict(shown).words}. {judgement.health_of(shown).advice}"
    return status_says, doctor_says, dash_says


def test_all_tools_name_a_link_that_is_cut_also_directly_after_a_handover():
    """Voters 4 and 5 are down. 1 and 3 cannot reach each other, so all writes need voter 2."""

    def heard(voter):
        cut = {1: 3, 3: 1}.get(voter)
        return tuple(60_000 if each in (4, 5, cut) else 20 * (each != voter) for each in VOTERS)

    shown = view(
        {voter: tip(voter, leading=voter == 1, ballot=Ballot(0, 3, 1)) for voter in VOTERS}
    )
    for second in range(8):
        at_ms = shown.now_ms + 1_000
        leader, ballot = (LEADER, BALLOT) if second == 7 else (1, Ballot(0, 3, 1))
        for voter in (1, 2, 3):
            now = tip(
                voter, leading=voter == leader, ballot=ballot, heard_ms=heard(voter), greets=True,
                uptime_s=NOW_MS + second, time_ms=at_ms,
            )  # fmt: skip
            shown = reduce(shown, Tipped(at_ms, voter, now))
        shown = reduce(shown, Clock(at_ms))
    answers = tuple(
        Reply(each.voter, None, 1, "Connection refused", silence="refused")
        if each.voter in (4, 5)
        else msgspec.structs.replace(
            each,
            status=status(
                each.voter,
                greets=True,
                peers=tuple(
                    PeerView(other, ms, 900, 900, 1)
                    for other, ms in zip(VOTERS, heard(each.voter), strict=True)
                    if other != each.voter
                ),
            ),
        )
        for each in replies()
    )
    for says in three_tools(shown, answers):
        assert "oters 1 and 3 cannot reach each other" in says, says
        assert "Do not stop any" in says, says


@pytest.mark.parametrize("ended", [{4}, {LEADER}, set(VOTERS)])
def test_all_tools_say_the_same_of_certificates_that_ended(ended):
    until_s = {each: NOW_MS // 1000 + 86_400 * (-2 if each in ended else 300) for each in VOTERS}
    tips = {each: tip(each, greets=True, certificate_until_s=until_s[each]) for each in VOTERS}
    answers = tuple(
        Reply(each, None, 1, "its certificate has expired", silence="expired")
        if each in ended
        else Reply(each, status(each, certificate_until_s=until_s[each], greets=True), 3)
        for each in VOTERS
    )
    for says in three_tools(view(tips), answers):
        assert "ertificate" in says and "valid for" not in says, says
        assert "firewall" not in says and "its process runs" not in says, says
        if ended == {4}:
            assert "Any one voter but the leader may be stopped" in says, says
        else:
            assert "Do not stop any" in says and "no new client can connect" in says, says


def test_the_list_never_contradicts_itself_about_what_can_be_lost():
    full = {"free_bytes": 1 << 20, "has_room": False}
    tips = {voter: tip(voter, **(full if voter > 3 else {})) for voter in VOTERS}
    (quorum,), code = said(evidence(view=view(tips)), "quorum")
    assert quorum.level == "warn" and "can lose no more" in quorum.words and code == WRONG
    verdict = doctor.examine(evidence(view=view(tips))).findings[-1]
    assert "can lose no more voters. Voters 4 and 5: disk full" in verdict.words
    assert "Only voters 4 or 5 may be stopped" in verdict.advice


async def test_the_disk_probe_leaves_nothing_behind(tmp_path):
    place = await anyio.to_thread.run_sync(probes._place, "here", tmp_path)
    assert place.trouble == "" and 0 < place.sync_p50_us <= place.sync_p99_us
    assert place.free_bytes > 0 and list(tmp_path.iterdir()) == []
    gone = probes._place("here", tmp_path / "gone")
    assert gone.free_bytes is None and "No such file" in gone.trouble


# --- the command ----------------------------------------------------------------------------------


def run_doctor(*arguments, **environment):
    """The real command; its process and how long it took, in seconds."""
    began_s = time.monotonic()
    ran = trex("doctor", *arguments, env=environment, timeout=60)
    return ran, time.monotonic() - began_s


@pytest.fixture
def nobody(tmp_path):
    """The cluster file of a cluster of which nothing runs."""
    block = PortBlock()
    path = tmp_path / "cluster.toml"
    path.write_text(cluster_file("nobody", ["127.0.0.1"] * 3, block.ports))
    make_authority(tmp_path, parse_cluster(path.read_text()))
    yield path
    block.close()


def test_the_command_says_that_nobody_is_there_within_its_time(nobody):
    ran, took_s = run_doctor("--config", nobody, "--seconds", "1.2", "--json")
    assert ran.returncode == NO_LEADER, ran
    rows = json.loads(ran.stdout)
    assert [*dict.fromkeys(row["check"] for row in rows)] == ORDER
    assert all(row.keys() == {"check", "level", "subject", "words", "advice"} for row in rows)
    assert rows[-1]["level"] == "bad" and ran.stderr == ""
    _, start_s = run_doctor("--config", nobody.with_name("missing.toml"))
    assert took_s < 1.2 + 3 + 4 * start_s, "three seconds more than it listens, and its start"


def test_the_command_prints_a_list_for_people(nobody, tmp_path):
    ran, _ = run_doctor(
        "--seconds", "1.2", "--dir", tmp_path, TREX_CONFIG=str(nobody), COLUMNS="80"
    )
    lines = ran.stdout.splitlines()
    assert ran.returncode == NO_LEADER and max(map(len, lines)) <= 80, ran.stdout
    assert lines[0].startswith("✓ cluster file") and any("verdict" in line for line in lines)


@pytest.mark.parametrize(
    ("text", "words"),
    [(None, "cannot read the cluster file"), ("voters = 3", "cluster.toml"), ("\x00", "cluster")],
)
def test_a_bad_cluster_file_is_told_in_words_and_as_json(tmp_path, text, words):
    path = tmp_path / "cluster.toml"
    if text is not None:
        path.write_text(text)
    ran, _ = run_doctor("--config", path, "--json")
    first, verdict = json.loads(ran.stdout)
    assert ran.returncode == WRONG and words in first["words"] and verdict["level"] == "bad"
    assert "Traceback" not in ran.stderr


@pytest.mark.parametrize("seconds", ["0", "-1", "nan", "soon"])
def test_bad_usage_exits_2(seconds):
    ran, _ = run_doctor("--seconds", seconds)
    assert ran.returncode == 2 and "Traceback" not in ran.stderr


@pytest.mark.parametrize(
    ("version", "is_old"), [("0.9.0", True), ("0.13.0", True), ("0.14.0", False)]
)
@pytest.mark.parametrize("name", ["voter 1", "listener cache"])
def test_a_process_older_than_the_previous_release_is_named(name, version, is_old):
    of_voter, of_listener = (version, "1.0") if name == "voter 1" else ("1.0", version)
    tips = {voter: tip(voter) for voter in VOTERS} | {1: tip(1, version=of_voter)}
    report = ListenerReport("cache", 7, 900, 900, 900, 0, True, 0, 0, 0, 0, 50, of_listener)
    lines, code = said(evidence(view=view(tips, reports=[report])), "versions")
    named = [each.words.rpartition(": ")[2] for each in lines if each.level == "warn"]
    assert (named, code) == (([f"{name} ({version})"], WRONG) if is_old else ([], ALL_WELL))
