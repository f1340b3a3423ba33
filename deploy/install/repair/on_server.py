"""The steps that run on a server, as root. ``server.py`` sends this file's text to ``python3 -c``.

The arguments are the name of a step and its keyword arguments in JSON. The result is printed as
JSON, and messages go to stderr. This file must work where TRex is missing or broken, so it imports
only the standard library. Every step is idempotent.
"""

from __future__ import annotations

import fcntl
import itertools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any, Final

ETC: Final = Path("/etc/trex")
DATA: Final = Path("/var/lib/trex")
BACKUPS: Final = Path("/var/lib/trex-backup")
UNITS: Final = Path("/etc/systemd/system")
TREX: Final = "/usr/local/bin/trex"
VOTER: Final = "/usr/local/bin/trex-voter"
CANNOT_READ_JOURNAL: Final = 3
"""The exit code of ``trex-voter`` for a fault of the journal or the disk."""
LIFE_SLOTS: Final = 1 << 32
"""Every cluster starts at a multiple of this slot number, as in ``trex_core/seed.py``."""


class StepError(Exception):
    """A step cannot continue. The text is for the operator."""


def dated_name(directory: Path, name: str) -> Path:
    """An unused path in ``directory`` for something that is in the way."""
    stem = f"old-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}-{name}"
    paths = (directory / (f"{stem}.{count}" if count else stem) for count in itertools.count())
    return next(path for path in paths if not os.path.lexists(path))


def _say(text: str) -> None:
    print(f"{os.uname().nodename}: {text}", file=sys.stderr)


def _run(*command: str | Path) -> None:
    if code := subprocess.call(command, stdin=DEVNULL, stdout=sys.stderr):
        raise StepError(f"`{' '.join(map(str, command))}` exited with {code}.")


def _output(*command: str | Path) -> str:
    """The output of a program, which is empty if the program is missing."""
    try:
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    except FileNotFoundError:
        return ""


def _sync(*paths: Path) -> None:
    if existing := [path for path in paths if path.exists()]:
        _run("sync", "--file-system", *existing)


def _enabled(*prefixes: str) -> list[str]:
    """The enabled units whose names start with one of ``prefixes``."""
    names = {link.name for link in UNITS.glob("*.wants/trex-*")}
    return sorted(name for name in names if name.startswith(prefixes))


def _is_mount_point(path: Path) -> bool:
    # Unlike os.path.ismount, this also recognizes a bind mount.
    return bool(_output("findmnt", "--noheadings", "--mountpoint", path))


def _contents(directory: Path) -> list[Path]:
    found = directory.iterdir() if directory.is_dir() else ()
    return sorted(path for path in found if path.name != "lost+found")


def _move_into_subdirectory(directory: Path, paths: list[Path], name: str) -> None:
    if paths:
        target = dated_name(directory, name)
        target.mkdir()
        for path in paths:
            path.rename(target / path.name)
        _say(f"The old contents of {directory} are now in {target}.")


def _empty(directory: Path) -> None:
    """Set the contents of ``directory`` aside on the same disk, and leave the directory itself."""
    directory = directory.resolve()
    contents = [path for path in _contents(directory) if not path.name.startswith("old-")]
    mounted = [path for path in contents if _is_mount_point(path)]
    if mounted or _is_mount_point(directory):
        movable = [path for path in contents if path not in mounted]
        _move_into_subdirectory(directory, movable, directory.name)
    elif _contents(directory):
        before, target = directory.stat(), dated_name(directory.parent, directory.name)
        directory.rename(target)
        directory.mkdir(before.st_mode & 0o777)
        os.chown(directory, before.st_uid, before.st_gid)
        _say(f"{directory} is now {target}.")
    _sync(directory)


