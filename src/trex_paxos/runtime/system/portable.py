"""Wraps Linux-specific system calls, with fallbacks for other POSIX systems such as macOS.

A fallback never weakens durability and never gives another user access. If it cannot guarantee
that, it raises an exception. Code that can simply do without a feature checks :data:`IS_LINUX`.
docs/install.md lists the differences.
"""

from __future__ import annotations

import errno
import fcntl
import os
import resource
import socket
import struct
import sys
import termios
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

IS_LINUX: Final = sys.platform == "linux"
SOCKET_PATH_BYTES_MAX: Final = 107 if IS_LINUX else 103
"""The longest path of a Unix socket."""

_FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
"""On macOS, ``fsync`` leaves the data in the drive's cache, and only this call flushes that
cache."""
_PIECE_BYTES: Final = 1 << 16
_OPEN_MAX: Final = 10_240
"""The limit of open files that macOS grants if the hard limit is "unlimited"."""
_UCRED: Final = struct.Struct("3i")
"""The layout of a peer's credentials on Linux: process, user and group."""
_XUCRED: Final = struct.Struct("2Ih16I")
"""The layout of a peer's credentials on BSD: version, user and groups."""
_SOL_LOCAL, _LOCAL_PEERCRED = 0, 1
_TCP_INFO: Final = struct.Struct("120xQ")
"""The layout of Linux's ``tcp_info``, up to the number of acknowledged bytes."""
_ACL: Final = "system.posix_acl_access"
_NO_ACL: Final = (errno.ENODATA, errno.EOPNOTSUPP)
SLEEPLESS_CLOCK: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""The monotonic clock that keeps running while the machine sleeps."""


def clock_ms() -> int:
    """Milliseconds since the machine has booted, including any suspension."""
    return int(1000 * time.clock_gettime(SLEEPLESS_CLOCK))


def sync_file(fd: int) -> None:
    """Wait until a file or folder is on the disk, with all metadata."""
    if _FULL_SYNC is None:
        os.fsync(fd)
    else:
        fcntl.fcntl(fd, _FULL_SYNC)  # if this fails, a successful fsync would prove nothing


def sync_data(fd: int) -> None:
    """Wait until the data and the size of a file are on the disk."""
    if IS_LINUX:
        os.fdatasync(fd)
    else:
        sync_file(fd)


def acl_of(path: Path) -> bytes:
    """The POSIX ACL of a file. Empty if the file has none, and outside Linux."""
    try:
        return os.getxattr(path, _ACL) if IS_LINUX else b""
    except OSError as error:
        if error.errno in _NO_ACL:
            return b""
        raise


def set_acl(fd: int, acl: bytes) -> None:
    """Give a file an ACL from :func:`acl_of`, in place of any that it inherited."""
    try:
        if acl:
            os.setxattr(fd, _ACL, acl)
        elif IS_LINUX:
            os.removexattr(fd, _ACL)
    except OSError as error:
        if acl or error.errno not in _NO_ACL:
            raise


def reserve(fd: int, size_bytes: int) -> None:
    """Fill an empty file with ``size_bytes`` of zeros, and allocate the disk blocks. Raises ENOSPC
    if there are not enough blocks."""
    if IS_LINUX:
        os.posix_fallocate(fd, 0, size_bytes)
        return
    os.ftruncate(fd, size_bytes)
    offset = 0
    while offset < size_bytes:  # after a short write, the next one raises the reason
        offset += os.pwrite(fd, bytes(min(_PIECE_BYTES, size_bytes - offset)), offset)


def send_queue(sock: socket.socket) -> tuple[int, int]:
    """How many bytes of a TCP connection wait for the other machine's acknowledgement, and how many
    it has acknowledged so far. Both are 0 where the system does not tell, as outside Linux."""
    if not IS_LINUX:
        return 0, 0
    waiting = fcntl.ioctl(sock.fileno(), termios.TIOCOUTQ, bytes(4))
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    if len(info) < _TCP_INFO.size:  # as in a sandbox, or under QEMU's user mode
        return 0, 0
    (acknowledged,) = _TCP_INFO.unpack(info)
    return int.from_bytes(waiting, sys.byteorder), acknowledged


class Wakeup:
    """A descriptor ``fd`` that any thread can make readable: an eventfd, or else a pipe."""

    def __init__(self) -> None:
        if IS_LINUX:
            self.fd = self._write_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        else:
            self.fd, self._write_fd = os.pipe()
            os.set_blocking(self.fd, False)
            os.set_blocking(self._write_fd, False)

    def set(self) -> None:
        """Make ``fd`` readable. Never blocks."""
        if IS_LINUX:
            os.eventfd_write(self.fd, 1)
        else:
            with suppress(BlockingIOError):  # a full pipe is readable
                os.write(self._write_fd, b"\0")

    def clear(self) -> None:
        """Undo all calls of :meth:`set`. Never blocks."""
        try:
            if IS_LINUX:
                os.eventfd_read(self.fd)
            else:
                os.read(self.fd, _PIECE_BYTES)
        except BlockingIOError:
            pass

    def close(self) -> None:
        """Close the descriptors."""
        for fd in {self.fd, self._write_fd}:
            os.close(fd)


def peer_uid(sock: socket.socket) -> int:
    """The user at the other end of a Unix socket. Raises ``OSError`` if the kernel names none."""
    if IS_LINUX:
        found = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size)
        return int(_UCRED.unpack(found)[1])
    found = sock.getsockopt(_SOL_LOCAL, _LOCAL_PEERCRED, _XUCRED.size)
    if len(found) != _XUCRED.size or any(found[:4]):  # only version 0 is known
        raise OSError(
            errno.ENOPROTOOPT, "this system does not report which user is connected to a socket"
        )
    return int(_XUCRED.unpack(found)[1])


def ask_buffer(sock: socket.socket, option: int, size_bytes: int) -> None:
    """Set ``SO_RCVBUF`` or ``SO_SNDBUF`` to ``size_bytes``, or to less if the system has a lower
    limit. Above that limit, Linux grants the limit, and BSD refuses."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, option, size_bytes)
    except OSError as error:
        if error.errno != errno.ENOBUFS or size_bytes <= _PIECE_BYTES:
            raise
        ask_buffer(sock, option, size_bytes // 2)


def raise_limit(kind: int) -> None:
    """Raise a limit of this process, such as ``RLIMIT_NOFILE``, as far as allowed."""
    soft, hard = resource.getrlimit(kind)
    if IS_LINUX:
        resource.setrlimit(kind, (hard, hard))
    elif kind == resource.RLIMIT_NOFILE and soft < _OPEN_MAX:
        resource.setrlimit(kind, (min(hard, _OPEN_MAX), hard))


def try_lock(descriptor: int) -> bool:
    """Lock the open file or folder until it is closed. False if another process has the lock."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
