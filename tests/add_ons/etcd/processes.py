"""A listener with an etcd endpoint as a process: starting it, and waiting for its events."""

from __future__ import annotations

import base64
import json
import tempfile
from contextlib import closing
from pathlib import Path

import httpx
import pytest

from tests.helpers.waiting import until
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster

SOON_S = 60.0


def start(cluster, *options, **environment):
    place = ("--name", "here", "--dir", cluster.directory / "here")
    return cluster.start("here", "trex_paxos.listeners", "run", *place, *options, extra=environment)


def event(listener, name, since=0):
    return json.loads(listener.wait_for_line(f'.*"{name}".*', SOON_S, since)[0])


@pytest.fixture
def cluster():
    with (
        tempfile.TemporaryDirectory(prefix="trex-test-") as place,  # paths of sockets are short
        LocalCluster(Path(place), 1) as here,
    ):
        yield here


@pytest.fixture
def ports():
    with closing(PortBlock()) as block:
        yield block.ports


def put(web, key=b"colour", **options):
    """The response to a put. One that fails for lack of a leader is repeated."""
    request = {"key": base64.b64encode(key).decode(), "value": "Z3JlZW4="}

    def attempt():
        response = web.post("/v3/kv/put", json=request, **options)
        return None if response.status_code == 503 else [response]

    return until(attempt)[0]


def client(port):
    return httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=SOON_S, trust_env=False)
