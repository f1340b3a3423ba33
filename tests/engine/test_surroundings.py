"""Engines on real machines: their names, users, folders and key files."""

import os
import ssl
import tempfile
from codecs import BOM_UTF8

import pytest

from tests.core.engine.group import CLUSTER, Tape
from tests.engine.tcp_site import KEY, OTHER_KEY, VOTERS, passes
from tests.helpers.network import own_network
from tests.helpers.waiting import until_async
from trex_paxos.engine import (
    FileStorage,
    SqliteStorage,
    TcpNetwork,
    format_storage,
    open_engine,
    shared_key,
)
from trex_paxos.runtime.net import resolver
from trex_paxos.runtime.system.portable import IS_LINUX

MARKED = BOM_UTF8 + KEY.encode() + b"\r\n"
USER = 4321
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.mark.parametrize("marked", [MARKED, MARKED.decode()], ids=["bytes", "text"])
async def test_a_byte_order_mark_changes_no_key(site, marked):
    one, two = await site.network(1, marked), await site.network(2, KEY)
    await passes(one, two)
    await passes(await site.network(3, KEY), one)
    with pytest.raises(ConnectionError, match="a different key"):
        await (await site.network(4, BOM_UTF8 + OTHER_KEY.encode())).send(1, b"")


async def test_a_voter_that_knows_only_the_marked_key_is_reached(site, monkeypatch):
    with monkeypatch.context() as released:
        released.setattr(shared_key, "_forms", lambda key: [key.strip()])  # as 0.8.0 reads it
        old = await site.network(1, MARKED)
    await passes(old, await site.network(2, MARKED))
    await passes(await site.network(3, MARKED), old)


@pytest.mark.skipif(not IS_LINUX, reason="needs /proc")
async def test_the_key_needs_no_writable_folder(site, monkeypatch, tmp_path):
    monkeypatch.delattr(os, "memfd_create", raising=False)  # conda-forge's Python has none
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    await passes(await site.network(1), await site.network(2))


def test_the_key_is_loaded_without_proc(monkeypatch, tmp_path):
    monkeypatch.setattr(shared_key, "_DESCRIPTORS", str(tmp_path / "missing"))
    assert all(isinstance(each, ssl.SSLContext) for each in shared_key.contexts([KEY]))


async def test_a_name_for_loopback_is_reported_and_the_advice_works(site, monkeypatch, caplog):
    monkeypatch.setattr(resolver, "_ask", lambda *_: (["127.0.1.1"], ""))
    addresses = {1: "debian.test:7001"}
    with own_network(), FileStorage(site.folder / "1") as storage:
        format_storage(storage, CLUSTER, voter=1, voters=[1])
        two = await site.enter(TcpNetwork(2, on_loopback(2), KEY))
        assert not two.warnings
        async with open_engine(Tape(), storage, TcpNetwork(1, addresses, KEY)) as voter:
            (warning,) = voter.status().warnings
            assert "debian.test is the loopback address 127.0.1.1" in warning
            assert 'listen="0.0.0.0:7001"' in warning
            await until_async(lambda: "is the loopback address" in caplog.text)
            with pytest.raises(ConnectionError, match="nothing is listening there"):
                await two.send(1, b"")
        async with TcpNetwork(1, addresses, KEY, listen="0.0.0.0:7001") as one:
            assert not one.warnings
            await passes(await site.enter(TcpNetwork(3, on_loopback(3), KEY)), one)


def on_loopback(voter):
    return {1: "127.0.0.1:7001", voter: f"127.0.0.1:700{voter}"}


async def test_behind_nat_the_error_names_listen(site):
    addresses = {1: "10.0.0.1:7001", 2: "10.0.0.2:7002"}
    with own_network():
        with pytest.raises(OSError, match=r'Behind NAT, also pass listen="0\.0\.0\.0:7001"'):
            await site.enter(TcpNetwork(1, addresses, KEY))
        for listen in ("0.0.0.0:7001", "127.0.0.1:7001"):  # the second as behind a tunnel
            async with TcpNetwork(1, addresses, KEY, listen=listen) as network:
                assert not network.warnings


@as_root
@pytest.mark.parametrize("kind", [FileStorage, SqliteStorage])
@pytest.mark.parametrize("has_lock", [True, False])
def test_a_run_as_root_leaves_the_storage_its_owners(tmp_path, kind, has_lock):
    with kind(tmp_path / "voter") as storage:
        format_storage(storage, CLUSTER, voter=1, voters=VOTERS)
    if not has_lock:
        (tmp_path / "voter-lock").unlink()
    for each in tmp_path.iterdir():
        os.chown(each, USER, USER)
    with kind(tmp_path / "voter") as storage:
        storage.replace(storage.load())
        storage.append([b"more"])
        owners = {(each.stat().st_uid, each.stat().st_gid) for each in tmp_path.iterdir()}
    assert owners == {(USER, USER)}


@as_root
def test_root_gives_away_no_file_that_the_lock_links_to(tmp_path):
    for name in ("voter", "roots"):
        (tmp_path / name).touch()
    os.chown(tmp_path / "voter", USER, USER)
    (tmp_path / "voter-lock").symlink_to("roots")
    FileStorage(tmp_path / "voter").close()
    assert (tmp_path / "roots").stat().st_uid == 0
