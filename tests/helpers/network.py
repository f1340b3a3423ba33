"""A network namespace for one test, in which it can add and remove interfaces. Needs root."""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

CLONE_NEWNET = 0x40000000


def ip(command: str) -> None:
    """``ip COMMAND``, in the network of this thread."""
    subprocess.run(["ip", *command.split()], check=True, capture_output=True)


@contextmanager
def own_network() -> Iterator[None]:
    """Put this thread, and what it starts, into a new network with nothing but ``lo``."""
    libc = ctypes.CDLL(None, use_errno=True)
    if os.geteuid() or not shutil.which("ip"):
        pytest.skip("needs root and the command ip, for a network of its own")
    with Path("/proc/thread-self/ns/net").open() as before:
        if libc.unshare(CLONE_NEWNET):
            pytest.skip(f"no network of its own: {os.strerror(ctypes.get_errno())}")
        try:
            ip("link set lo up")
            yield
        finally:
            assert libc.setns(before.fileno(), CLONE_NEWNET) == 0


def make_interface(address: str) -> None:
    """Create the interface ``v0`` with that address. If it exists, replace it with a new one."""
    subprocess.run(["ip", "link", "del", "v0"], check=False, capture_output=True)
    ip("link add v0 type veth peer name v1")
    ip(f"address add {address}/24 dev v0")
    ip("link set v0 up")
    ip("link set v1 up")
