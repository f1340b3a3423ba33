"""The first message on a connection to a voter has the sender's version."""

from __future__ import annotations

import pytest

from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, here
from trex_paxos import open_driver
from trex_paxos.version import VERSION
from trex_paxos.voters.net import clients
from trex_paxos.voters.net.machine_check import MachineCheck

__all__ = ["here"]
pytestmark = pytest.mark.anyio


async def test_peers_and_clients_send_their_version(here, monkeypatch):
    first_of_type = {}
    decode_request, hear = clients.decode_request, MachineCheck.hear

    def noted(message):
        first_of_type.setdefault(type(message).__name__, message)
        return message

    monkeypatch.setattr(clients, "decode_request", lambda body: noted(decode_request(body)))
    monkeypatch.setattr(MachineCheck, "hear", lambda *args: hear(*args[:-1], noted(args[-1])))
    await here.start()
    async with open_driver(here.cluster, folder(here.cluster), deadline_s=SOON_S) as driver:
        await driver.open_session()
        await driver.levels(1)
        await driver.snapshot_now(1)
    for name in ("SealTold", "StatusRequest", "LevelQuery", "SnapshotNow"):
        assert first_of_type[name].sender_version == VERSION
