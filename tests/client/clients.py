"""Running voters in the test's event loop, and clients of them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from trex_paxos.client import wait_applied
from trex_paxos.voters import connect
from trex_paxos.voters.server import voter as server


@pytest.fixture
async def here(request, tmp_path, monkeypatch):
    with_listeners = hasattr(request, "param")  # which may have to catch up
    if not with_listeners:
        monkeypatch.setattr(server.ArchiveChild, "run", no_archive)
    with some_cluster(3 if with_listeners else 1) as cluster:
        async with Here(cluster, tmp_path) as voters:
            await voters.start()
            yield voters


def client_of(here):
    return connect(here.cluster, folder(here.cluster), deadline_s=SOON_S)


def wait_long_for_answers(monkeypatch):
    """At its deadline a wait gives a voter too little time for a busy machine."""
    for name in ("ANSWER_S", "ANSWER_S_MIN"):
        monkeypatch.setattr(wait_applied, name, 20.0)


def pretend_level(here, level):
    """As if the cluster had begun at ``level``, and was never raised."""
    (voter,) = here.running.values()
    voter.replica.level_first = level
    machine = voter.replica.machine
    machine.state = replace(machine.state, level=level)
