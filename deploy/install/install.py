"""Install TRex on a server, beside the version that runs. ``functions.sh`` runs this file as root.

Each install makes a fresh environment in /opt/trex-versions, and /opt/trex is a link to one of
them. The link is switched only after the new environment was tried and is on the disk. So whenever
an install fails or the power does, /opt/trex is a whole installation.

Besides Python's own files, an environment has ``wheel`` with the wheels that it was made from,
``deploy`` with its units, and ``previous``, a link to the environment of the version before.

This file needs only the standard library, because it must work where TRex is missing or broken.
"""

from __future__ import annotations

import argparse
import fcntl
import glob
import os
import pwd
import re
import shlex
import shutil
import string
import subprocess
import sys
import tempfile
import time
import zipfile
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

LINK: Final = Path("/opt/trex")
VERSIONS: Final = Path("/opt/trex-versions")
UNITS: Final = Path("/etc/systemd/system")
COMMANDS: Final = Path("/usr/local/bin")
VARIABLES: Final = Path("/etc/environment")
CLUSTER_FILE: Final = "/etc/trex/cluster.toml"
AGENTS: Final = ("trex-agent", "trex-proxy-agent")
HIDDEN: Final = ("/home", "/root", "/run/user")
"""What ``ProtectHome`` hides from the units."""
CONSTRAINTS: Final = "trex_paxos/deploy/constraints.txt"

STEP_S: Final = 1800
"""The limit for each program that is run, such as pip."""
START_S: Final = 600
"""The limit for the start of a unit, which itself waits 300 s for a late disk or network."""
NAMED_WORDS: Final = 3
"""How many words of a failed command an error shows."""

OURS: Final = (
    *(".gitignore", "bin", "include", "lib", "lib64", "pyvenv.cfg"),
    *("wheel", "deploy", "previous"),
)
"""What an install puts into an environment. Nothing else is ever deleted."""

ASSIGNMENT: Final = re.compile(
    r"""^[ \t]*(\w+)[ \t]*=[ \t]*(?:'([^']*)'|"((?:[^"\\]|\\.)*)"|((?:[^\n\\]|\\.)*))""",
    re.MULTILINE | re.DOTALL,
)
"""A variable in an ``EnvironmentFile``: its value is in single quotes, double quotes or none."""

IMPORT_ALL: Final = """
import importlib, pkgutil, trex_paxos
import duckdb, uvloop  # imported only when they are first used
duckdb.sql("SELECT 1").fetchall()
PARTS = 'client voters listeners agent dashboard cli health admin'.split()
found = (each.name for each in pkgutil.iter_modules(trex_paxos.__path__) if each.name in PARTS)
for part in (f"trex_paxos.{name}" for name in found):
    for module in pkgutil.walk_packages(importlib.import_module(part).__path__, f"{part}."):
        importlib.import_module(module.name)
"""
"""A downgrade runs this with the previous version, which need not have all of these parts."""

COMMAND: Final = """#!/bin/sh
# sudo, cron and an ssh connection that was already open do not read /etc/environment.
export TREX_CONFIG="${{TREX_CONFIG-{cluster_file}}}"
exec {program} "$@"
"""


class InstallError(Exception):
    """A step has failed. The text is for the operator."""


def run(*command: str | Path, limit_s: float = STEP_S, **options: Any) -> None:  # noqa: ANN401
    """Run a program. Raises :class:`InstallError` unless the program ends with 0."""
    name = " ".join(map(str, command[:NAMED_WORDS]))
    try:
        code = subprocess.call(command, stdin=subprocess.DEVNULL, timeout=limit_s, **options)
    except subprocess.TimeoutExpired:
        raise InstallError(f"`{name}` did not end within {limit_s} s") from None
    except OSError as error:
        raise InstallError(f"`{name}` cannot be run: {error.strerror}") from None
    if code:
        raise InstallError(f"`{name}` ended with {code}")


def unit_is(state: str, unit: str) -> bool:
    """True if ``unit`` is in ``state``, which is "active" or "failed"."""
    command = ("systemctl", f"is-{state}", "--quiet", unit)
    return subprocess.call(command, stdout=subprocess.DEVNULL, timeout=STEP_S) == 0


def exists(path: Path) -> bool:
    """Unlike ``Path.exists``, this raises after a disk error, so that nothing is overwritten."""
    try:
        path.stat()
    except FileNotFoundError:
        return False
    return True


def sync(*paths: Path) -> None:
    """Write all changes of the file systems of ``paths`` to the disk."""
    run("sync", "--file-system", *paths)


