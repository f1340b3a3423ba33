"""``trex members update --attribute`` and the attributes that it does not name."""

import pytest

from tests.helpers.command import Ran
from tests.helpers.waiting import SOON_S
from trex_paxos.client import Client
from trex_paxos.core.metadata.members.marks import Marks, own_attributes, with_marks

BEFORE = {"rack": "1", "tags": "blue"}


@pytest.fixture(params=["plain", "with a grace period"])
def client(trex_cluster, request):
    client = trex_cluster.client(deadline_s=SOON_S)
    marks = {} if request.param == "plain" else with_marks({}, Marks(grace_ms=600_000))
    client.join("a", attributes={"rack": "1"} | marks)
    client.join("b", attributes=BEFORE | marks)
    yield client
    assert marks.items() <= client.member("b").attributes.items()


def update(*words):
    return Ran("members", "update", "--attribute", "rack=2", "--deadline", str(SOON_S), *words)


def attributes(client, member):
    return own_attributes(client.member(member).attributes)


def test_dropping_an_attribute_needs_replace(client):
    ran = update("a", "b")
    assert ran.code == 1 and "b has attributes that --attribute does not name: tags." in ran.err
    assert (attributes(client, "a"), attributes(client, "b")) == ({"rack": "1"}, BEFORE)
    assert update("b", "--merge", "--replace").code == 2
    assert "not_found: no such member" in update("typo").err
    assert update("a").code == update("b", "--replace").code == 0
    assert attributes(client, "a") == attributes(client, "b") == {"rack": "2"}


def test_a_merge_keeps_what_another_client_adds_meanwhile(client, monkeypatch):
    txn = Client.txn

    async def overtaken(self, **parts):
        monkeypatch.setattr(Client, "txn", txn)
        await self.update("b", attributes=BEFORE | {"new": "x"})
        return await txn(self, **parts)

    monkeypatch.setattr(Client, "txn", overtaken)
    assert update("b", "--merge", "--weight", "3").code == 0
    assert attributes(client, "b") == {"rack": "2", "tags": "blue", "new": "x"}
    assert client.member("b").weight == 3
