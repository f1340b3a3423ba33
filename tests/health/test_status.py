"""``trex status``: its report on a cluster, and that following its advice never stops writes."""

from __future__ import annotations

import msgspec
import pytest

from tests.health.scripted import DAY_S, NOW_S, Cluster
from tests.helpers.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.cli.commands import voters
from trex_paxos.core.request_errors import Unavailable
from trex_paxos.core.wire.messages import Ballot, Era, Eras, Seat, Status
from trex_paxos.health.gather.replies import silence_of
from trex_paxos.health.show import status_report
from trex_paxos.voters import connect

FULL = {"free_bytes": 1 << 20}
POLLS = {"role": "polling", "ballot": Ballot(), "quorum_age_ms": 5_000}


@pytest.mark.parametrize(
    ("cluster", "writes", "may_stop", "words"),
    [
        (Cluster(), True, {1, 2, 3, 4, 5}, "Any one voter may be stopped."),
        (Cluster(1, leader=1), True, set(), "Do not stop any"),
        (Cluster(changes={4: FULL}), True, {1, 2, 3, 4, 5}, "its disk is full (1.0 MiB free)"),
        (Cluster(changes={4: FULL, 5: FULL}), True, {4, 5}, "Only voters 4 or 5 may be stopped."),
        (Cluster(changes={1: FULL, 4: FULL, 5: FULL}), False, set(), "only 2 voters can accept"),
        (Cluster(changes={1: None, 2: None}), True, {1, 2}, "Do not stop any running voter"),
        (Cluster(changes={1: {"fixed": 9}, 2: {"fixed": 9}}), True, {1, 2}, "49,991 slots behind"),
        (Cluster(changes={v: {"fixed": 2**45} for v in (3, 4, 5)}), True, {1, 2}, "behind a recov"),
        (Cluster(3, cuts=((2, 3), (3, 2))), True, {2, 3}, "no contact with the leader"),
        (Cluster(3, cuts=((2, 3),)), True, {2, 3}, "although the leader hears it"),
        (Cluster(3, cuts=((3, 2),)), True, {2, 3}, "not been heard from by the leader for 60 s"),
        (Cluster(3, cuts=((1, 2),)), True, {1, 2}, "hand leadership over (`trex"),
        (Cluster(cuts=tuple((3, each) for each in (1, 2, 4))), False, set(), "only 2 voters can"),
        (Cluster(changes={3: {"quorum_age_ms": 900}}), False, set(), "no majority has answered it"),
    ],
)  # fmt: skip
def test_which_voter_may_be_stopped(cluster, writes, may_stop, words):
    assert (cluster.judged.writes, cluster.judged.may_stop) == (writes, may_stop)
    assert words in cluster.said, cluster.said
    assert cluster.judged.serves is writes
    assert ("Writes succeed." in cluster.said) is writes


def test_a_status_that_has_few_syncs_shows_no_percentile_of_them():
    cluster = Cluster(changes={1: {"fsync_p50_us": 4_335, "fsync_p99_us": 0}})
    rows = status_report.status_rows(cluster.evidence)
    assert rows[0]["fsync p50/p99"] == "4335/- µs"


def test_without_a_leader_it_says_why_and_that_nothing_is_lost():
    few = Cluster(changes={1: None, 2: None, 3: None, 4: POLLS, 5: POLLS})
    assert not few.judged.serves and not few.judged.may_stop
    assert "Writes fail: only 2 voters answer, and 3 of 5 are needed." in few.said
    assert "Nothing that was committed is lost, if the silent voters' disks are intact." in few.said
    one = Cluster(changes={1: None, 2: None, 3: None, 4: None, 5: POLLS})
    assert "Writes fail: only 1 voter answers, and 3 of 5 are needed." in one.said
    all_there = Cluster(changes=dict.fromkeys(range(1, 6), POLLS))
    assert "Writes fail: no voter leads." in all_there.said and not all_there.judged.serves
    nobody = Cluster(changes=dict.fromkeys(range(1, 6)))
    assert nobody.judged.state == "unknown" and not nobody.judged.serves
    assert nobody.said.count("cannot be reached: Connection refused") == 5


