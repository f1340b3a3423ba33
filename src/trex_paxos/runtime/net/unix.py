"""Unix sockets that only their owner may use."""

from __future__ import annotations

import os
import socket
import stat
from contextlib import suppress
from pathlib import Path

from trex_paxos.runtime.aio.disk_calls import ask_disk


def private_socket(path: Path, waiting_max: int) -> tuple[socket.socket, int]:
    """Open a listening socket that only the owner can use. Returns the socket and the inode of the
    socket file. Replaces a stale socket file that no process listens on. ``waiting_max`` is the
    backlog. Raises ``OSError``, also if a process listens there already."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with suppress(FileNotFoundError):
            if stat.S_ISSOCK(path.lstat().st_mode) and not _is_served(path):
                path.unlink()
        sock.bind(os.fspath(path))
        inode = make_private(path)  # before anybody can connect
        sock.listen(waiting_max)
    except BaseException:
        sock.close()
        raise
    return sock, inode


def _is_served(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
        client.settimeout(1)
        try:
            client.connect(os.fspath(path))
        except ConnectionRefusedError:
            return False
        except OSError:
            pass
    return True


def make_private(path: Path) -> int:
    """Restrict the socket file to the owner, and return the file's inode."""
    path.chmod(0o600)
    return path.stat().st_ino


def remove_own(path: Path, inode: int) -> None:
    """Remove the socket file, unless another process has replaced the file, or its disk hangs."""

    def remove() -> None:
        if path.stat().st_ino == inode:
            path.unlink()

    with suppress(OSError):
        ask_disk(path, remove)
