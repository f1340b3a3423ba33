"""The long runs. The short form takes about 20 minutes on two cores, and the other takes a night.

The run goes on after a failed part, and fails at the end. Ctrl-C ends it.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from typing import NamedTuple

from tests.helpers.releases import ROOT
from tests.simulate.catalogue import SIMULATORS


class Part(NamedTuple):
    """``python -m`` runs ``command``. Each form adds its own words, or leaves the part out."""

    command: str
    short: str | None = None
    night: str = ""
    night_variables: tuple[tuple[str, str], ...] = ()


PYTEST = "pytest -q -s --timeout 3600"
PARTS = {
    "exhaustive": Part(
        f"{PYTEST} tests/core/paxos/test_exhaustive.py", night_variables=(("TREX_WIDE", "1"),)
    ),
    "long-tests": Part("pytest -q --long -m long"),
    "uvloop": Part(
        "pytest -q -n 4 --loop uvloop tests/voters tests/client tests/listeners tests/dashboard "
        "tests/cli tests/health tests/admin tests/agent"
    ),
    "search": Part("tests.search --ballots 3 --slots 2", "--cpu-s 20", "--cpu-s 1800"),
    **{
        name: Part(
            f"tests.simulate {name}", f"--seeds {each.short_seeds}", f"--seeds {each.night_seeds}"
        )
        for name, each in SIMULATORS.items()
    },
    "stacks": Part("tests.add_ons.partitions.looks", "1000", "100000"),
    # The short form goes on where tests/fuzz/test_fuzz.py ends.
    "fuzz": Part("tests.fuzz", "--first 1500 --cases 1500", "--cases 1000000"),
    "journal": Part("tests.adversary.journal"),
    "flood": Part("tests.adversary", "--datagrams 50000", "--datagrams 1000000"),
    "stolen-key": Part(
        f"{PYTEST} tests/e2e/security/test_adversary.py -k stole",
        night_variables=(("TREX_TEST_ATTACK_S", "300"),),
    ),
    "linear": Part("tests.linear", "--minutes 5", "--minutes 30"),
}


def passes(name: str, form: str) -> bool:
    part = PARTS[name]
    command = f"{part.command} {getattr(part, form)}".split()
    variables = dict(part.night_variables) if form == "night" else {}
    print(f"\n== {name}: python -m", *command, flush=True)
    began_s = time.monotonic()
    ran = subprocess.run([sys.executable, "-m", *command], cwd=ROOT, env=os.environ | variables)
    verdict = "FAILED" if ran.returncode else "passed"
    print(f"== {name}: {verdict}, in {time.monotonic() - began_s:.0f} s", flush=True)
    return ran.returncode == 0


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser("just soak", description=__doc__)
    parser.add_argument("form", choices=("short", "night"))
    parser.add_argument("parts", nargs="*", metavar="PART", help=", ".join(PARTS))
    given = parser.parse_args(arguments)
    possible = [name for name, part in PARTS.items() if getattr(part, given.form) is not None]
    if not set(given.parts) <= set(possible):
        parser.error(f"the parts of `{given.form}` are {', '.join(possible)}")
    failed = [name for name in given.parts or possible if not passes(name, given.form)]
    if failed:
        print(f"\nThese parts have failed: {', '.join(failed)}")
        print(f"To run them again: just soak {given.form}", *failed)
        return 1
    print("\nAll parts have passed.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
