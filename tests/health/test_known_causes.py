"""The tools name a cause if they have evidence for it, and otherwise list the possible causes."""

from __future__ import annotations

import ssl

import pytest
from msgspec.structs import replace

from tests.health.evidence import (
    CLUSTER,
    LEADER,
    NOW_MS,
    VOTERS,
    asked,
    evidence,
    replies,
    status,
    tip,
    view,
)
from tests.helpers.command import Ran
from trex_paxos.admin.cluster_init import init_cluster
from trex_paxos.core.request_errors import Unavailable
from trex_paxos.core.wire.messages import NO_BALLOT, Era, Eras, PeerView, Seat
from trex_paxos.health.evidence.reply import Reply
from trex_paxos.health.gather.replies import reply_of
from trex_paxos.health.show import doctor
from trex_paxos.health.show.status_report import status_json, status_words
from trex_paxos.runtime.identity.credentials import tls_trouble

DAY_MS = 86_400_000
ERAS = Eras(Era(0, 1, 0, tuple(Seat(voter, voter, b"old") for voter in VOTERS)))


def by_doctor(found):
    return " ".join(f"{each.words} {each.advice}" for each in doctor.examine(found).findings)


def by_status(found, config=CLUSTER):
    return " ".join(status_words(asked(found, config)))


def peers(voter, unheard):
    """What ``voter`` reports of the others, if it has long heard nothing from ``unheard``."""
    others = (each for each in VOTERS if each != voter)
    return tuple(PeerView(each, 9_000 if each in unheard else 20, 900, 900, 1) for each in others)


def failure(cause):
    error = Unavailable(tls_trouble(cause) or str(cause))
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("others", "own", "is_cause"),
    [((1,), (2,), True), ((1,), (2, 1), True), ((1,), (1, 2), False), ((1, 2), (2, 1), False),
     ((2, 1), (2,), False), ((1,), (), False)],
)  # fmt: skip
def test_a_key_rotation_is_named_only_if_the_keys_do_not_match(others, own, is_cause):
    found = {each: status(each, voter_epochs=others, peers=peers(each, {4})) for each in VOTERS}
    found[4] = status(4, voter_epochs=own, peers=peers(4, VOTERS))
    text = by_status(found)
    assert ("trex keys show" in text, "firewall" in text) == (is_cause, not is_cause)
    assert status_json(asked(found))[3]["problems"] == ["voter_missed"]


def test_missing_heartbeats_are_explained_by_the_stream_key():
    answers = [Reply(v, status(v, stream_epochs=(2,) if v == 4 else (1,)), 3) for v in VOTERS]
    heard = view({voter: tip(voter) for voter in VOTERS if voter != 4})
    text = by_doctor(evidence(view=heard, replies=tuple(answers)))
    assert "stream keys do not match" in text and "IGMP" not in text


@pytest.mark.parametrize(
    ("key", "disk", "is_named"), [(b"new", 4, True), (b"old", 4, False), (b"new", 99, False)]
)
def test_a_new_signing_key_is_named_only_on_a_disk_that_votes(key, disk, is_named):
    found = {voter: status(voter, eras=ERAS) for voter in VOTERS}
    found[4] = status(4, eras=ERAS, incarnation=disk, seat=Seat(4, disk, key))
    assert ("`trex voters remove 4`" in by_status(found)) == is_named


def test_the_only_voter_is_not_told_to_remove_itself_before_there_is_another():
    eras = Eras(Era(0, 1, 0, (Seat(1, 1, b"old"),)))
    alone = replace(CLUSTER, voters=CLUSTER.voters[:1])
    text = by_status({1: status(1, eras=eras, seat=Seat(1, 1, b"new"))}, alone)
    assert text.index("add a second voter") < text.index("`trex voters remove 1`")


@pytest.mark.parametrize("voters", [1, 3])
def test_the_steps_for_a_new_key_suit_the_number_of_voters(tmp_path, voters):
    path, _ = init_cluster(tmp_path / "new", voters, [], None, "new")
    ran = Ran("cert", "issue", "--role", "voter", "voter-1", "--new-key", "--config", str(path))
    assert ("add a second voter" in ran.err) == (voters == 1)
    assert ("trex voters replace" in ran.err) == (voters > 1)


def test_heartbeats_that_are_rejected_for_their_signature_are_explained_by_the_key():
    found = {voter: status(voter, eras=ERAS) for voter in VOTERS}
    found[4] = status(4, eras=ERAS, seat=Seat(4, 4, b"new"))
    answers = tuple(Reply(voter, each, 3) for voter, each in found.items())
    once = view({voter: tip(voter) for voter in VOTERS}, watched_ms=80)
    heard = view({v: tip(v) for v in VOTERS if v != 4}, watched_ms=6_000, after=once)
    findings = doctor.examine(evidence(view=heard, replies=answers)).findings
    about = [each for each in findings if each.subject == "voter 4"]
    assert len(about) > 1 and all("signing key" in each.words + each.advice for each in about)


