"""The voters, and machines that run the guide's program, each in a network namespace."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

VOTERS_HOST: Final = "10.80.0.1"
ROUTER_HOST: Final = "10.80.0.2"
PORT: Final = "8000"
WAIT_S: Final = 120.0
WORKERS: Final = 2
"""The guide's program starts that many on each machine."""
MAIN: Final = "if __name__ =="
ADDED: Final = "from faults import load_profile, with_faults\napp.add_middleware(with_faults)\n"
FIREWALL: Final = f"""table ip cut {{
    chain incoming {{ type filter hook input priority 0; ip saddr {VOTERS_HOST} drop; }}
    chain outgoing {{ type filter hook output priority 0; ip daddr {VOTERS_HOST} drop; }}
}}
"""


def run(command: str, text: str = "") -> str:
    """The output of a command with the input ``text``. Ends the benchmark if the command fails."""
    ran = subprocess.run(
        command.split(), input=text, check=False, capture_output=True, text=True, timeout=WAIT_S
    )
    if ran.returncode:
        sys.exit(f"`{command}` ended with {ran.returncode}:\n{ran.stdout}{ran.stderr}")
    return ran.stdout


def wait_until(what: str, holds: Callable[[], object]) -> None:
    """Wait for a condition, and end the benchmark if the wait is too long."""
    ends_s = time.monotonic() + WAIT_S
    while not holds():
        if time.monotonic() > ends_s:
            sys.exit(f"Waited {WAIT_S:g} s in vain until {what}. Use --logs to keep the logs.")
        time.sleep(0.05)


class Voters:
    """Three voters, set up as in the guide, and the switch that all machines are plugged into."""

    def __init__(self) -> None:
        run("mount -t tmpfs none /run")  # so the names of the namespaces end with the benchmark
        run("ip link set lo up")
        run("ip link add switch address 02:00:00:00:00:01 up type bridge mcast_snooping 0")
        for host in (VOTERS_HOST, ROUTER_HOST):
            run(f"ip address add {host}/24 dev switch")
        run("ip route add default dev switch")
        run(f"trex init cluster --voters 3 --host {VOTERS_HOST} --format")
        os.environ["TREX_CONFIG"] = str(Path("cluster/cluster.toml").resolve())
        os.environ["TREX_DEADLINE"] = "60"
        self.start()

    def start(self) -> None:
        """Start all voters, and wait until they serve."""
        with Path("voters.log").open("ab") as log:
            self._processes = [
                subprocess.Popen(
                    ["trex-voter", "run", "--id", voter, "--health", f"127.0.0.1:900{voter}"],
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
                for voter in ("1", "2", "3")
            ]
        run("trex config put voters started")

    def kill(self) -> None:
        """Kill all voters."""
        for process in self._processes:
            process.kill()
            process.wait()


class Host:
    """A network namespace at the switch, and a folder."""

    def __init__(self, number: int) -> None:
        self.name = f"app-{number}"
        self.ip = f"10.80.0.{10 + number}"
        self.address = f"{self.ip}:{PORT}"
        self.folder = Path(self.name)
        self.folder.mkdir()
        run(f"ip netns add {self.name}")
        run(f"ip link add {self.name} up master switch type veth peer eth0 netns {self.name}")
        for device in ("lo", "eth0"):
            run(f"ip -n {self.name} link set {device} up")
        run(f"ip -n {self.name} address add {self.ip}/24 dev eth0")
        run(f"ip -n {self.name} route add default dev eth0")

    def spawn(self, command: list[str], log: Path) -> subprocess.Popen[bytes]:
        """Start a process on this host."""
        with log.open("ab") as output:
            return subprocess.Popen(
                ["nsenter", f"--net=/run/netns/{self.name}", *command],
                cwd=self.folder,
                env=os.environ | {"APP_NAME": self.name, "APP_ADDRESS": self.address},
                stdout=output,
                stderr=output,
                start_new_session=True,  # Linux shares the processor among sessions first
            )


class Machine(Host):
    """A host that runs the guide's program."""

    def __init__(self, number: int, program: str) -> None:
        super().__init__(number)
        self.running = False
        self._starts = 0
        (self.folder / "app.py").write_text(program.replace(MAIN, ADDED + MAIN))
        shutil.copy(Path(__file__).with_name("faults.py"), self.folder)

    @property
    def _log(self) -> Path:
        return self.folder / f"{self._starts}.log"

    def start(self) -> None:
        """Start the program, and wait for its imports: all machines share the same few cores."""
        self._starts += 1
        self._process = self.spawn([sys.executable, "app.py"], self._log)
        self.running = True
        wait_until(f"{self.name} is loaded", lambda: self.all_workers_said("worker is loaded"))

    def all_workers_said(self, text: str) -> bool:
        """True if each worker has logged ``text`` since the last start."""
        return self._log.read_text().count(text) >= WORKERS

    def terminate(self) -> None:
        """Ask the program to stop."""
        self._process.terminate()

    def wait_ended(self) -> None:
        """Wait until the program has ended."""
        self._process.wait(WAIT_S)
        self.running = False

    def kill(self) -> None:
        """Kill the program and its workers."""
        os.killpg(self._process.pid, signal.SIGKILL)
        self.wait_ended()


def stop(machines: list[Machine]) -> None:
    """Stop ``machines`` cleanly, all at once."""
    for machine in machines:
        machine.terminate()
    for machine in machines:
        machine.wait_ended()


@contextmanager
def fault(name: str, machines: Iterable[Host]) -> Iterator[None]:
    """Give ``machines`` a fault of ``faults.py`` or ``plain_server.py`` during the block."""
    files = [machine.folder / name for machine in machines]
    for file in files:
        file.touch()
    yield
    for file in files:
        file.unlink()


@contextmanager
def without_voters(machines: Sequence[Host]) -> Iterator[None]:
    """Drop the packets between ``machines`` and the voters during the block."""
    for machine in machines:
        run(f"nsenter --net=/run/netns/{machine.name} nft -f -", FIREWALL)
    yield
    for machine in machines:
        run(f"nsenter --net=/run/netns/{machine.name} nft delete table ip cut")


@contextmanager
def unplugged(machine: Machine) -> Iterator[None]:
    """Drop all packets from and to ``machine`` during the block."""
    run(f"ip link set {machine.name} nomaster")
    yield
    run(f"ip link set {machine.name} master switch")
