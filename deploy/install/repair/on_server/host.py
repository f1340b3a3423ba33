"""What all steps need: the server's paths, its programs, and the cluster that it belongs to."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path
from subprocess import DEVNULL
from typing import Final

from repair.on_server.paths import exists, matching

ETC: Final = Path("/etc/trex")
DATA: Final = Path("/var/lib/trex")
BACKUPS: Final = Path("/var/lib/trex-backup")
UNITS: Final = Path("/etc/systemd/system")
VOTER_NAME: Final = re.compile(r"voter-\d+")


class StepError(Exception):
    """A step cannot continue. The text is for the operator."""


def say(text: str) -> None:
    """Print a message for the operator."""
    print(f"{os.uname().nodename}: {text}", file=sys.stderr)


def run(*command: str | Path) -> None:
    """Run a program, which must succeed."""
    if code := subprocess.call(command, stdin=DEVNULL, stdout=sys.stderr):
        raise StepError(f"`{' '.join(map(str, command))}` exited with {code}.")


def output(*command: str | Path) -> str:
    """The output of a program, which is empty if the program is missing."""
    try:
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    except FileNotFoundError:
        return ""


def sync(*paths: Path) -> None:
    """Flush the file systems that hold ``paths``."""
    if existing := [path for path in paths if exists(path)]:
        run("sync", "--file-system", *existing)


def enabled(*prefixes: str) -> list[str]:
    """The enabled units whose names start with one of ``prefixes``."""
    targets = matching(UNITS, "*.wants")
    names = {link.name for each in targets for link in matching(each, "trex-*")}
    return sorted(name for name in names if name.startswith(prefixes))


def cluster_id_in(directory: Path) -> str:
    """The id in the directory's cluster file, even if other lines are corrupt. Empty if none."""
    try:
        text = (directory / "cluster.toml").read_text(encoding="utf-8-sig", errors="replace")
    except FileNotFoundError:
        return ""
    found = re.search(r"""^\s*cluster_id\s*=\s*["'](\w+)""", text, re.MULTILINE)
    return found[1] if found else ""


def owner() -> dict[str, object]:
    """The cluster that this server belongs to, as ``ssh.Owner`` describes it."""
    names = [path.name for path in matching(ETC / "credentials", "*")]
    applications = [each for each in names if each != "listener" and not VOTER_NAME.fullmatch(each)]
    return {"id": cluster_id_in(ETC), "units": enabled("trex-"), "applications": applications}