def with_new_disks(new, silent=()):
    def answer(voter):
        return status(
            voter, role="polling", leader=0, ballot=NO_BALLOT, eras=ERAS, greets=True,
            incarnation=99 if voter in new else voter, peers=peers(voter, {*new, *silent}),
        )  # fmt: skip

    refused = failure(ConnectionRefusedError("Connection refused"))
    return {voter: refused if voter in silent else answer(voter) for voter in VOTERS}


def test_a_majority_on_new_disks_needs_recovery():
    found = with_new_disks({3, 4, 5})
    for text in (by_status(found), by_doctor(asked(found))):
        assert "trex-voter recover" in text and "Waiting will not help" in text
        for wrong in ("is lost", "firewall", "Leave it running", "elects a leader"):
            assert wrong not in text


def test_a_minority_on_new_disks_waits_for_the_stopped_voters():
    found = with_new_disks({4, 5}, silent={3})
    text = by_status(found)
    assert "Leave it running" in text and "salvage" not in text and "firewall" not in text
    assert "Nothing is lost" not in text + by_doctor(asked(found))


def test_voters_of_another_cluster_are_not_called_stopped():
    rejected = ssl.SSLCertVerificationError()
    rejected.verify_code = 20  # unknown issuer
    found = {voter: failure(rejected) for voter in VOTERS}
    answers = tuple(reply_of(CLUSTER.voter(voter), each) for voter, each in found.items())
    for text in (by_status(found), by_doctor(evidence(view=view({}), replies=answers))):
        assert "install the new cluster file and credentials" in text
        for wrong in ("be down", "start the voter", "systemctl", "the clocks", "voters replace"):
            assert wrong not in text


@pytest.mark.parametrize("is_heard", [True, False])
def test_a_voter_that_the_leader_hears_is_not_called_stopped(is_heard):
    found = {voter: status(voter) for voter in VOTERS}
    found[LEADER] = status(LEADER, peers=peers(LEADER, () if is_heard else {4}))
    found[4] = failure(ConnectionRefusedError("Connection refused"))
    voters = tuple(replace(each, listen_host="127.0.0.9") for each in CLUSTER.voters)
    text = by_status(found, replace(CLUSTER, voters=voters))
    assert "sets its listen_host to 127.0.0.9" in text
    assert ("resolves to another address" in text, "systemctl" in text) == (is_heard, not is_heard)


@pytest.mark.parametrize("error", [TimeoutError("timed out"), ConnectionRefusedError("refused")])
def test_a_timeout_is_not_blamed_on_addresses_alone(error):
    found = {voter: status(voter) for voter in VOTERS} | {4: failure(error)}
    answers = tuple(reply_of(CLUSTER.voter(voter), each) for voter, each in found.items())
    for text in (by_status(found), by_doctor(evidence(replies=answers))):
        assert "a firewall" in text
        assert ("packet loss, a busy machine" in text) == isinstance(error, TimeoutError)


@pytest.mark.parametrize(("days", "words"), [(800, "800 d ahead of"), (-30, "30 d behind")])
def test_a_wrong_clock_is_named_when_its_voter_closes_connections(days, words):
    answers = list(replies())
    answers[3] = reply_of(CLUSTER.voter(4), Unavailable("it closed the connection"))
    offsets_ms = dict.fromkeys(VOTERS, 1) | {4: days * DAY_MS}
    text = by_doctor(evidence(replies=tuple(answers), offsets_ms=offsets_ms))
    assert f"Its clock is {words}" in text and "firewall" not in text


@pytest.mark.parametrize(("ahead_days", "left_days"), [(800, 300), (0, -1)])
def test_an_expired_certificate_is_blamed_on_the_clock_only_if_that_differs(ahead_days, left_days):
    found = {voter: status(voter) for voter in VOTERS}
    until_s = (NOW_MS + left_days * DAY_MS) // 1_000
    found[4] = status(4, time_ms=NOW_MS + ahead_days * DAY_MS, certificate_until_s=until_s)
    text = by_status(found)
    assert "trex cert renew" in text and ("wrong clock" in text) == bool(ahead_days)


def test_an_archive_that_does_not_answer_may_hang():
    answers = tuple(replace(each, archive="at a:1: no answer in 1.5 s") for each in replies())
    assert "Possible causes are an archive process that hangs" in by_doctor(
        evidence(replies=answers)
    )
