"""How long listeners and tools take while the first of two name servers is dead.

    python -m benchmarks.listeners.dead_name_server

Three voters with host names run as processes with default settings, without multicast. Everything
runs in network and mount namespaces of its own, which needs root. The C library waits 5 s for the
dead server at each lookup, so no new process can be faster than that.
"""

from __future__ import annotations

import os
import re
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, chdir, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

FIRST: Final = "127.0.0.53"
SECOND: Final = "127.0.0.54"
VOTERS: Final = (1, 2, 3)
WAIT_S: Final = 90.0
HEADER_BYTES: Final = 12
"""The size of a DNS message's header."""
IPV4_QUESTION: Final = struct.pack("!HH", 1, 1)
LOOPBACK_RECORD: Final = struct.pack("!HHHIH4B", 0xC00C, 1, 1, 60, 4, 127, 0, 0, 1)


def serve_names(sock: socket.socket, dead: threading.Event) -> None:
    """Answer that each name means 127.0.0.1. Be silent once ``dead`` is set."""
    while True:
        query, sender = sock.recvfrom(512)
        name_end = query.index(b"\0", HEADER_BYTES) + 1
        question = query[HEADER_BYTES : name_end + len(IPV4_QUESTION)]
        records = [LOOPBACK_RECORD] if question.endswith(IPV4_QUESTION) else []
        header = query[:2] + struct.pack("!5H", 0x8180, 1, len(records), 0, 0)
        if not dead.is_set():
            sock.sendto(b"".join([header, question, *records]), sender)


def run(command: str) -> None:
    """Run a command, and end the benchmark if the command fails."""
    ran = subprocess.run(
        command.split(), check=False, capture_output=True, text=True, timeout=WAIT_S
    )
    if ran.returncode:
        sys.exit(f"`{command}` ended with {ran.returncode}:\n{ran.stdout}{ran.stderr}")


def start(stack: ExitStack, name: str, command: str) -> subprocess.Popen[bytes]:
    """Start a process that logs to NAME.log, and ends with ``stack``."""
    with Path(f"{name}.log").open("wb") as log:
        process = stack.enter_context(subprocess.Popen(command.split(), stdout=log, stderr=log))
    stack.callback(process.terminate)
    return process


def logged(name: str, pattern: str, offset: int = 0) -> str:
    """Wait until NAME.log has ``pattern`` after ``offset``, and return the last match."""
    ends_s = time.monotonic() + WAIT_S
    while time.monotonic() < ends_s:
        if found := re.findall(pattern, Path(f"{name}.log").read_text()[offset:]):
            return str(found[-1])
        time.sleep(0.05)
    sys.exit(f"{name} has not logged {pattern!r} in {WAIT_S:g} s")


@contextmanager
def timed(what: str) -> Iterator[None]:
    """Print how long the block takes."""
    began_s = time.monotonic()
    yield
    print(f"{time.monotonic() - began_s:5.1f} s  {what}", flush=True)


def make_network() -> threading.Event:
    """Set up the namespaces and both name servers. The returned event silences the first."""
    run("ip link set lo up")
    Path("resolv.conf").write_text(f"nameserver {FIRST}\nnameserver {SECOND}\n")
    Path("nsswitch.conf").write_text("hosts: files dns\n")
    for name in ("resolv.conf", "nsswitch.conf"):
        run(f"mount --bind {name} /etc/{name}")
    deaths = {FIRST: threading.Event(), SECOND: threading.Event()}
    for address, dead in deaths.items():
        sock = socket.socket(type=socket.SOCK_DGRAM)
        sock.bind((address, 53))
        threading.Thread(target=serve_names, args=(sock, dead), daemon=True).start()
    return deaths[FIRST]


def measure(stack: ExitStack) -> None:
    """Start the cluster in the current folder, and print the times."""
    first_is_dead = make_network()
    hosts = " ".join(f"--host v{voter}.example" for voter in VOTERS)
    run(f"trex init c --voters 3 {hosts} --listen-host 0.0.0.0 --stream unicast --format")
    os.environ["TREX_CONFIG"] = str(Path("c/cluster.toml").resolve())
    voters = {each: start(stack, f"v{each}", f"trex-voter run --id {each}") for each in VOTERS}
    run("trex members join first --deadline 60")
    with timed("a new listener is ready, while both name servers work"):
        start(stack, "old", "trex-listener run --name old --dir old")
        logged("old", "listener.ready")

    first_is_dead.set()
    with timed("a new listener is ready"):
        start(stack, "new", "trex-listener run --name new --dir new")
        logged("new", "listener.ready")
    for command in ("trex status", "trex members join second"):
        with timed(f"`{command}` ends with 0"):
            run(command)
    with timed("`trex doctor` has printed the lines above"):
        subprocess.run(["trex", "doctor"], check=False, timeout=WAIT_S)
    followed = int(logged("old", r"unicast through voter (\d)"))
    offset = len(Path("old.log").read_text())
    with timed("a running listener follows another voter, after its own was killed"):
        voters[followed].kill()
        logged("old", f"unicast through voter [^{followed}]", offset)


def main() -> None:
    """Enter new namespaces, and measure there."""
    if sys.argv[1:] != ["--inside"]:
        inside = [sys.executable, "-m", "benchmarks.listeners.dead_name_server", "--inside"]
        sys.exit(subprocess.call(["unshare", "--net", "--mount", *inside]))
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    with TemporaryDirectory() as folder, chdir(folder), ExitStack() as stack:
        measure(stack)


if __name__ == "__main__":
    main()