def late(cluster: Cluster, *voters: int) -> Cluster:
    """``cluster``, of which ``voters`` did not answer this machine in time."""
    for voter in voters:
        cluster.found[voter] = Unavailable(f"voter {voter} at host:1 did not answer in 1 s")
    return cluster


@pytest.mark.parametrize(
    "cluster",
    [
        late(Cluster(1, leader=1), 1),
        late(Cluster(), 1, 2, 3, 4, 5),
        late(Cluster(3, {1: None}), 2, 3),
        late(Cluster(3, {1: {"quorum_age_ms": 700}}), 2, 3),
    ],
)
def test_voters_that_merely_answer_too_late_do_not_mean_that_writes_fail(cluster):
    judged = cluster.judged
    assert (judged.state, judged.writes, judged.may_stop) == ("unknown", None, set())
    assert "It is unknown whether writes succeed" in cluster.said and "--deadline" in cluster.said
    assert "Writes fail" not in cluster.said and "recovery" not in cluster.said


def test_writes_fail_if_the_voter_that_answers_does_not_hear_the_late_ones_either():
    cluster = late(Cluster(3, {1: POLLS, 2: None, 3: None}), 2, 3)
    assert "Writes fail: only 1 voter answers" in cluster.said
    nobody = Cluster(3, dict.fromkeys((1, 2, 3)))
    just_ended = Cluster(3, {1: POLLS})
    just_ended.found |= {each: nobody.found[each] for each in (2, 3)}
    assert "Writes fail: only 1 voter answers" in just_ended.said


@pytest.mark.parametrize(("voters", "few"), [(3, "none of the"), (5, "fewer than 2")])
def test_a_voter_that_is_cut_off_is_said_to_hear_too_few(voters, few):
    others = range(2, voters + 1)
    changes = dict.fromkeys(range(1, voters + 1), POLLS | {"greets": True})
    alone = Cluster(voters, changes, tuple((1, other) for other in others), leader=0)
    assert f"Voter 1 hears from {few} other voters." in alone.said


def test_a_leader_that_only_the_others_reach_is_named():
    cluster = Cluster(changes={3: None}, leader=3)
    for voter in (1, 2, 4, 5):
        status = cluster.found[voter]
        assert isinstance(status, Status)
        peers = tuple(msgspec.structs.replace(each, heard_ms=30) for each in status.peers)
        cluster.found[voter] = msgspec.structs.replace(status, peers=peers)
    at = cluster.evidence.replies[2].address
    assert f"voters 1, 2, 4 and 5 follow voter 3, which at {at} cannot be reached" in cluster.said
    assert cluster.judged.leader == 3 and not cluster.judged.serves
    assert not cluster.judged.may_stop & {1, 2, 4, 5}, "whom the leader hears is not known"


def test_a_voter_that_just_started_has_no_full_disk():
    cluster = Cluster(changes={4: {"free_bytes": 0, "uptime_s": 0}})
    assert "full" not in cluster.said and "has just started" in cluster.said
    assert "full" in Cluster(changes={4: {"free_bytes": 0}}).said


def test_certificates_that_end_are_named_and_those_that_ended_do_not_count():
    soon = Cluster(changes={4: {"certificate_until_s": NOW_S + 20 * DAY_S}})
    assert "Voter 4 has a certificate that ends in 20 d. Renew it with" in soon.said
    assert soon.judged.state == "healthy" and soon.judged.may_stop == {1, 2, 3, 4, 5}
    ended = {"certificate_until_s": NOW_S - 3 * DAY_S}
    some = Cluster(changes={4: ended, 5: ended})
    assert "ended 3 d ago, so no new client can connect" in some.said
    assert some.judged.writes and some.judged.may_stop == {4, 5}
    leads = Cluster(changes={3: ended})
    assert leads.judged.writes is False and "Writes fail: the certificate of voter 3" in leads.said


def test_the_row_of_a_voter_says_first_what_is_wrong_with_it():
    cluster = Cluster(changes={2: None, 4: FULL}, cuts=((3, 5), (5, 3)))
    rows = status_report.status_rows(cluster.evidence)
    assert [tuple(row)[:2] for row in rows] == [("voter", "problem")] * 5
    problems = [row["problem"] for row in rows]
    assert problems == [None, "silent", None, "disk full", "cut off from the leader"]
    assert len({tuple(row) for row in rows}) == 1, "the same columns for all"
    assert "problem" not in status_report.status_rows(Cluster().evidence)[0]


