"""The empty machines of docs/install.md, as namespaces on this one.

Each has its own network, processes, users, /etc, /opt, /var/lib, /usr/local and /root. ``bin/`` has
the stand-ins for their programs. "own" is the reader's machine, and reaches the others by ssh.
Its ``$URL`` is a repository with the files of this checkout. pip installs from a local folder.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.linear import hosts

ROOT = Path(__file__).parents[2]
OWN = "own"
SERVERS = ("trex1", "trex2", "trex3", "trex4", "trex5", "app1")
PYTHON = "/usr/bin/python3"
"""Debian's own. The machines also have the Python of the tests, as ``python3.15``."""
PROGRAMS = ("git", "jq", "findmnt", "nsenter", "runuser", "setpriv", "unshare", "useradd")
COMMAND_S = 1500


def why_not() -> str:
    """What this machine lacks to make the machines, or ""."""
    if missing := [each for each in (*PROGRAMS, PYTHON) if not shutil.which(each)]:
        return f"the machines need {', '.join(missing)}"
    if subprocess.run([PYTHON, "-c", "import ensurepip, tomllib"], capture_output=True).returncode:
        return f"the machines need {PYTHON} of version 3.11 or later, with venv"
    overlay = "mount -t overlay overlay -o lowerdir=/etc:/usr /etc"
    tried = subprocess.run(
        ["unshare", "--mount", "--uts", "--pid", "--fork", "sh", "-c", overlay],
        capture_output=True,
        text=True,
    )
    if tried.returncode:
        return f"no namespaces with an overlay can be made here: {tried.stderr.strip()}"
    return hosts.why_not()


def wheelhouse(source: Path = ROOT) -> Path:
    """A folder with the tested wheels of the dependencies of ``source``, kept for the next run."""
    project = tomllib.loads((source / "pyproject.toml").read_text())
    needed = project["project"]["dependencies"] + project["build-system"]["requires"]
    needed += re.findall(
        r"^\S+==\S+", (source / "deploy/constraints.txt").read_text(), re.MULTILINE
    )
    key = repr((sys.version, needed))
    folder = ROOT / "build" / f"wheels-{hashlib.sha256(key.encode()).hexdigest()[:8]}"
    if not folder.exists():
        draft = folder.with_suffix(f".{os.getpid()}")
        pip = [sys.executable, "-m", "pip"]
        subprocess.run([*pip, "download", "--quiet", "--dest", draft, *needed], check=True)
        with suppress(OSError):  # another run was quicker
            draft.rename(folder)
    return folder


class Machines:
    def __init__(self, place: Path) -> None:
        self.shared = place / "shared"
        self.repository = self.shared / "repository"
        self.ssh = place / "ssh"
        """``ssh HOST [COMMAND]``, for the real machine."""

    def run(self, host: str, script: str) -> subprocess.CompletedProcess[str]:
        """Run ``script`` as root on ``host``. The result's ``stdout`` has stderr too."""
        return subprocess.run(
            [self.ssh, host, script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=COMMAND_S,
        )

    def output(self, host: str, script: str) -> str:
        """As :meth:`run`, for a script that must succeed."""
        ran = self.run(host, script)
        assert ran.returncode == 0, f"{host}: {script}\n{ran.stdout}"
        return ran.stdout

    def commit(self, repository: Path | None = None) -> None:
        """Publish the files in ``repository``, by default :attr:`repository`."""
        git = ["git", "-C", repository or self.repository]
        git += ["-c", "user.name=test", "-c", "user.email=test@test"]
        for words in ("init --quiet", "add --all", "commit --quiet --message files"):
            subprocess.run([*git, *words.split()], check=True)

    def prepare(self, addresses: dict[str, str]) -> None:
        """Fill the folder that all machines see as /run/shared."""
        shutil.copytree(Path(__file__).parent / "bin", self.shared / "bin")
        shutil.copytree(wheelhouse(), self.shared / "wheels")
        (self.shared / "python").symlink_to(sys.base_prefix)
        (self.shared / "pids").mkdir()
        lines = [f"{address} {name}\n" for name, address in addresses.items()]
        (self.shared / "hosts").write_text("".join(lines))
        (self.shared / "environment").write_text(
            "URL=file:///run/shared/repository\nPIP_FIND_LINKS=/run/shared/wheels\nPIP_NO_INDEX=1\n"
            "PIP_CONFIG_FILE=/dev/null\nPIP_DISABLE_PIP_VERSION_CHECK=1\n"
            "PIP_COMPILE=0\n"  # compiling would double the time of the test
        )
        self.ssh.write_text(
            f'#!/bin/sh\nMACHINE_PIDS={self.shared}/pids exec {self.shared}/bin/ssh "$@"\n'
        )
        self.ssh.chmod(0o755)
        listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")[:-1]:
            if os.path.lexists(ROOT / name) and not name.startswith(("tests/", "docs/")):
                (self.repository / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, self.repository / name, follow_symlinks=False)
        self.commit()


@contextmanager
def open_machines(place: Path, servers: tuple[str, ...] = SERVERS) -> Iterator[Machines]:
    """Run the machines, with their files in ``place``. Their processes end with the block."""
    machines = Machines(place)
    with hosts.Hosts([*servers, OWN]) as network, ExitStack() as running:
        machines.prepare(network.address)
        for name in (*servers, OWN):
            # ssh must see the processes of the others, so "own" shares those of the real machine.
            processes = [] if name == OWN else ["--pid", "--fork", "--kill-child"]
            with network.inside(name):
                boot = subprocess.Popen(
                    [
                        "unshare",
                        "--mount",
                        "--uts",
                        *processes,
                        machines.shared / "bin/boot",
                        place,
                        name,
                    ],
                    env=os.environ | {"REAL_MOUNTS": str(Path("/proc/self/ns/mnt").readlink())},
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                    umask=0o022,
                    start_new_session=True,
                )
            pid = running.enter_context(boot).stdout.readline()
            assert pid, f"{name} did not start"
            (machines.shared / "pids" / name).write_text(pid)
        yield machines
