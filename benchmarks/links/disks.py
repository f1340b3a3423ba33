"""Disks that are slow, or stall: ext4 on a loop device, whose file a process serves by FUSE.

Unlike a preloaded library, this reaches every program and every call. Unlike a frozen or throttled
device, it leaves no process that cannot be killed: when the server ends, all requests fail.
"""

from __future__ import annotations

import errno
import os
import signal
import stat
import struct
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from benchmarks.fleet.machines import Host, run

DISK_BYTES = 4 << 30
WRITE_BYTES_MAX = 128 << 10
# These are from <linux/fuse.h>, at version 7.12.
GETATTR, OPEN, READ, WRITE, INIT = 3, 14, 15, 16, 26
WITHOUT_ANSWER = (2, 36, 42)
BIG_WRITES, DIRECT_IO = 1 << 5, 1
REQUEST = struct.Struct("<4xIQ24x")
TRANSFER = struct.Struct("<8xQI20x")
ANSWER = struct.Struct("<IiQ")


def answer(image: int, operation: int, body: memoryview, bytes_s: float) -> bytes | None:
    """Carry out one request. None if a disk does not need that kind."""
    if operation == INIT:
        return struct.pack("<4I4xI", 7, 12, 0, BIG_WRITES, WRITE_BYTES_MAX)
    if operation == GETATTR:
        return struct.pack("<Q8xQQ44xII20x", 3600, 1, DISK_BYTES, stat.S_IFREG | 0o600, 1)
    if operation == OPEN:
        return struct.pack("<8xI4x", DIRECT_IO)
    if operation == READ:
        offset, size = TRANSFER.unpack_from(body)
        return os.pread(image, size, offset)
    if operation == WRITE:
        offset, size = TRANSFER.unpack_from(body)
        time.sleep(size / bytes_s)
        return struct.pack("<I4x", os.pwrite(image, body[TRANSFER.size :], offset))
    return None


def serve(fuse: int, image: int, bytes_s: float) -> None:
    """Answer one request after another, until the process is killed."""
    while request := memoryview(os.read(fuse, 2 * WRITE_BYTES_MAX)):
        operation, number = REQUEST.unpack_from(request)
        if operation in WITHOUT_ANSWER:
            continue
        result = answer(image, operation, request[REQUEST.size :], bytes_s)
        error, data = (-errno.ENOSYS, b"") if result is None else (0, result)
        os.write(fuse, ANSWER.pack(ANSWER.size + len(data), error, number) + data)


def start_disk(file: Path, mb_s: float) -> subprocess.Popen[bytes]:
    """Make ``file`` an empty file system that writes at this rate. Returns its server."""
    with file.open("w+b") as image, Path("/dev/fuse").open("r+b", buffering=0) as fuse:
        image.truncate(DISK_BYTES)
        run(f"mkfs.ext4 -q -E assume_storage_prezeroed=1 {file}")
        files = (fuse.fileno(), image.fileno())
        options = f"fd={fuse.fileno()},rootmode={stat.S_IFREG:o},user_id=0,group_id=0"
        mount = ["mount", "-i", "-t", "fuse", "-o", options, "disk", str(file)]
        subprocess.run(mount, pass_fds=files, check=True)
        # A real disk does not wait for a processor. And a server that was the last to leave our
        # mount namespace would have to unmount its own disk, and would wait for itself.
        apart = ["chrt", "--fifo", "1", "unshare", "--mount"]
        program = [sys.executable, "-m", __name__, *map(str, files), str(mb_s)]
        server = subprocess.Popen([*apart, *program], pass_fds=files)
    file.stat()  # waits for the server
    return server


def make_disks(hosts: dict[int, Host], mb_s: float) -> dict[int, subprocess.Popen[bytes]]:
    """Put the folder of each host on a disk of its own. Returns the servers of the disks."""
    files = {number: Path(f"{host.name}.disk").resolve() for number, host in hosts.items()}
    servers = {number: start_disk(file, mb_s) for number, file in files.items()}
    for number, host in hosts.items():
        run(f"mount -o loop {files[number]} {host.folder}")
    return servers


@contextmanager
def stalled(disks: Iterable[subprocess.Popen[bytes]]) -> Iterator[None]:
    """These disks answer nothing during the block."""
    disks = list(disks)
    for disk in disks:
        disk.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for disk in disks:
            disk.send_signal(signal.SIGCONT)


if __name__ == "__main__":
    serve(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]) * 1e6)