def test_json_has_the_problems_and_all_keys_there_were():
    cluster = Cluster(changes={2: None, 4: FULL})
    rows = status_report.status_json(cluster.evidence)
    assert [row["problems"] for row in rows] == [[], ["voter_silent"], [], ["disk_full"], []]
    assert {"leads", "may_stop", "role", "peers", "ballot", "free_bytes"} <= rows[0].keys()
    assert rows[1]["role"] == "silent" and "Connection refused" in rows[1]["error"]
    assert all(row["writes"] is True for row in rows)


@pytest.mark.parametrize("columns", [70, 80, 130])
def test_the_status_fits_its_terminal_and_breaks_no_word(columns):
    for changes in ({}, {1: FULL}, {4: None}):
        lines = Cluster(changes=changes).printed(columns).splitlines()
        assert max(len(line.rstrip()) for line in lines) <= columns
        assert sum("follower" in line for line in lines) == 4 - (4 in changes)
        assert any("promised" in line and "committed" in line for line in lines)
        said = " ".join(" ".join(lines).split())
        assert ("A wider terminal also shows: address" in said) == (columns < 130)
        assert "address" in said


@pytest.mark.parametrize("columns", [30, 45, 60, 80])
def test_the_status_names_every_column_and_cuts_no_value(columns):
    cluster = Cluster(changes={1: FULL, 2: {"fixed": 9}, 4: None})
    rows = status_report.status_rows(cluster.evidence)
    printed = cluster.printed(columns)
    assert max(len(line.rstrip()) for line in printed.splitlines()) <= columns
    is_list = printed.startswith("── 1 ──")
    assert is_list == (columns < 60)
    note = " ".join(printed.partition("also shows:")[2].partition(".")[0].split())
    for name in rows[0].keys() - note.split(", "):
        words = " ".join([name, *(str(row[name] or "-") for row in rows)]).split()
        assert set(words) <= set(printed.split()), name


@pytest.mark.parametrize(
    ("changes", "leads", "can_replace"),
    [
        ({4: None, 5: None}, True, True),
        ({4: None, 5: None, 3: POLLS, 2: POLLS, 1: POLLS}, False, True),  # an election
        ({3: None, 4: None, 5: None, 1: POLLS, 2: POLLS}, False, False),
        ({1: None, 2: None, 5: None, 3: {"quorum_age_ms": 5_000}}, True, False),
        ({1: None, 2: FULL, 4: FULL, 5: FULL}, True, False),
    ],
)
def test_replacing_a_voter_is_advised_only_while_a_majority_runs(changes, leads, can_replace):
    cluster = Cluster(changes=changes)
    eras = Eras(Era(0, 1, 0, tuple(Seat(each, each, b"", "", 0, 0, 0) for each in range(1, 6))))
    for voter, status in cluster.found.items():
        if isinstance(status, Status):
            cluster.found[voter] = msgspec.structs.replace(
                status, eras=eras, incarnation=voter, seat=eras.now.seats[voter - 1]
            )
    judged = cluster.judged
    assert (judged.leader != 0) is leads
    shown = " ".join(voters._words(cluster.found, judged))
    for said in (cluster.said, shown, judged.if_lost(5)):
        assert ("`trex voters replace" in said) is can_replace, said
        assert ("Format no disk now" in said) is not can_replace
    for said in (cluster.said, shown):
        assert ("docs/recovery.md" in said) is not can_replace
    assert ("writes fail already" in shown) is (judged.writes is False)
    assert ("no other may fail" in shown) is (judged.writes is not False)


@pytest.mark.anyio
async def test_a_refused_connection_is_known_by_its_cause_and_not_by_words():
    async with FakeCluster(3, patient=True) as fake:
        await fake.stop(2)
        async with connect(fake.config, folder(fake.config)) as client:
            error = (await client.driver.statuses())[2]
    error.args = ("other words",)
    assert silence_of(error) == "refused"
    assert silence_of(Unavailable("refused: its certificate has expired")) == "unknown"
