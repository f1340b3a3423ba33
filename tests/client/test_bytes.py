"""Binary values, as a program writes and reads them."""

from __future__ import annotations

import msgspec
import pytest

import trex_paxos.client.base
from tests.helpers.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.core.metadata.commands import BytesEntry, ConfigEntry
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.voters import Rejected, TrexError, connect, do, when

pytestmark = pytest.mark.anyio

RAW = b"\x89PNG\0\xff"


class Latest(FakeCluster):
    """A cluster at feature level 3."""

    def __init__(self):
        super().__init__()
        self.machine = MetadataMachine(msgspec.structs.replace(EMPTY, level=3))


async def test_bytes_are_written_and_read_as_text_is():
    async with Latest() as fake, connect(fake.config, folder(fake.config)) as trex:
        done = await trex.put("k", RAW)
        entry = await trex.get("k")
        assert entry == BytesEntry("k", None, done.slot, RAW)
        assert isinstance(entry, ConfigEntry) and (entry.value, entry.raw) == (None, RAW)
        done = await trex.cas("k", done.slot, b"\xff")
        with pytest.raises(Rejected, match="cas_failed"):
            await trex.cas("k", 0, RAW)
        lease = (await trex.grant(1000)).slot
        await trex.put("held", RAW, lease=lease)
        result = await trex.txn(
            compare=[when.config("k", value=b"\xff"), when.config("held", value=RAW, exists=True)],
            then=[do.put("copy", entry.raw), do.put("text", "ü".encode()), do.revoke(lease)],
        )
        assert result.held
        found = {entry.key: (entry.value, entry.raw) for entry in await trex.list()}
        assert found == {
            "copy": (None, RAW), "k": (None, b"\xff"), "text": ("ü", "ü".encode()),
        }  # fmt: skip


async def test_bytes_that_are_text_need_no_level():
    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as trex:
        done = await trex.put("k", "ü".encode())
        assert await trex.get("k") == ConfigEntry("k", "ü", done.slot)
        await trex.cas("k", done.slot, b"v")
        with pytest.raises(Rejected, match=r"needs feature level 3, .* raise it with trex upgrade"):
            await trex.put("k", RAW)


async def test_what_only_a_newer_version_can_read_is_told_so(monkeypatch):
    client = trex_paxos.client.base

    def newer(_):
        raise client.CommandError("Invalid value 99")

    async with FakeCluster() as fake, connect(fake.config, folder(fake.config)) as trex:
        monkeypatch.setattr(client, "decode_reply", newer)
        with pytest.raises(TrexError, match=r"^The answer can only be read by a newer version"):
            await trex.get("k")
        monkeypatch.setattr(client, "decode_result", newer)
        with pytest.raises(TrexError, match=r"^The command was carried out, but its result can"):
            await trex.put("k", "v")
