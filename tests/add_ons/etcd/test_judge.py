"""The endpoint answers as real etcd does, by gRPC and by JSON."""

from __future__ import annotations

import shutil
from collections import Counter
from contextlib import closing
from pathlib import Path

import anyio.to_thread
import pytest

from tests.add_ons.etcd.here import open_here
from tests.add_ons.etcd.judge import ByGrpc, ByJson, DifferenceError, Judge, real_etcd
from trex_paxos.etcd.store import history, ranges

pytestmark = [
    pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed (etcd-server)"),
]
CLIENTS = pytest.mark.parametrize("client", [ByGrpc, ByJson])
ERRORS = (
    "key is not provided",
    "key not found",
    "value is provided",
    "lease is provided",
    "requested lease not found",
    "lease already exists",
    "duplicate key given in txn request",
    "mvcc: required revision has been compacted",
    "mvcc: required revision is a future revision",
)


async def judged(
    folder: Path, client: type[ByGrpc | ByJson], seed: int, requests: int
) -> Counter[str]:
    def run(address: str) -> Counter[str]:
        with (
            real_etcd(folder) as etcd,
            closing(client(etcd)) as theirs,
            closing(client(address)) as ours,
        ):
            judge = Judge(theirs, ours, seed)
            judge.run(requests)
            return judge.seen

    async with open_here() as here:
        return await anyio.to_thread.run_sync(run, await here.serve())


@CLIENTS
async def test_random_requests_get_etcds_answers(
    tmp_path: Path, client: type[ByGrpc | ByJson]
) -> None:
    seen = await judged(tmp_path, client, 1, 250)
    assert [each for each in ERRORS if not seen[f"etcdserver: {each}"]] == []
    assert min(seen[each] for each in ("Range", "Put", "Txn", "events")) > 25


@pytest.mark.long
@CLIENTS
@pytest.mark.parametrize("seed", range(10, 15))
async def test_many_random_requests_get_etcds_answers(
    tmp_path: Path, client: type[ByGrpc | ByJson], seed: int
) -> None:
    seen = await judged(tmp_path, client, 2 * seed + (client is ByJson), 2000)
    assert seen["watch compacted"]
    assert seen["watch refused"]


@pytest.mark.parametrize("planted", ["answer", "event"])
async def test_a_planted_difference_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, planted: str
) -> None:
    if planted == "answer":
        monkeypatch.setattr(ranges, "SORT_TARGETS", ("key", "key", "key", "key", "key"))
    else:
        encoded = history.KeyHistory.encoded
        monkeypatch.setattr(
            history.KeyHistory, "encoded", lambda self, event, _: encoded(self, event, False)
        )
    with pytest.raises(DifferenceError, match="sort_target" if planted == "answer" else "prev_kv"):
        await judged(tmp_path, ByGrpc, 1, 400)
