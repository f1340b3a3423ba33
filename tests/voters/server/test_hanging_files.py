"""A voter goes on while a file other than its journal hangs."""

from __future__ import annotations

import asyncio
import errno
import hashlib
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.voters.hanging import Hang
from tests.voters.storage.journals import pieces
from tests.voters.storage.test_results import INCARNATION, chain, known
from trex_paxos.core.access import revoked_serials
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import Refusal, RevokeRequest, SnapshotChunk, SnapshotOffer
from trex_paxos.runtime.system import durable
from trex_paxos.voters.net.catchup import VoterCatchup
from trex_paxos.voters.server import checks
from trex_paxos.voters.server.admin import revocations
from trex_paxos.voters.storage.disk import Disk
from trex_paxos.voters.storage.results import ResultFiles
from trex_paxos.voters.storage.snapshots import Snapshots

pytestmark = pytest.mark.anyio


async def test_results_wait_in_memory_for_a_disk_that_hangs(tmp_path, monkeypatch):
    monkeypatch.setattr("trex_paxos.runtime.aio.disk_calls.BRIEF_S", 0.05)
    files = ResultFiles(tmp_path, INCARNATION)
    with Hang(monkeypatch, Disk, "pwrite") as hang:
        for slot in (1, 2, 9):
            files.add(slot, chain(slot), slot + 1)
            files.flush()
        await hang.begun()
        assert known(tmp_path, range(10)) == []
    files.close()
    assert known(tmp_path, range(10)) == [1, 2, 9]


async def test_a_revocation_waits_for_its_file_and_nothing_else_does(tmp_path, monkeypatch):
    monkeypatch.setattr(checks, "CHANGES_MAX", 1)
    replies, enforced = asyncio.Queue(), []
    client = Mock(reply=replies.put_nowait)
    file = revocations.RevocationFile(1, tmp_path, Mock(revoked_by_peers=set()))
    check = checks.RevocationCheck(1, Mock(), [SimpleNamespace(revoke=enforced.append)], file)
    keeping = asyncio.create_task(check.keep_file())
    with Hang(monkeypatch, revocations, "write_whole") as hang:
        check.take(client, RevokeRequest(1, ("a",)))
        await hang.begun()
        for request in (RevokeRequest(2, ("b",)), RevokeRequest(3, ("c",)), RevokeRequest(4, ())):
            check.take(client, request)
        too_many, listed = replies.get_nowait(), replies.get_nowait()
        assert isinstance(too_many, Refusal) and (too_many.id, listed.id) == (3, 4)
        assert replies.empty() and not enforced and not revoked_serials(listed.body.decode())
    assert [(await replies.get()).id for _ in range(2)] == [1, 2]
    assert enforced == [{"a"}, {"a", "b"}]
    keeping.cancel()
    await asyncio.wait([keeping])


def downloading(tmp_path):
    """A voter's catch-up, a link to an archive, and the snapshot that the archive offers."""
    data = b"".join(pieces(9))
    digest = hashlib.blake2b(data, digest_size=32).digest()

    async def ask(request, _timeout_s):
        part = data[request.offset : request.offset + 50_000]
        return Mock(body=encode_body(SnapshotChunk(9, request.offset, part)))

    catchup = VoterCatchup(Mock(), Mock(), Mock(), Snapshots(tmp_path), Mock(), Mock())
    return catchup, Mock(ask=ask), SnapshotOffer(9, bytes([9]) * 32, len(data), digest)


@pytest.mark.parametrize("call", ["unlink", "create", "pwrite", "fsync"])
async def test_a_download_waits_for_its_folder_outside_the_loop(tmp_path, monkeypatch, call):
    catchup, link, offer = downloading(tmp_path)
    catchup._download = catchup._snapshots.download(SnapshotOffer(5, bytes(32), 1, b""))
    with Hang(monkeypatch, Disk, call) as hang:
        fetched = asyncio.create_task(catchup._fetch(link, offer))
        await hang.begun()
    assert (await fetched).slot == 9


async def test_a_download_begins_again_after_a_failed_sync(tmp_path, monkeypatch):
    catchup, link, offer = downloading(tmp_path)
    with monkeypatch.context() as failing:
        failing.setattr(durable, "STEP_BYTES_MIN", 60_000)
        failing.setattr(Disk, "fdatasync", Mock(side_effect=OSError(errno.EIO, "lost")))
        with pytest.raises(OSError, match="lost"):
            await catchup._fetch(link, offer)
    assert (await catchup._fetch(link, offer)).slot == 9
