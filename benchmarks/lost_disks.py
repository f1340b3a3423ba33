"""What a recovery from a listener keeps, and what saving that listener costs.

    python -m benchmarks.lost_disks writes [--rounds 10] [--streams multicast unicast]
    python -m benchmarks.lost_disks store [--mib 2048] [--directory DIR]

``writes``: five voters and two listeners run while 16 writers put new keys. In each round, a backup
is saved, and some seconds later all voters and their archives are killed and their disks deleted.
The cluster is recovered from the backup and the first listener, with the commands for a recovery by
hand. Each round prints the writes that were ``acknowledged`` since the backup, and how many of them
are ``lost``. On one machine, the kernel still delivers whatever a killed voter has sent, and no
link delays it. So a real network can lose more.

``store``: a listener's history is filled with random values until its store has that size. Then
``trex snapshot save --from-listener`` runs while the listener is running, and while it is stopped.
Each line has the ``seconds``, the most space that the copy took (``copy_mib``), and the time of a
plain copy of the store with a sync (``plain_s``).
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from benchmarks.processes import tree
from trex_paxos import connect, connect_blocking
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners.store.saving import SCRATCH_PREFIX

PATIENCE_S = 300
WRITERS = 16
MIB = 1 << 20
TREX, VOTER = "trex_paxos.cli", "trex_paxos.voters"
PATIENT = ("--deadline", str(PATIENCE_S))
SAVE = ("snapshot", "save", "--from-listener", "trusted", *PATIENT)


def run(cluster: LocalCluster, *words: object) -> str:
    """The output of a program, which must succeed."""
    ran = subprocess.run(
        (sys.executable, "-P", "-m", *map(str, words)),
        cwd=cluster.directory,
        env={**os.environ, **cluster.environment},
        capture_output=True,
        text=True,
        timeout=2 * PATIENCE_S,
        check=False,
    )
    if ran.returncode:
        sys.exit(f"{words} exited with {ran.returncode}: {ran.stderr}")
    return ran.stdout


def catch_up(cluster: LocalCluster, listener: str) -> None:
    """Wait until a listener has stored every write."""
    cluster.children[listener].wait_for_line("listener.started", PATIENCE_S)
    query = ("sql", "--dir", listener, "--read", "linearizable", "SELECT 1")
    run(cluster, TREX, *query, *PATIENT)


async def write_until_destroyed(cluster: LocalCluster, prefix: str, seconds: float) -> set[str]:
    """Write for ``seconds``, and kill all voters meanwhile. Returns the acknowledged keys."""
    acknowledged: set[str] = set()
    keys = (f"{prefix}{number}" for number in itertools.count())
    pids = [pid for voter in cluster.voter_ids for pid in tree(cluster.voter(voter).pid)]
    async with connect(cluster.config_path, deadline_s=PATIENCE_S) as client:

        async def write() -> None:
            for key in keys:
                await client.put(key, "x")
                acknowledged.add(key)

        await client.get("any")
        writers = [asyncio.create_task(write()) for _ in range(WRITERS)]
        await asyncio.sleep(seconds)
        for number in (signal.SIGSTOP, signal.SIGKILL):  # so that none notices the end of another
            for pid in pids:
                os.kill(pid, number)
        failed, _ = await asyncio.wait(writers, timeout=1)  # for the responses on their way
        for writer in writers:
            writer.cancel()
        await asyncio.wait(writers)
        for writer in failed:
            writer.result()
    return acknowledged


def recover(cluster: LocalCluster) -> None:
    """Give all voters new disks, and the data of the backup and the trusted listener."""
    first, *others = cluster.voter_ids
    for voter in cluster.voter_ids:
        cluster.voter(voter).wait(PATIENCE_S)
        shutil.rmtree(cluster.directory / f"voter-{voter}")
    for voter in others:
        run(cluster, VOTER, "format", "--id", voter)
    run(cluster, TREX, *SAVE, "listener.backup")
    (cluster.directory / "revoked.json").write_text("[]")
    seeds = ("--seed", "hourly.backup", "--seed", "listener.backup", "--revoked", "revoked.json")
    run(cluster, VOTER, "recover", "--id", first, *seeds, "--accept-loss")
    cluster.start_voters()
    run(cluster, TREX, "voters", "add", *map(cluster.client_address, others), *PATIENT)


def writes(directory: Path, stream: str, rounds: int, seconds: float) -> None:
    """Print what each of ``rounds`` recoveries has lost."""
    chance = random.Random(0)
    with LocalCluster(directory / stream, 5) as cluster:
        text = cluster.config_path.read_text()
        text, count = re.subn(r"(?m)^(# )?mode = .*", f'mode = "{stream}"', text)
        assert count == 1, "the cluster file has one line for the stream's mode"
        cluster.config_path.write_text(text)
        cluster.start_voters()
        listeners = [cluster.start_listener(name) for name in ("trusted", "other")]
        for number in range(1, rounds + 1):
            run(cluster, TREX, "snapshot", "save", "hourly.backup", *PATIENT)
            for listener in listeners:
                catch_up(cluster, listener.name)
            prefix, load_s = f"round-{number}/", seconds * chance.uniform(0.5, 1.5)
            acknowledged = asyncio.run(write_until_destroyed(cluster, prefix, load_s))
            recover(cluster)
            with connect_blocking(cluster.config_path, deadline_s=PATIENCE_S) as client:
                lost = acknowledged - {entry.key for entry in client.list(prefix)}
            line = {"stream": stream, "round": number, "acknowledged": len(acknowledged)}
            print(json.dumps(line | {"lost": len(lost)}), flush=True)


def size_bytes(directory: Path, pattern: str) -> int:
    """The size of the matching files, which may be disappearing."""
    total = 0
    for path in directory.glob(pattern):
        with suppress(FileNotFoundError):
            total += path.stat().st_size
    return total


def measure_saving(cluster: LocalCluster, state: str) -> None:
    """Print the time and the space of one backup of the trusted listener."""
    directory, peak_bytes = cluster.directory / "trusted", 0
    began_s = time.monotonic()
    saving = cluster.start("saving", TREX, *SAVE, cluster.directory / "listener.backup")
    while saving.running and time.monotonic() < began_s + PATIENCE_S:
        peak_bytes = max(peak_bytes, size_bytes(directory, f"{SCRATCH_PREFIX}*/*"))
        time.sleep(0.01)
    if saving.wait(1):
        sys.exit(saving.output)
    saved_s = time.monotonic()
    plain = shutil.copyfile(directory / "store.duckdb", cluster.directory / "plain")
    with plain.open("rb") as file:
        os.fsync(file.fileno())
    line = {
        "listener": state,
        "store_mib": round(size_bytes(directory, "store.duckdb*") / MIB),
        "copy_mib": round(peak_bytes / MIB),
        "seconds": round(saved_s - began_s, 1),
        "plain_s": round(time.monotonic() - saved_s, 1),
    }
    plain.unlink()
    print(json.dumps(line), flush=True)


def store(directory: Path, mib: int) -> None:
    """Print what it costs to save a store of ``mib`` MiB."""
    with LocalCluster(directory, 1) as cluster:
        cluster.start_voters()
        place = cluster.directory / "trusted"
        words = ("run", "--name", "trusted", "--dir", place, "--history", "all")
        listener = cluster.start("trusted", "trex_paxos.listeners", *words)
        with connect_blocking(cluster.config_path, deadline_s=PATIENCE_S) as client:
            catch_up(cluster, "trusted")
            for _ in range(mib):  # each pass adds more than 1 MiB
                if size_bytes(place, "store.duckdb*") >= mib * MIB:
                    break
                for number in range(min(max(mib, 16), 512)):
                    client.put(f"key-{number % 100}", os.urandom(50_000).hex())
                catch_up(cluster, "trusted")
        measure_saving(cluster, "running")
        listener.terminate(PATIENCE_S)
        measure_saving(cluster, "stopped")


def main() -> None:
    """Run the chosen scene."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    streams = ["multicast", "unicast"]
    parser.add_argument("scene", choices=["writes", "store"])
    parser.add_argument("--directory", type=Path)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=3, help="the mean duration of a load")
    parser.add_argument("--streams", nargs="+", choices=streams, default=streams)
    parser.add_argument("--mib", type=int, default=2048)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.directory) as directory:
        if options.scene == "store":
            store(Path(directory), options.mib)
        else:
            for stream in options.streams:
                writes(Path(directory), stream, options.rounds, options.seconds)


if __name__ == "__main__":
    main()
