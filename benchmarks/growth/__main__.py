"""Whether ten times the input costs a restore, a recovery, a template or a package at most fifteen
times as much.

    python -m benchmarks.growth

Each size has a new cluster of three voters, with 20,000 or almost 200,000 keys, and 1,000 or 10,000
members. A step is one whole process, so its figures include the start. Prints a JSON line for each
step, with the seconds at both sizes, and the process's own CPU time. Exits with 1 if either has
grown too much. It needs Node.js and Go.
"""

from __future__ import annotations

import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from itertools import batched
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.agent_writes import Link
from benchmarks.processes import START_S
from tests.helpers.waiting import until
from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters import BlockingClient, do

HERE: Final = Path(__file__).parent
PROGRAMS: Final = Path(sys.executable).parent
GROWTH_MAX: Final = 15
STEP_S: Final = 600
TEMPLATE: Final = "{% for each in serving() %}server {{ each.address }};\n{% endfor %}"


class Size(NamedTuple):
    """The input. The larger one leaves room below the limit of 200,000 keys."""

    keys: int
    members: int


SIZES: Final = Size(19_990, 1_000), Size(199_900, 10_000)
type Step = tuple[str, tuple[str | Path, ...]]


def _put_all(client: BlockingClient, size: Size, value: str) -> None:
    for numbers in batched(range(size.keys), 1_000, strict=False):
        client.txn(then=[do.put(f"app/{each}", value * 100) for each in numbers])


def _steps(cluster: LocalCluster, size: Size, go_program: Path) -> Iterator[Step]:
    """Prepare each step, and yield its name and its command."""
    folder, trex = cluster.directory, PROGRAMS / "trex"
    cluster.start_voters()
    with connect_blocking(cluster.config_path, cluster.credentials(), deadline_s=STEP_S) as client:
        _put_all(client, size, "a")
        for numbers in batched(range(size.members), 500, strict=False):
            client.txn(then=[do.join(f"web-{n}", address=f"host-{n}:80") for n in numbers])
        yield "snapshot save", (trex, "snapshot", "save", "saved.backup")
        _put_all(client, size, "b")
        yield "snapshot restore", (trex, "snapshot", "restore", "saved.backup", "--yes")

    (folder / "template").write_text(TEMPLATE)
    yield "render", (trex, "render", "template", "--to", "rendered", "--once")
    assert len((folder / "rendered").read_text().splitlines()) == size.members

    socket = folder / "http.sock"
    (folder / "agent.toml").write_text(f'http_write = "unix:{socket}"')
    place = "--run-dir", folder / "run", "--credentials", cluster.credentials()
    cluster.start("agent", "trex_paxos.cli", "agent", "run", folder / "agent.toml", *place)
    until(socket.exists, START_S)
    link = Link(socket)
    until(lambda: link.ask("GET", "ring/pick?key=a")[0] == 200, START_S)
    link.close()
    script, address = ("node", HERE / "caller.mjs"), f"unix:{socket}"
    yield "JavaScript: watch all keys", (*script, address, "watch", str(size.keys))
    yield "JavaScript: follow a ring", (*script, address, "follow", str(size.members))
    yield "JavaScript: 1,000 picks", (*script, address, "pick", "1000")
    yield "Go: watch all keys", (go_program, address, "watch", str(size.keys))
    yield "Go: 1,000 picks", (go_program, address, "pick", "1000")

    cluster.stop()
    for voter in cluster.voter_ids[1:]:
        shutil.rmtree(folder / f"voter-{voter}")
        cluster.format_voter(voter)
    yield "recover", (PROGRAMS / "trex-voter", "recover", "--id", "1", "--accept-loss")
    cluster.start_voters()
    yield "voters add", (trex, "voters", "add", *map(cluster.client_address, cluster.voter_ids))
    with connect_blocking(cluster.config_path, cluster.credentials(), deadline_s=STEP_S) as client:
        last = client.get(f"app/{size.keys - 1}")
        assert last is not None
        assert last.value == "a" * 100


def _children_cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def measure(folder: Path, size: Size, go_program: Path) -> dict[str, tuple[float, float]]:
    """The seconds and the CPU seconds of each step."""
    found = {}
    run = partial(subprocess.run, capture_output=True, text=True, timeout=STEP_S)
    with LocalCluster(folder, 3) as cluster:
        environment = os.environ | cluster.environment | {"TREX_DEADLINE": str(STEP_S)}
        for name, command in _steps(cluster, size, go_program):
            began_s, before_s = time.perf_counter(), _children_cpu_s()
            ran = run(command, env=environment, cwd=folder)
            if ran.returncode:
                sys.exit(f"{name} has failed: {ran.stderr}")
            found[name] = time.perf_counter() - began_s, _children_cpu_s() - before_s
    return found


def main() -> None:
    """Measure both sizes, and compare them."""
    with tempfile.TemporaryDirectory() as scratch:
        go_program = Path(scratch) / "caller"
        subprocess.run(["go", "build", "-o", go_program], cwd=HERE / "caller", check=True)
        small, large = (measure(Path(scratch) / str(each.keys), each, go_program) for each in SIZES)
    worst = 0.0
    for name in small:
        line: dict[str, object] = {"benchmark": "growth", "step": name}
        for unit, first, second in zip(("s", "cpu_s"), small[name], large[name], strict=True):
            line[unit] = [round(first, 2), round(second, 2)]
            line[f"growth_{unit}"] = round(second / first, 1)
            worst = max(worst, second / first)
        print(json.dumps(line))
    sys.exit(worst > GROWTH_MAX)


if __name__ == "__main__":
    main()
