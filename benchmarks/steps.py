"""Where the CPU time of one write goes: at the leader, a follower, the client, a listener.

Five voters and a listener with a store run under the load of ``benchmarks.peers``. Each process
samples its own stack, and charges the time to the innermost function that STEPS names. Prints a
Markdown table of microseconds for one write; the follower's are the mean of all four.

On two cores, a few clients fill the machine, so the CPU time of a write decides the rate.

- With one client, each write bears the whole fixed cost of a batch. It passes through the client,
  the leader, two followers and the leader again. Each has just woken, and runs Python several times
  slower than in a loop. The voters also share one disk, and Linux often runs their syncs one after
  the other.
- With many clients, what remains for each write is TLS and TCP on its connection, and applying it
  at every voter. The one Python process of all clients takes a large share of the cores too.

    python -m benchmarks.steps [--clients 64] [--seconds 10]
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from benchmarks.peers.systems import SERVERS, START_S, within
from trex_paxos.dashboard.local import LocalCluster

LOOP, THREADS = "event loop, reading TCP and TLS", "threads: journal, snapshots, DuckDB"
STEPS = {
    "decode and check requests or replies": (
        "FrameConnection.data_received",
        "_Link.data_received",
    ),
    "build and encode the command": ("Voter._propose", "Client.put", "LeaderConnection._send"),
    "receive and open datagrams": ("Transport.drain", "Source._drain", "Source.take"),
    "consensus or learner, hash chain": ("Voter._fold", "ListenerReplica._learn"),
    "check the invariants": ("check_step",),
    "seal and send to voters": ("Transport.send",),
    "write and sync the journal": ("Voter._write",),
    "apply": ("Voter._apply", "ListenerReplica._apply"),
    "write TLS and TCP": ("ClientServer.flush", "ClientConnection.flush", "_Link.write"),
    "sign and multicast": ("StreamScheduler.publish",),
    "the rest of a turn": ("Voter._turn", "ListenerReplica._turn"),
}
SAMPLER = """
import collections, json, os, signal, time
used, last = collections.Counter(), []
def sample(_number, frame):
    while frame is not None and (frame.f_code.co_qualname not in NAMES or frame.f_lasti <= 2):
        frame = frame.f_back  # a signal that came before a call is handled at its first instruction
    main, whole = time.thread_time(), time.process_time()
    used[NAMES[frame.f_code.co_qualname] if frame else LOOP] += main - last[0]
    used[THREADS] += whole - last[1] - (main - last[0])
    last[:] = main, whole
def switch(_number, _frame):
    signal.setitimer(signal.ITIMER_PROF, 0 if last else 0.001, 0.001)
    if last:
        with open(f"{__file__}.{os.getpid()}.new", "w") as file:
            json.dump(used, file)
        os.rename(file.name, file.name[:-4])
    last[:] = time.thread_time(), time.process_time()
signal.signal(signal.SIGPROF, sample)
signal.signal(signal.SIGUSR2, switch)
"""


def measure(place: Path, clients: int, seconds: float) -> dict[str, Counter[str]]:
    """Microseconds for one write, by process and step."""
    names = {name: step for step, some in STEPS.items() for name in some}
    shim = place / "sitecustomize.py"
    shim.write_text(f"NAMES, LOOP, THREADS = {(names, LOOP, THREADS)!r}{SAMPLER}")
    os.environ["PYTHONPATH"] = str(place)
    with LocalCluster(place, SERVERS) as cluster:
        cluster.start_voters()
        cluster.start_listener("listener").wait_for_line("listener.ready", START_S)
        load = ("write", cluster.config_path, clients, clients, 256, seconds)
        command = [sys.executable, "-m", "benchmarks.peers.load", *map(str, load)]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
        ) as client:
            client.stdout.readline()
            pids = [*(child.pid for child in cluster.children.values()), client.pid]
            for pid in pids:
                os.kill(pid, signal.SIGUSR2)
            client.stdin.write(b"\n")
            writes = json.loads(client.stdout.readline())["writes"]
            for pid in pids:
                os.kill(pid, signal.SIGUSR2)
            used = [json.loads(within(START_S, Path(f"{shim}.{pid}").read_text)) for pid in pids]
    *voters, listener, caller = (
        Counter({k: s * 1e6 / writes for k, s in each.items()}) for each in used
    )
    *followers, leader = sorted(voters, key=Counter.total)
    follower = Counter(
        {step: us / len(followers) for step, us in sum(followers, Counter()).items()}
    )
    return {"leader": leader, "follower": follower, "client": caller, "listener": listener}


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--seconds", type=float, default=10.0)
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as scratch:
        found = measure(Path(scratch), asked.clients, asked.seconds)
    print(f"| µs for one write | {' | '.join(found)} |\n{'| --- ' * (len(found) + 1)}|")
    for step in (LOOP, *STEPS, THREADS):
        print(f"| {step} | {' | '.join(str(round(each[step]) or '') for each in found.values())} |")
    print(f"| **all** | {' | '.join(str(round(each.total())) for each in found.values())} |")


if __name__ == "__main__":
    main()
