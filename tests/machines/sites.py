"""Sites that are installed once in a run of the tests. Each story gets a copy of the stopped
machines and boots it, so no story can affect another."""

from __future__ import annotations

import fcntl
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from tests.machines.debian import OWN, Machines, open_machines
from tests.machines.installed import INSTALL, Operator, installed, servers_of

ENABLED = "$(ls /etc/systemd/system/*.wants/ | grep ^trex)"


def on_each(machines: Machines, hosts: tuple[str, ...], script: str) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: machines.output(host, script), hosts))


def copy_machine(original: Path, copy: Path) -> None:
    """Copy what a reboot keeps. An install never rewrites a file in /opt, so links do there."""
    copy.mkdir()
    kept = (original / name for name in ("etc", "home", "root", "usr", "var"))
    subprocess.run(["cp", "--archive", *kept, copy], check=True)
    subprocess.run(["cp", "--archive", "--link", original / "opt", copy], check=True)


class Sites:
    def __init__(self, originals: Path, place: Path) -> None:
        self._originals, self._place = originals, place

    def _original(self, voters: int, steps: list[str]) -> Path:
        """The stopped site. The first worker of pytest that needs it installs it."""
        original = self._originals / f"{voters}-voters-{len(steps)}-steps"
        with original.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not original.exists():
                draft = self._place / "original"
                draft.mkdir()
                with installed(draft, voters, steps) as operator:
                    on_each(operator.machines, servers_of(voters), f"systemctl stop {ENABLED}")
                draft.rename(original)
        return original

    @contextmanager
    def running(
        self, voters: int, steps: list[str] = INSTALL, spare: tuple[str, ...] = ()
    ) -> Iterator[Operator]:
        """As ``installed``. ``spare`` are empty machines beside the site."""
        original, servers = self._original(voters, steps), servers_of(voters)
        for host in (OWN, *servers):
            copy_machine(original / host, self._place / host)
        with open_machines(self._place, (*servers, *spare)) as machines:
            on_each(machines, servers, f"systemctl start {ENABLED}")
            operator = Operator(machines)
            assert len(operator.healthy_voters()) == voters
            yield operator