def _own_cluster_file() -> dict[str, Any]:
    try:
        return tomllib.loads((ETC / "cluster.toml").read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return {}


def _directories(text: str, voter: int) -> tuple[Path, Path]:
    """A voter's data directory and journal directory, according to a cluster file."""
    entry = next(each for each in tomllib.loads(text)["voters"] if each["id"] == voter)
    directory, journal = ETC / entry["directory"], entry.get("journal_directory")
    return directory, ETC / journal if journal else directory / "journal"


def _text_in_use(text: str, voter: int) -> str:
    """The server's own cluster file, whose directories may differ from those in the operator's file
    ``text``. If the server's file is missing, corrupt or for another cluster, this is ``text``."""
    own = _own_cluster_file()
    is_listed = any(each.get("id") == voter for each in own.get("voters", ()))
    if is_listed and own.get("cluster_id") == tomllib.loads(text)["cluster_id"]:
        return (ETC / "cluster.toml").read_text(encoding="utf-8")
    return text


@contextmanager
def _as_file(text: str) -> Iterator[str]:
    # It must be in /etc/trex, because directories are relative to the cluster file.
    ETC.mkdir(exist_ok=True)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=ETC, prefix=".cluster.") as file:
        file.write(text)
        file.flush()
        yield file.name


def _salvage_command(config: str, voter: int) -> tuple[str, ...]:
    return VOTER, "salvage", "--config", config, "--id", str(voter), "--out", "-"


