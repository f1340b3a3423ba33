"""A new cluster has feature level 1 until its second slot. Nobody takes it for an old one then."""

from __future__ import annotations

import itertools

import pytest

from tests.add_ons.node.labels import in_memory_label
from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, Here, some_cluster
from trex_paxos import connect, open_node
from trex_paxos.cli.keyfiles import bulk
from trex_paxos.core.levels import LEVEL
from trex_paxos.etcd.cli import move
from trex_paxos.voters.server import requests
from trex_paxos.voters.server.admin.feature_levels import LevelRaiser

STATUSES = 6
"""More than a caller asks for that does not wait."""


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    """Its leader raises the level only after it has sent its status STATUSES times."""
    go_on, within, sent = LevelRaiser.go_on, requests.status_within, itertools.count(1)

    def counted(grant, status):
        if next(sent) == STATUSES:
            monkeypatch.setattr(LevelRaiser, "go_on", go_on)
        return within(grant, status)

    monkeypatch.setattr(LevelRaiser, "go_on", lambda *_: None)
    monkeypatch.setattr(requests, "status_within", counted)
    with some_cluster(1) as config:
        async with Here(config, tmp_path) as here:
            await here.start()
            await here.until(lambda: here.running[1].replica.applied == 1)
            yield config


@pytest.fixture
async def client(cluster):
    async with connect(cluster, folder(cluster), deadline_s=SOON_S) as client:
        yield client


async def test_the_leader_that_is_found_has_reached_the_level(client):
    assert (await client.status(1)).level == 1
    assert (await client.driver.find_leader()).level == LEVEL


async def test_the_import_from_etcd_is_not_refused(client):
    await move._check_cluster(client)
    assert (await client.status(1)).level == LEVEL


async def test_the_import_of_bytes_is_not_refused(client):
    await client.list("")
    assert await bulk.refusal(client, [bulk.Edit("key", None, b"\xff")]) == ""


async def test_a_node_joins(cluster):
    async def copy(_member, _ranges):
        raise AssertionError("the first node has nothing to copy")

    where = {"cluster": cluster, "credentials": folder(cluster), "deadline_s": SOON_S}
    async with open_node("first", copy=copy, **in_memory_label(), **where) as node:
        await node.wait_current(deadline_s=SOON_S)
