"""The warning of `trex members join`, with a real voter."""

from __future__ import annotations

from tests.helpers.command import Ran
from trex_paxos.core.request_errors import TrexError
from trex_paxos.voters import Client


def warns(member, *options):
    ran = Ran("members", "join", member, "--json", *options)
    assert ran.code == 0 and [set(row) for row in ran.rows] == [{"member", "slot"}]
    return "has taken ranges from other members" in ran.err


def test_it_warns_only_if_another_member_of_the_ring_loses_ranges(trex_client, monkeypatch):
    assert not warns("waits", "--state", "joining")
    assert [warns(member) for member in "abcd"] == [False, False, False, True]
    assert trex_client.member("d").state == "up"
    assert warns("away", "--state", "down")
    assert not warns("goes", "--state", "draining")

    assert Ran("ring", "create", "one", "--prefix", "one/", "--replicas", "1").code == 0
    assert [warns(member) for member in ("one/a", "one/b")] == [False, True]

    async def fails(*_, **__):
        raise TrexError("no answer")

    monkeypatch.setattr(Client, "members", fails)
    assert not warns("e")
