"""`trex members drain`: when it waits, a ring's last member that is up, and failing open."""

from types import SimpleNamespace

import pytest

from tests.helpers.command import Ran
from tests.helpers.waiting import SOON_S
from trex_paxos.cli.commands import members
from trex_paxos.client import Client
from trex_paxos.core.metadata.members.marks import Marks, marks_of, with_marks
from trex_paxos.voters import do

CAREFUL = "--fail-on-warning"
both_ways = pytest.mark.parametrize("flags", [(), (CAREFUL,)], ids=["plain", "careful"])


@pytest.fixture(autouse=True)
def client(trex_cluster):
    client = trex_cluster.client(deadline_s=SOON_S)
    assert Ran("ring", "create", "web", "--prefix", "web/").code == 0
    for member in ("a", "web/1", "web/2", "web/3"):
        client.join(member)
    return client


@pytest.fixture(autouse=True)
def waits(monkeypatch):
    waits = []
    monkeypatch.setattr(members, "time", SimpleNamespace(sleep=waits.append))
    return waits


def drain(*words):
    return Ran("members", "drain", *words)


def drained(client):
    return [each.id for each in client.members() if each.state == "draining"]


@both_ways
def test_it_waits_once_and_only_for_a_member_that_was_serving(client, waits, flags):
    ran = drain("web/1", "web/2", "web/1", "--json", *flags)
    assert [row["member"] for row in ran.rows] == drained(client) == ["web/1", "web/2"]
    assert (waits, ran.err) == ([3], "")
    client.update("a", state="down")
    for words in (["web/1"], ["a"], ["web/1", "web/3", "--undo", "--linger=9s"]):
        ran = drain(*words, *flags)
        assert (ran.code, ran.err, waits) == (0, "", [3])
    assert drain("web/1", "--linger=soon", *flags).code == 2
    assert drain("typo", *flags).code == 1
    assert drain("web/1", "web/2", "--linger=1m", *flags).code == 0
    assert waits == [3, 60]


@both_ways
def test_a_failing_member_serves_while_routing_fails_open(client, waits, flags):
    failing = with_marks({}, Marks(grace_ms=600_000, down="failing"))
    for member in "bc":
        client.join(member, state="down", attributes=failing, lease=client.grant(600_000).slot)
    assert (drain("b", *flags).code, waits) == (0, [3])
    assert (drain("c", *flags).code, waits) == (0, [3])
    assert marks_of(client.member("b")).set_state == "draining"


def test_the_last_member_of_any_ring_fails_the_drain(client, waits):
    for ids, ring in [("web/1 a", "the default ring"), ("web/1 web/2 web/3", "the ring web")]:
        ran = drain(*ids.split(), CAREFUL)
        assert ran.code == 1 and f"up in {ring}. Nothing was changed" in ran.err
    assert drained(client) == waits == []
    for _ in ("first", "repeated"):
        ran = drain("web/1", "a", "--json")
        assert ran.code == 1 and "left to serve the default ring, so a proxy may keep" in ran.err
        assert drained(client) == ["a", "web/1"] and '"web/1"' in ran.out
    client.join("b")
    assert drain("a").code == 0


def test_a_failing_member_that_serves_counts_as_the_last_one(client):
    failing(client, "b")
    ran = drain("a")
    assert ran.code == 0 and "last member that was up" in ran.err
    ran = drain("b")
    assert ran.code == 1 and "a proxy may keep" in ran.err


def failing(client, *ids):
    marks = with_marks({}, Marks(grace_ms=600_000, down="failing"))
    for member in ids:
        client.join(member, state="down", attributes=marks)


def test_a_ring_that_begins_to_fail_open_gives_a_warning_or_a_refusal(client):
    failing(client, "web/8", "web/9")
    assert (drain("web/1", CAREFUL).err, drained(client)) == ("", ["web/1"])
    ran = drain("web/2", CAREFUL)
    assert ran.code == 1 and "would make the ring web fail open" in ran.err
    assert drained(client) == ["web/1"]
    ran = drain("web/2")
    assert ran.code == 0 and "has made the ring web fail open" in ran.err
    assert drain("web/2", "--undo").code == 0
    ran = drain("web/2", "web/9", CAREFUL)  # one of two is less than two thirds
    assert (ran.code, ran.err) == (0, "")


@both_ways
def test_a_ring_that_already_fails_open_gives_no_warning(client, flags):
    failing(client, *(f"web/{number}" for number in range(4, 10)))
    ran = drain("web/1", *flags)
    assert (ran.code, ran.err) == (0, "")


@pytest.mark.parametrize("other", ["web/2", "web/3"])
@pytest.mark.parametrize("fate", ["drained", "failing"])
def test_a_change_in_between_cannot_make_the_ring_fail_open(client, monkeypatch, other, fate):
    failing(client, *(["web/8", "web/9"] if fate == "drained" else ["web/9"]))
    txn = Client.txn
    marks = with_marks({}, Marks(grace_ms=600_000, down="failing"))
    change = {"state": "draining"} if fate == "drained" else {"state": "down", "attributes": marks}

    async def overtaken(self, **parts):
        await txn(self, then=[do.update(other, **change)])
        return await txn(self, **parts)

    monkeypatch.setattr(Client, "txn", overtaken)
    ran = drain("web/1", CAREFUL)
    assert ran.code == 1 and "fail open" in ran.err
    assert "web/1" not in drained(client)


def test_of_two_plain_drains_at_once_one_warns(client, monkeypatch):
    failing(client, "web/6", "web/7", "web/8", "web/9")
    alone = Client.drain

    async def with_another(self, member):
        await alone(self, "web/2")
        return await alone(self, member)

    monkeypatch.setattr(Client, "drain", with_another)
    assert "fail open" in drain("web/1").err


def test_no_other_warning_fails_it(client):
    client.join("b", lease=client.grant(600_000).slot)
    ran = drain("b", CAREFUL)
    assert ran.code == 0 and "no grace time" in ran.err


@pytest.mark.parametrize(("others", "code"), [(["web/2"], 0), (["web/2", "web/3"], 1)])
def test_a_drain_that_comes_in_between_counts(client, monkeypatch, others, code):
    txn = Client.txn

    async def overtaken(self, **parts):
        for other in others:
            await self.drain(other)
        return await txn(self, **parts)

    monkeypatch.setattr(Client, "txn", overtaken)
    assert drain("web/1", CAREFUL).code == code
    assert ("web/1" in drained(client)) == (code == 0)


def test_credentials_for_one_member_still_drain_it(trex_cluster, client, waits):
    rights = ("--role=writer", "--prefix=web/1", "--read-prefix=web/1", "--force")
    assert Ran("cert", "issue", "one", *rights).code == 0
    own = f"--credentials={trex_cluster.credentials('one')}"
    assert (drain("web/1", own, CAREFUL).code, drained(client)) == (1, [])
    ran = drain("web/1", own)
    assert (ran.code, ran.err, waits) == (0, "", [3])


def test_ctrl_c_during_the_wait_says_that_the_drain_holds(client, monkeypatch):
    def interrupt(_seconds):
        raise KeyboardInterrupt

    monkeypatch.setattr(members.time, "sleep", interrupt)
    ran = drain("web/1")
    assert (ran.code, ran.out, drained(client)) == (130, "", ["web/1"])
    assert "The drain is in effect" in ran.err
