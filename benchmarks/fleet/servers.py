"""Machines with an ordinary server, and `trex members join --keep` beside it."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Final

from benchmarks.fleet.machines import PORT, WAIT_S, Host, run, wait_until
from benchmarks.fleet.router import Router

GRACE_S: Final = 20
"""Shorter than the guides' two minutes, because some days last several grace times."""
PLAIN_SERVER: Final = Path(__file__).with_name("plain_server.py")


class Server(Host):
    """One such machine."""

    def serve(self) -> None:
        """Start the web server."""
        self.process = self.spawn(
            [sys.executable, "-S", str(PLAIN_SERVER), self.ip, PORT], self.folder / "server.log"
        )

    def hold(self, *options: str) -> None:
        """Start the holder."""
        join = ["trex", "members", "join", self.name, "--keep", "--address", self.address]
        self.holder = self.spawn([*join, *options], self.folder / "holder.log")

    def hold_by_url(self, *options: str) -> None:
        """Start a holder that checks the web server."""
        self.hold("--check", f"http://{self.address}/health", "--grace", f"{GRACE_S}s", *options)


def stop_holders(servers: list[Server]) -> None:
    """Stop the holders cleanly, all at once."""
    for server in servers:
        server.holder.terminate()
    for server in servers:
        server.holder.wait(WAIT_S)


class Site:
    """The router and the servers of one day, with the code and the manual of ``checkout``."""

    def __init__(self, router: Router, checkout: Path) -> None:
        self.router = router
        page = checkout / "docs/proxies.md"  # up to 0.14.0, it was among the guides
        guide = (page if page.exists() else checkout / "docs/guides/proxy.md").read_text()
        settings = re.findall(r" (--check-(?:interval|timeout|failures)) (\w+)", guide)
        self.guides_settings = ["=".join(setting) for setting in settings]
        self._count = 0

    def add(self, count: int) -> list[Server]:
        """New machines, on which nothing runs yet."""
        self._count += count
        return [Server(number + 1) for number in range(self._count - count, self._count)]

    def start(self, count: int, *options: str) -> list[Server]:
        """New web servers, whose members are up."""
        servers = self.add(count)
        for server in servers:
            server.serve()
            server.hold_by_url(*options)
        self.wait_up(servers)
        return servers

    def up(self) -> set[str]:
        """The ids of the members that are up."""
        members = self.router.listener.state.members
        return {member.id for member in members.values() if member.state == "up"}

    def wait_up(self, servers: list[Server]) -> None:
        """Wait until exactly ``servers`` are up."""
        names = {server.name for server in servers}
        wait_until(f"exactly {sorted(names)} are up", lambda: self.up() == names)


def strict_if_known() -> list[str]:
    """The option for a strict member, if the measured version has it."""
    return ["--strict"] if "--strict" in run("trex members join --help") else []