def write_whole(path: Path, text: str, mode: int = 0o644) -> None:
    """Replace a file, so that a power failure leaves the old file or the new one. A new file gets
    ``mode``. An existing file keeps its owner, mode and ACL."""
    draft = path.with_name(f".{path.name}.writing")
    draft.unlink(missing_ok=True)
    draft.touch(0o600)  # the text may have secrets
    with draft.open("w") as file:
        file.write(text)
        file.flush()
        if exists(path) and path.is_file() and not path.is_symlink():
            old = path.stat()
            os.chown(draft, old.st_uid, old.st_gid)
            shutil.copystat(path, draft)
            draft.touch()  # systemd notices a changed unit by its time
        else:
            draft.chmod(mode)
        os.fsync(file.fileno())
    draft.replace(path)


def is_masked(unit: str) -> bool:
    """True if the operator has masked ``unit`` or its template, which systemd records as an empty
    file or a link to /dev/null."""
    name = unit if unit.endswith((".service", ".timer")) else f"{unit}.service"
    files = (UNITS / name, UNITS / re.sub(r"@.*\.", "@.", name))
    return any(exists(file) and not file.stat().st_size for file in files)


def content_of(wheels: Path) -> set[tuple[str, int]]:
    """The files in the wheels of a folder, with their checksums. This tells two versions apart
    even if they have one number, and is equal for two builds of one version."""
    found = set()
    try:
        for path in wheels.glob("*.whl"):
            with zipfile.ZipFile(path) as wheel:
                files = [each for each in wheel.infolist() if ".dist-info/" not in each.filename]
            found |= {(each.filename, each.CRC) for each in files}
    except zipfile.BadZipFile:  # after a power failure
        return set()
    return found


def build(environment: Path, wheels: Path) -> None:
    """Fill an empty folder with ``wheels``, and with the libraries that TRex was tested with."""
    # Resolved, because a link may later point to another Python.
    run(Path(sys.executable).resolve(), "-m", "venv", environment)
    shutil.copytree(wheels, environment / "wheel")
    deploy = environment / "deploy"
    deploy.mkdir()
    with zipfile.ZipFile(trex_wheel(wheels)) as wheel:
        (deploy / "constraints.txt").write_bytes(wheel.read(CONSTRAINTS))
        libraries = libraries_of(wheel)
    pip = (environment / "bin/python", "-m", "pip", "install", "--quiet", "--no-cache-dir")
    # By name first. With a constraint, pip would report a missing index as a conflict of versions.
    run(*pip, "--no-deps", *libraries)
    run(*pip, "--constraint", deploy / "constraints.txt", *wheels.glob("*.whl"))
    run(environment / "bin/trex", "deploy-files", deploy)
    shutil.copy(deploy / "trex-backup", environment / "bin")


def libraries_of(wheel: zipfile.ZipFile) -> list[str]:
    """The tested libraries, as ``NAME==VERSION``."""
    return re.findall(r"^[\w-]+==\S+", wheel.read(CONSTRAINTS).decode(), re.MULTILINE)


def trex_wheel(wheels: Path) -> Path:
    """The wheel of TRex itself."""
    found = list(wheels.glob("trex_paxos-*.whl"))
    if len(found) != 1:
        raise InstallError(f"one wheel of TRex is needed, but {len(found)} were sent")
    return found[0]


def try_out(environment: Path) -> None:
    """Raise :class:`InstallError` unless the units can import all programs of ``environment``."""
    python = environment / "bin/python"
    advice = "Install Python where every user can read it, as docs/install.md does"
    if any(map(python.resolve().is_relative_to, HIDDEN)):
        raise InstallError(f"systemd hides {python.resolve()} from TRex's units. {advice}")
    try:
        run("runuser", "--user=trex", "--", python, "-I", "-c", IMPORT_ALL)
    except InstallError:
        raise InstallError(
            f"the user trex cannot run TRex with {python.resolve()}. If the error above is about "
            f"permissions: {advice}"
        ) from None


def properties_of(unit: str) -> defaultdict[str, str]:
    """What systemd knows of ``unit``, including the operator's changes. A property with several
    values has a line for each."""
    found: defaultdict[str, str] = defaultdict(str)
    with tempfile.TemporaryFile("w+") as shown:
        run("systemctl", "show", unit, stdout=shown)
        shown.seek(0)
        for name, _, value in (line.partition("=") for line in shown):
            found[name] = f"{found[name]}\n{value}".strip()
    return found


def variables_in(file: Path) -> dict[str, str]:
    """The variables of an ``EnvironmentFile``, as systemd reads them."""
    found = {}
    for name, single, double, bare in ASSIGNMENT.findall(file.read_text(errors="replace")):
        quoted = re.sub(r'\\(?:\n|(["\\`$]))', r"\1", double)
        found[name] = single or quoted or re.sub(r"\\(?:\n|(.))", r"\1", bare.rstrip())
    return found


