"""What a large ring costs an application and an operator's tools, beside the last release.

    python -m benchmarks.listeners.large_ring [--sizes 2000x384 10000x64] [--only start store]

Each size is MEMBERSxTOKENS: one named ring over three zones, at one voter of this code. Prints a
JSON line for each figure, with the values of this code and of the last release, and their ratio.
Each value is from one run in a new process. Stalls are wall times, so they need an idle machine.
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

from benchmarks.apart import code_of
from benchmarks.dashboard.dash import PROGRAMS, Dash, say
from benchmarks.listeners.large_ring.probes import RING, WAIT_S, Figures
from benchmarks.processes import cpu_s
from tests.helpers.releases import ROOT
from trex_paxos import connect
from trex_paxos.dashboard.local import LocalCluster

WRITERS = 32
REPLACED_SHARE = 1.05
"""A little more than all members, so that work which is due once per round is included."""
REPLACING_S = 15.0
CALM_S, CALM_SHARE = 6, 0.15
"""The dashboard has started once it has used less than this share of a core for so long. Its store
may begin only after 5 s."""


async def fill(members: int, tokens: int) -> None:
    """Create the ring with its members."""
    async with connect(deadline_s=WAIT_S) as client:

        async def join(first: int) -> None:
            for at in range(first, members, WRITERS):
                address = f"127.0.0.1:{10_000 + at}"
                await client.join(f"{RING}/m{at:05}", address=address, zone=f"z{at % 3}")

        await client.rings.create(RING, prefix=f"{RING}/", tokens_per_weight=tokens)
        await asyncio.gather(*map(join, range(WRITERS)))


async def replace_all(seconds: float) -> None:
    """Replace the members by ones with new ids, at an even pace."""
    async with connect(deadline_s=WAIT_S) as client:
        names = [member.id for member in await client.members(ring=RING)]
        count, began_s = int(REPLACED_SHARE * len(names)) + 1, time.monotonic()

        async def replace(first: int) -> None:
            for done in range(count):
                if (at := done % len(names)) % WRITERS == first:
                    await asyncio.sleep(began_s + seconds * done / count - time.monotonic())
                    await client.leave(names[at])
                    names[at] = f"{RING}/n{time.time_ns()}-{at}"
                    await client.join(names[at], zone=f"z{at % 3}")

        await asyncio.gather(*map(replace, range(WRITERS)))


def probe(name: str, meanwhile: Callable[[], object] | None = None) -> Figures:
    """Run the function ``name`` of ``probes`` in a new process and an empty directory."""
    code = f"from benchmarks.listeners.large_ring.probes import run; run({name!r})"
    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen(
            [sys.executable, "-c", code], cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as process,
    ):
        assert process.stdout is not None
        if meanwhile and process.stdout.readline():
            meanwhile()
        output, _ = process.communicate()
    if process.returncode:
        sys.exit(f"The probe {name} has failed")
    return dict(json.loads(output))


def trex_ring() -> Figures:
    """The CPU time of ``trex ring``."""
    before_s = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    command = PROGRAMS / "trex", "ring", "--ring", RING, "--deadline", str(WAIT_S)
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return {"trex_ring_cpu_s": sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before_s}


def dashboard() -> Figures:
    """The CPU time of ``trex-dash`` until it shows the tab Members and has nothing left to do."""
    with closing(Dash(Path(os.environ["TREX_CONFIG"]))) as dash:
        dash.drawn.wait(WAIT_S)
        used_s, calm_s = 0.0, 0
        for _ in range(int(WAIT_S)):
            dash.press("3")
            time.sleep(1)
            if dash.process.poll() is not None:
                break
            before_s, used_s = used_s, cpu_s([dash.process.pid])
            calm_s = calm_s + 1 if used_s - before_s < CALM_SHARE else 0
            if calm_s == CALM_S:
                return {"dashboard_start_cpu_s": used_s}
    sys.exit(f"trex-dash has exited, or is still busy after {WAIT_S:g} s")


def main() -> None:
    """Run the benchmark."""
    parts: dict[str, Callable[[], Figures]] = {
        "start": partial(probe, "start"),
        "picking": partial(probe, "picking"),
        "trex-ring": trex_ring,
        "store": partial(probe, "store"),
        "dashboard": dashboard,
        # Last, because it makes the log longer.
        "replacing": lambda: probe("replacing", lambda: asyncio.run(replace_all(options.seconds))),
    }
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", nargs="+", default=["2000x384", "10000x64"])
    parser.add_argument("--only", nargs="+", default=parts, choices=parts)
    parser.add_argument("--seconds", type=float, default=REPLACING_S, help="to replace all members")
    options = parser.parse_args()
    for name in [name for name in os.environ if name.startswith("TREX_")]:
        del os.environ[name]  # a variable such as TREX_CREDENTIALS would change the programs
    with tempfile.TemporaryDirectory() as scratch:
        codes = {release: code_of(release, Path(scratch)) for release in ("last", "this")}
        for code in codes.values():  # or else the first start would pay for compiling
            for folder in (Path(code) / "trex_paxos").glob("*/"):
                compileall.compile_dir(folder, quiet=1)
        for size in options.sizes:
            with LocalCluster(Path(scratch) / size, voters=1) as cluster:
                cluster.start_voters()
                os.environ.update(cluster.environment)
                asyncio.run(fill(*map(int, size.split("x"))))
                for part in (part for name, part in parts.items() if name in options.only):
                    found = {}
                    for release, code in codes.items():
                        os.environ["PYTHONPATH"] = f"{code}:{ROOT}"
                        found[release] = part()
                    for figure, this in found["this"].items():
                        last = found["last"][figure]
                        values = {"this": this, "last": last, "ratio": this / last}
                        say(size=size, figure=figure, **{k: round(v, 3) for k, v in values.items()})


if __name__ == "__main__":
    main()