def _is_running(voter: int, journal: Path) -> bool:
    if _output("systemctl", "is-active", f"trex-voter@{voter}") == "active":
        return True
    descriptor = os.open(journal, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:  # the voter is still starting, or was started by hand
        return True
    finally:
        os.close(descriptor)
    return False


def is_installed() -> bool:
    """True if this server has a version of TRex that runs."""
    return (UNITS / "trex-voter@.service").exists() and bool(_output(VOTER, "--version"))


def other_cluster(cluster_id: str) -> list[str]:
    """The enabled units, if this server's cluster file is for another cluster."""
    is_other = _own_cluster_file().get("cluster_id", cluster_id) != cluster_id
    return _enabled("trex-") if is_other else []


def enabled_voters() -> list[int]:
    """The ids of the voters that start when this server boots."""
    return [int(unit.partition("@")[2].partition(".")[0]) for unit in _enabled("trex-voter@")]


def journal_elsewhere(text: str, voter: int) -> str:
    """The voter's journal, if the cluster file ``text`` gives the voter other directories."""
    own, sent = _directories(_text_in_use(text, voter), voter), _directories(text, voter)
    is_same = [path.resolve() for path in own] == [path.resolve() for path in sent]
    return "" if is_same or not any(own[1].glob("*.journal")) else str(own[1])


def examine(text: str, voter: int) -> dict[str, object]:
    """The state of a voter's journal, as ``server.Journal`` describes it, and its snapshots."""
    text = _text_in_use(text, voter)
    directory, journal = _directories(text, voter)
    snapshots = sorted(map(str, (directory / "snapshots").glob("[0-9]" * 16 + ".snapshot")))
    return {"state": _journal_state(text, voter, directory, journal), "snapshots": snapshots}


def _journal_state(text: str, voter: int, directory: Path, journal: Path) -> str:
    if not any(journal.glob("*.journal")):
        return "missing"
    if (directory / "FENCED").exists():
        return "unusable"
    if _is_running(voter, journal):
        return "running"
    if not is_installed():
        return "unchecked"
    # Salvaging reads what a start would read. `verify` also fails for a segment that is not needed.
    with (
        _as_file(text) as config,
        subprocess.Popen(_salvage_command(config, voter), stdout=PIPE, stderr=DEVNULL) as salvaging,
    ):
        verify = (TREX, "snapshot", "verify", "--json", "-")
        summary = subprocess.run(verify, stdin=salvaging.stdout, capture_output=True, check=False)
    if salvaging.returncode == CANNOT_READ_JOURNAL:
        return "unusable"
    if salvaging.returncode or summary.returncode:
        return "unchecked"
    (row,) = json.loads(summary.stdout)
    return "blank" if row["slot"] % LIFE_SLOTS == 0 and not row["accepted"] else "intact"


def salvage(text: str, voter: int) -> None:
    """Write a stopped voter's data to stdout, and exit with the code of ``trex-voter``."""
    with _as_file(_text_in_use(text, voter)) as config:
        sys.exit(subprocess.call(_salvage_command(config, voter)))


def stop_voter(voter: int, disables: bool) -> None:
    """Stop a voter. If ``disables`` is set, it does not start at the next boot either."""
    if (UNITS / "trex-voter@.service").exists():
        _run("systemctl", *(("disable", "--now") if disables else ("stop",)), f"trex-voter@{voter}")
        _sync(UNITS)


def start_voter(voter: int, restarts: bool) -> None:
    """Start a voter, now and at every boot."""
    _run("systemctl", "enable", f"trex-voter@{voter}")
    _sync(UNITS)
    _run("systemctl", "restart" if restarts else "start", f"trex-voter@{voter}")


def clear_voter(text: str, voter: int, neighbours: list[int]) -> None:
    """Stop a voter, and set its data aside. ``neighbours`` are the voters that belong on this
    server. Any other voter is left over from earlier, and is stopped because it may hold the ports.
    """
    for each in sorted((set(enabled_voters()) - set(neighbours)) | {voter}):
        stop_voter(each, disables=True)
    directory, journal = _directories(text, voter)
    if journal.is_dir() and _is_running(voter, journal):
        raise StepError(f"Voter {voter} is running outside of its systemd unit. Stop it.")
    if _contents(journal) and _is_mount_point(journal):
        # A journal's directory must be empty, so the old files cannot stay on that disk.
        raise StepError(
            f"The journal's directory {journal} is a mount point. Move everything in it, except "
            f"lost+found, to another disk, for example to {dated_name(DATA, 'journal')}."
        )
    if journal.parent != directory:
        _empty(journal)
    _empty(directory)


def format_voter(text: str, voter: int, has_seed: bool) -> None:
    """Create the empty journal of a voter that :func:`clear_voter` has cleared."""
    directories = _directories(text, voter)
    for directory in directories:
        with suppress(FileNotFoundError):  # the root of a new disk belongs to root
            shutil.chown(directory, "trex", "trex")
    seed = ("--seed", str(ETC / "life.seed")) if has_seed else ()
    _run(VOTER, "format", "--config", ETC / "cluster.toml", "--id", str(voter), *seed)
    _sync(*directories)


def _followers() -> list[str]:
    return _enabled("trex-listener@", "trex-render@", "trex-agent.")


def leave_old_cluster(cluster_id: str) -> None:
    """Stop the listeners and the agent, and set the old cluster's stores and backups aside."""
    if units := _followers():
        _run("systemctl", "stop", *units)
    marker = ETC / "switched-to"  # so that a repetition leaves the new cluster's files alone
    # Until the new cluster file arrives, a reboot makes the listeners create old stores again.
    has_new_file = _own_cluster_file().get("cluster_id") == cluster_id
    if has_new_file and marker.exists() and marker.read_text() == cluster_id:
        return
    for unit in _enabled("trex-listener@"):
        _empty(DATA / f"listener-{unit.partition('@')[2].removesuffix('.service')}")
    _empty(DATA / "agent")
    # trex-backup would count these among its own backups, and prune them.
    _move_into_subdirectory(BACKUPS, sorted(BACKUPS.glob("trex-*.backup")), "backups")
    _sync(BACKUPS)
    ETC.mkdir(exist_ok=True)
    marker.write_text(cluster_id)
    _sync(ETC)


def join_new_cluster() -> bool:
    """Start the listeners and the agent, and make a first backup if this server makes the backups.
    Returns True if the server has a proxy agent, which is left to the operator."""
    if units := _followers():
        _run("systemctl", "start", *units)
    if _enabled("trex-backup.timer"):
        # `start` would only wait for a run that is still trying to reach the old cluster.
        _run("systemctl", "restart", "trex-backup")
    return bool(_enabled("trex-proxy-agent."))


def list_backups() -> list[str]:
    """The hourly backups, including those that a recovery has set aside."""
    paths = (*BACKUPS.glob("trex-*.backup"), *BACKUPS.glob("old-*/trex-*.backup"))
    return [str(path) for path in paths]


_STEPS: Final[tuple[Callable[..., object], ...]] = (
    is_installed,
    other_cluster,
    enabled_voters,
    journal_elsewhere,
    examine,
    salvage,
    stop_voter,
    start_voter,
    clear_voter,
    format_voter,
    leave_old_cluster,
    join_new_cluster,
    list_backups,
)

if __name__ == "__main__":
    os.umask(0o022)
    step = next(each for each in _STEPS if each.__name__ == sys.argv[1])
    try:
        print(json.dumps(step(**json.loads(sys.argv[2]))))
    except (StepError, OSError) as failure:
        _say(str(failure))
        sys.exit(1)