def variables_of(unit: defaultdict[str, str]) -> dict[str, str]:
    """The environment of the unit with these properties."""
    assignments = [f"PATH={os.defpath}"]
    with suppress(OSError):  # only a running unit shows what systemd adds, such as STATE_DIRECTORY
        running = Path(f"/proc/{unit['MainPID']}/environ").read_bytes()
        assignments += os.fsdecode(running).split("\0")
    assignments += shlex.split(unit["Environment"])
    found = dict(each.split("=", 1) for each in assignments if "=" in each)
    for pattern in re.findall(r"(.+) \(ignore_errors=\w+\)", unit["EnvironmentFiles"]):
        for file in sorted(glob.glob(pattern)):  # noqa: PTH207 - the pattern is absolute
            found |= variables_in(Path(file))
    return found


def identity_of(unit: defaultdict[str, str]) -> dict[str, Any]:
    """The options of ``subprocess`` for the user and the groups of that unit."""
    name = unit["User"] or "0"
    user = pwd.getpwuid(int(name)) if name.isdecimal() else pwd.getpwnam(name)
    names = (unit["Group"] or str(user.pw_gid), *unit["SupplementaryGroups"].split())
    group, *others = (int(each) if each.isdecimal() else each for each in names)
    others += os.getgrouplist(user.pw_name, user.pw_gid)
    return {"user": user.pw_uid, "group": group, "extra_groups": others}


def check_agent(environment: Path, name: str) -> None:
    """Raise :class:`InstallError` if the unit ``name`` is enabled, and ``environment`` rejects its
    settings or templates. The agent would meet that version at its next start, such as a reboot."""
    unit = properties_of(name)
    if not unit["UnitFileState"].startswith("enabled"):
        return
    # All options of `trex agent run` take a value.
    file = re.search(r" agent run (?:--[\w-]+[= ]\S+ )*(.+?) (?:--|;)", unit["ExecStart"])
    if not file:
        print(f"{name} is not checked, because its ExecStart is not `trex agent run FILE`.")
        return
    variables = variables_of(unit)
    path = Path(unit["WorkingDirectory"], string.Template(file[1]).safe_substitute(variables))
    try:
        command = (environment / "bin/trex", "agent", "check", path)
        run(*command, env=variables, cwd="/", stdout=subprocess.DEVNULL, **identity_of(unit))
    except (InstallError, KeyError) as error:  # the user or a group may not exist
        raise InstallError(
            f"{name} is enabled, but has not passed the new version's check: {error}"
        ) from None


def point_to(environment: Path) -> None:
    """Switch the link."""
    draft = VERSIONS / "link"
    draft.unlink(missing_ok=True)
    draft.symlink_to(environment)
    draft.replace(LINK)
    sync(VERSIONS)


def set_up_system() -> None:
    """Install the units and the commands of the version in /opt/trex."""
    for unit in (*LINK.glob("deploy/*.service"), *LINK.glob("deploy/*.timer")):
        if not is_masked(unit.name):
            write_whole(UNITS / unit.name, unit.read_text())
    for program in LINK.glob("bin/trex*"):
        script = COMMAND.format(cluster_file=CLUSTER_FILE, program=program)
        write_whole(COMMANDS / program.name, script, 0o755)
    variables = VARIABLES.read_text().splitlines() if exists(VARIABLES) else []
    if not any("TREX_CONFIG" in line for line in variables):
        write_whole(VARIABLES.resolve(), "\n".join([*variables, f"TREX_CONFIG={CLUSTER_FILE}", ""]))
    sync(UNITS, COMMANDS, VARIABLES)
    run("systemctl", "daemon-reload")


def restart(unit: str) -> None:
    """Restart ``unit``. `systemctl restart` would hide a failed stop, after which a voter of a
    service lacks its snapshot, and must not start with other code."""
    ran = unit_is("active", unit)
    run("systemctl", "stop", unit)
    if ran and unit_is("failed", unit):
        raise InstallError(f"{unit} failed while it stopped")
    run("systemctl", "start", unit, limit_s=START_S)


def take_into_use(old: Path | None, units: list[str]) -> None:
    """Run ``units`` with the version in /opt/trex. If that fails, the units that ran before go on
    with the environment ``old``."""
    running = [unit for unit in units if unit_is("active", unit)]
    # A restart would take the agent's members out of service. A failed reload leaves it running.
    reloaded = [unit for unit in running if unit.removesuffix(".service") in AGENTS]
    upgraded = []
    try:
        set_up_system()
        for unit in units:
            if unit not in reloaded:
                restart(unit)
        for unit in reloaded:
            run("systemctl", "reload", unit, limit_s=START_S)
            upgraded.append(unit)
    except (InstallError, OSError) as error:
        if old is None or not running:
            raise
        point_to(old)
        try:
            set_up_system()
        finally:
            if restarted := [unit for unit in running if unit not in reloaded]:
                run("systemctl", "restart", *restarted, limit_s=START_S)
            if upgraded:
                run("systemctl", "reload", *upgraded, limit_s=START_S)
        raise InstallError(
            f"{error}. The version from before runs again. For the cause, read "
            f"`journalctl -u {' -u '.join(running)}`"
        ) from None


