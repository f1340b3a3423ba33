"""The replacements of Linux's own calls promise no less. tests/e2e/laptops runs them together."""

from __future__ import annotations

import errno
import os
import select
import socket
import struct
from contextlib import closing
from types import SimpleNamespace

import pytest

from trex_paxos.runtime.system import portable


@pytest.fixture
def elsewhere(monkeypatch):
    monkeypatch.setattr(portable, "IS_LINUX", False)


@pytest.fixture
def file(tmp_path):
    with (tmp_path / "file").open("w+b") as opened:
        yield opened


@pytest.mark.parametrize("is_linux", [True, False])
def test_a_wakeup_never_blocks_and_is_readable_only_while_set(monkeypatch, is_linux):
    monkeypatch.setattr(portable, "IS_LINUX", is_linux)
    with closing(portable.Wakeup()) as wakeup:
        poll = select.poll()
        poll.register(wakeup.fd, select.POLLIN)
        wakeup.clear()
        assert not poll.poll(0)
        for _ in range(3):
            wakeup.set()
        assert poll.poll(0)
        wakeup.clear()
        assert not poll.poll(0)


@pytest.mark.usefixtures("elsewhere")
@pytest.mark.parametrize("sync", [portable.sync_data, portable.sync_file])
def test_a_failed_full_sync_is_not_replaced_by_a_weaker_one(monkeypatch, file, sync):
    def unsupported(*_):
        raise OSError(errno.ENOTSUP, "no full sync here")

    monkeypatch.setattr(portable, "_FULL_SYNC", 51)
    monkeypatch.setattr(portable, "fcntl", SimpleNamespace(fcntl=unsupported))
    with pytest.raises(OSError, match="no full sync here"):
        sync(file.fileno())


@pytest.mark.usefixtures("elsewhere")
def test_reserving_writes_zeros_and_reports_a_full_disk_as_such(monkeypatch, file):
    free, write = 300_000, os.pwrite

    def until_full(fd, data, offset):
        if offset >= free:
            raise OSError(errno.ENOSPC, "the disk is full")
        return write(fd, data[: free - offset], offset)

    monkeypatch.setattr(os, "pwrite", until_full)
    portable.reserve(file.fileno(), free)
    assert file.read() == bytes(free)
    file.truncate(0)
    with pytest.raises(OSError, match="the disk is full"):
        portable.reserve(file.fileno(), free + 1)


@pytest.mark.usefixtures("elsewhere")
def test_a_peer_is_the_user_that_the_kernel_names_and_else_nobody():
    def peer(answer):
        return portable.peer_uid(SimpleNamespace(getsockopt=lambda *_: answer))

    assert peer(struct.pack("IIh2xI60x", 0, 501, 1, 20)) == 501
    for answer in (bytes(4), struct.pack("II68x", 1, 0)):  # neither may count as root
        with pytest.raises(OSError, match="does not report which user"):
            peer(answer)


def test_a_refused_buffer_is_halved_until_it_fits():
    asked = []

    def limited(_level, _option, size_bytes):
        asked.append(size_bytes >> 20)
        if size_bytes > 3 << 20:
            raise OSError(errno.ENOBUFS, "too large")

    portable.ask_buffer(SimpleNamespace(setsockopt=limited), socket.SO_RCVBUF, 8 << 20)
    assert asked == [8, 4, 2]
