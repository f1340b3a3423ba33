"""Days of a fleet: what deployments and faults cost the programs and servers of the guides.

    python -m benchmarks.fleet [DAY ...] [--version this|0.6.0] [--jobs N] [--logs FOLDER]

Prints a line of JSON for each day and version. All days take about 25 minutes for each version.
Everything runs in namespaces that end with the benchmark. That needs root, `ip` and `nft`.
The day `switchover` also needs `redis-server` and `redis-cli`.

Five machines, which are network namespaces, run the program of examples/follow_ring at three
voters, with a check's default settings. The benchmark adds only a database and switches for faults
to that program. Between days, the fleet is brought back to five healthy machines.

- A router sends 20 requests a second with `pick`, without retries. Each request has a new
  connection, and fails after 2 s.
- The largest share is the part of 1,000 keys that the busiest machine gets.
- A fault is watched for 15 s, unless the day's description says a minute.
- A hung application blocks its event loops, and an overloaded one responds after 5 s.
- Slow starters are loaded one by one, and all begin to serve 15 s after the last.
- Old values count from the moment at which the router sees the member up again.
- For `rest`, one process holds 300 members, whose checks are functions.

On the days of ordinary servers, such as Redis, `trex members join --keep` runs beside each server.
Each of those days has a new cluster, and a grace period of 20 s. A server has one worker, and each
response takes 3 s while it is busy.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Final

import anyio

from benchmarks.fleet.days import DAYS, Figures, Fleet
from benchmarks.fleet.machines import WAIT_S, Voters
from benchmarks.fleet.rest import at_rest
from benchmarks.fleet.router import Router
from benchmarks.fleet.server_days import SERVER_DAYS
from benchmarks.fleet.servers import Site
from tests.helpers import releases
from tests.helpers.releases import ROOT, check_out, environment_of
from trex_paxos.listeners import BlockingListener

RELEASED: Final = "0.6.0"
VERSIONS: Final = (RELEASED, "this")
REST: Final = "rest"
"""This row needs no machines. It runs last, as its members stay."""
ROWS: Final = (*DAYS, REST, *SERVER_DAYS)
CHECK_SETTING: Final = re.compile(r",\s*check_(interval_s|timeout_s|failures)=[\d.]+")
"""Taken out of the guide's program, whose days measure the defaults."""
UNSHARE: Final = ("unshare", "--net", "--pid", "--mount-proc", "--kill-child")
"""When the first process of these namespaces ends, the kernel ends all others."""


def report(day: str, version: str, figures: Figures, aim: str) -> None:
    """Print one row."""
    print(json.dumps({"day": day, "version": version, **figures, "aim": aim}), flush=True)


def measure(version: str, checkout: Path, days: list[str]) -> None:
    """Run ``days`` on one fleet, in the current folder and namespaces."""
    program = CHECK_SETTING.sub("", (checkout / "examples/follow_ring/app.py").read_text())
    voters = Voters()
    with BlockingListener(name="router") as listener:
        listener.wait_ready(WAIT_S)
        router = Router(listener)
        if alone := SERVER_DAYS.get(days[0]):
            report(days[0], version, alone.measure(Site(router, checkout)), alone.aim)
            return
        fleet = Fleet(voters, router, program)
        for name in days:
            if day := DAYS.get(name):
                fleet.mend()
                report(name, version, day.measure(fleet), day.aim)
        if REST in days:
            fleet.keep_only([])
            report(REST, version, anyio.run(at_rest, listener), "no slot is written")


def measure_apart(version: str, days: list[str], logs: Path | None) -> int:
    """Run ``measure`` in new namespaces, with the code of ``version``. Returns the exit code."""
    with TemporaryDirectory() as temporary:
        checkout = ROOT
        if version == RELEASED:
            checkout = check_out(releases.VERSIONS[RELEASED], Path(temporary, "code"))
        environment = os.environ | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "PYTHONPATH": f"{environment_of(checkout)['PYTHONPATH']}:{ROOT}",
            "PYTHONDONTWRITEBYTECODE": "",
        }
        command = [*UNSHARE, sys.executable, "-m", "benchmarks.fleet", *days]
        return subprocess.call(
            [*command, "--version", version, "--inside", str(checkout)],
            cwd=mkdtemp(prefix=f"{version}-{days[0]}-", dir=logs or temporary),
            env=environment,
        )


def main() -> None:
    """Read the command line, and run the days."""
    parser = argparse.ArgumentParser(description="Days of a fleet.")
    parser.add_argument("days", nargs="*", default=list(ROWS), help=", ".join(ROWS))
    parser.add_argument("--version", choices=VERSIONS, help="default: both")
    parser.add_argument("--jobs", type=int, default=1, help="how many clusters run at a time")
    parser.add_argument("--logs", type=Path, help="an existing folder in which the logs stay")
    parser.add_argument("--inside", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := [day for day in options.days if day not in ROWS]:
        parser.error(f"there is no day {unknown[0]!r}. Choose from: {', '.join(ROWS)}")
    if {"cut", "long-cut"}.intersection(options.days) and not shutil.which("nft"):
        parser.error("the days with a cut need `nft`. Install nftables")
    if options.inside:
        measure(options.version, options.inside, options.days)
        return
    versions = [options.version] if options.version else VERSIONS
    on_one_fleet = [day for day in options.days if day not in SERVER_DAYS]
    groups = [on_one_fleet] if on_one_fleet else []
    groups += [[day] for day in options.days if day in SERVER_DAYS]
    with ThreadPoolExecutor(options.jobs) as jobs:
        runs = [
            jobs.submit(measure_apart, version, days, options.logs)
            for version in versions
            for days in groups
        ]
    sys.exit(any(run.result() for run in runs))


if __name__ == "__main__":
    main()
