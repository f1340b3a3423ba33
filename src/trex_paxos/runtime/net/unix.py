"""Unix sockets that only their owner may use."""

from __future__ import annotations

import errno
import os
import socket
import stat
from contextlib import suppress
from pathlib import Path

from trex_paxos.runtime.aio.disk_calls import ask_disk


def private_socket(path: Path, waiting_max: int) -> tuple[socket.socket, int]:
    """Open a listening socket that only the owner can use. Returns the socket and the inode of the
    socket file. Replaces a stale socket file that no process listens on. ``waiting_max`` is the
    backlog. Raises ``OSError``, which says what is in the way if the path is taken."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        _make_room(path)
        sock.bind(os.fspath(path))
        inode = make_private(path)  # before anybody can connect
        sock.listen(waiting_max)
    except BaseException:
        sock.close()
        raise
    return sock, inode


def _make_room(path: Path) -> None:
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    except FileExistsError as error:
        why = f"{error.filename} is not a directory. Remove it, or use another path"
        raise FileExistsError(errno.EEXIST, why) from None
    with suppress(FileNotFoundError):
        mode = path.lstat().st_mode
        if stat.S_ISDIR(mode):
            why = (
                f"{path} is a directory, not a socket. Remove it with rmdir, or use another path. "
                "If a container mounts this path, mount its parent directory instead, because "
                "Docker creates a missing path as a directory"
            )
            raise FileExistsError(errno.EEXIST, why)
        if not stat.S_ISSOCK(mode):
            kind = "a symbolic link" if stat.S_ISLNK(mode) else "a file"
            why = f"{path} is {kind}, not a socket. Remove it, or use another path"
            raise FileExistsError(errno.EEXIST, why)
        if why := _why_in_use(path):
            raise OSError(errno.EADDRINUSE, why)
        path.unlink()


def _why_in_use(path: Path) -> str:
    """Why the socket ``path`` must stay; "" if no process listens on it."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
        client.settimeout(1)
        try:
            client.connect(os.fspath(path))
        except ConnectionRefusedError, FileNotFoundError:
            return ""
        except OSError as error:
            return (
                f"{path} is a socket that may be in use ({error.strerror or error}). Remove it if "
                "no process listens on it, or use another path"
            )
    return f"{path} is in use by a running process. Stop that process, or use another path"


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
