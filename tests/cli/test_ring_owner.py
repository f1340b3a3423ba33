"""``trex ring owner``, with a real voter."""

from __future__ import annotations

import re

import pytest

from tests.cli.clusters import client  # noqa: F401 - a fixture
from tests.helpers.command import Ran
from trex_paxos.cli.commands.ring.owner import ATTEMPTS
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.voters import Client

TOKEN = key_token("k")


def test_owners_have_addresses_and_are_marked_if_not_current(client):  # noqa: F811 - the fixture
    client.join("b", address="b:1", zone="z", tokens=(TOKEN,), state="down")
    client.join("a", tokens=(TOKEN + 1,))
    owners = [
        {"id": "b", "address": "b:1", "zone": "z", "status": "down", "is_current": False},
        {"id": "a", "address": None, "zone": None, "status": "current", "is_current": True},
    ]
    assert Ran("ring", "owner", "k", "--json").rows == [
        {"key": "k", "token": TOKEN, "owner": "b", "replicas": ["b", "a"], "owners": owners}
    ]
    ran = Ran("ring", "owner", "k", "--local")
    head, _, row = (re.split(" {2,}", line.strip()) for line in ran.out.splitlines())
    assert head == ["key", "token", "owner", "replicas", "addresses", "not up"]
    assert (ran.code, row) == (0, ["k", str(TOKEN), "b", "b, a", "b:1, -", "b (down)"])


@pytest.mark.parametrize("leaving", [2, ATTEMPTS])
def test_an_owner_that_leaves_between_the_reads_is_not_shown(client, monkeypatch, leaving):  # noqa: F811
    for number in range(leaving + 1):
        client.join(f"n{number}", tokens=(TOKEN + number,))
    read_owner, last = Client.owner, f"n{leaving}"

    async def owner_then_leave(self, key, **options):
        placed = await read_owner(self, key, **options)
        first = placed.replicas[0]
        if first == "n0":
            await self.update(first, state="draining")
        elif first != last:
            await self.leave(first)
        return placed

    monkeypatch.setattr(Client, "owner", owner_then_leave)
    ran = Ran("ring", "owner", "k", "--json")
    if leaving == ATTEMPTS:
        assert ran.code == 4 and "Try again" in ran.err
        ran = Ran("ring", "owner", "k", "--json")
    assert [each["id"] for each in ran.rows[0]["owners"]] == [last]