def check_unmasked(units: list[str]) -> None:
    """Raise :class:`InstallError` if one of ``units`` could be stopped, but not started again."""
    if masked := " ".join(filter(is_masked, units)):
        raise InstallError(
            f"systemd cannot start a masked unit: {masked}. Nothing was changed. Leave the unit "
            "out of the command, or unmask it with `systemctl unmask`"
        )


def add_user() -> None:
    """Make the user that runs voters and listeners, unless that user exists."""
    try:
        pwd.getpwnam("trex")
    except KeyError:
        run("useradd", "--system", "--shell", "/usr/sbin/nologin", "trex")


def install(wheels: Path, units: list[str], *, is_recovery: bool = False) -> None:
    """Install ``wheels`` beside the version that runs, switch to them, and restart ``units``.
    Only an upgrade checks the agents, whose settings must not hold up a recovery or a reinstall."""
    check_unmasked(units)
    version = trex_wheel(wheels).name.split("-")[1]
    name = f"{version}-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}-"
    new = Path(tempfile.mkdtemp(prefix=name, dir=VERSIONS))
    new.chmod(0o755)
    old = LINK.resolve() if exists(LINK) else None
    is_repeated = content_of(wheels) == content_of(LINK / "wheel")
    try:
        add_user()
        build(new, wheels)
        try_out(new)
        if old is not None and not (is_repeated or is_recovery):
            for agent in AGENTS:
                check_agent(new, agent)
    except (InstallError, OSError) as error:
        raise InstallError(
            f"{error}. {LINK} and the units are as before. Mend the cause above, and try again"
        ) from None

    # Reinstalling the same version must not discard the previous one, which a downgrade needs.
    if is_repeated and exists(LINK / "previous"):
        (new / "previous").symlink_to((LINK / "previous").resolve())
    elif old is not None and not is_repeated:
        (new / "previous").symlink_to(old)
    sync(new, VARIABLES.parent)

    point_to(new)
    take_into_use(old, units)


def go_back(wheels: Path, units: list[str]) -> None:
    """Switch from the version of ``wheels`` to the one before, and restart ``units``. A machine
    with another version keeps it: the upgrade has not reached that machine, or was undone."""
    check_unmasked(units)
    old = LINK.resolve()
    if content_of(wheels) == content_of(LINK / "wheel"):
        try:
            try_out(old / "previous")
        except InstallError as error:
            raise InstallError(
                f"this machine has no earlier version that works: {error}. Nothing was changed. "
                "Set URL to the earlier version, and upgrade to it"
            ) from None
        point_to((old / "previous").resolve())
    take_into_use(old, units)


def processes_in(environment: Path) -> list[str]:
    """The ids of the processes that have loaded a library of ``environment``."""
    found = []
    for maps in Path("/proc").glob("[0-9]*/maps"):
        try:
            if bytes(environment) + b"/" in maps.read_bytes():
                found.append(maps.parent.name)
        except OSError:  # the process has ended
            continue
    return found


def remove_unused() -> None:
    """Remove all environments but the current one, the one before, and those that still run."""
    for each in sorted(VERSIONS.iterdir()):
        if each.is_symlink():  # of an install that was interrupted
            each.unlink()
        elif each == LINK.resolve() or not each.is_dir():
            continue
        elif processes := processes_in(each):
            print(f"Restart these processes, which still run from {each}:", *processes)
        elif each != (LINK / "previous").resolve():
            run("rm", "-rf", *(each / name for name in OURS))
            if any(each.iterdir()):
                print(f"{each} has files that are not TRex's. Move or delete them.")
            else:
                each.rmdir()


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=("install", "recover", "back"))
    parser.add_argument("wheels", type=Path, help="the folder with the wheels")
    parser.add_argument("units", nargs="*", help="the units to restart")
    given = parser.parse_args()
    os.umask(0o022)  # the user trex must read the files
    VERSIONS.mkdir(parents=True, exist_ok=True)
    try:
        fcntl.flock(os.open(VERSIONS, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise InstallError("another install is running. Wait for its end") from None
    try:
        if given.action == "back":
            go_back(given.wheels, given.units)
        else:
            install(given.wheels, given.units, is_recovery=given.action == "recover")
    finally:
        remove_unused()
    print(f"{os.uname().nodename}: {LINK} is {LINK.resolve()}")


if __name__ == "__main__":
    try:
        main()
    except (InstallError, OSError) as failure:
        sys.exit(f"{os.uname().nodename}: {failure}")
