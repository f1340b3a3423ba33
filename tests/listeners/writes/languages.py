"""Real listeners that accept writes over HTTP, and programs in other languages that call them."""

from __future__ import annotations

import shutil
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.add_ons.etcd.processes import SOON_S, event
from tests.e2e.harness import wait_for_leader
from tests.helpers.readme import README
from tests.helpers.releases import LAST, check_out, environment_of
from trex_paxos import connect_blocking
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import Child, LocalCluster

EXAMPLES = README.parent / "examples" / "http"
PACKAGE = README.parent / "sdk" / "javascript"
NODE = shutil.which("node")
needs_node = pytest.mark.skipif(not NODE, reason="node is not installed")
LISTENERS = ("one", "two")


def javascript(program: str) -> list[str]:
    """The command that runs ``program``. In it, ``trex`` uses the listeners in the arguments."""
    start = f"""
        import {{ setTimeout as sleep }} from "node:timers/promises";
        import {{ Listener }} from "{(PACKAGE / "trex.mjs").as_uri()}";
        const trex = new Listener(process.argv.slice(1));
    """
    return [NODE, "--input-type=module", "-e", start + program]


class Site:
    """A cluster, its two listeners, a client in Python, and other programs."""

    def __init__(self, cluster: LocalCluster, stack: ExitStack, release: dict[str, str] | None):
        self.cluster, self._stack, self._release = cluster, stack, release
        self.addresses = [f"unix:{cluster.directory / name}.sock" for name in LISTENERS]
        self.http_pids: dict[str, int] = {}
        """The process that serves HTTP for each listener."""
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        for voter in cluster.voter_ids:
            self.start_voter(voter)
        wait_for_leader(cluster)
        self.start_listeners(*LISTENERS)
        self.client = stack.enter_context(
            connect_blocking(cluster.config_path, cluster.credentials(), deadline_s=SOON_S)
        )

    def start_voter(self, voter: int) -> None:
        run = "trex_paxos.voters", "run", "--id", str(voter)
        self.cluster.start(f"voter-{voter}", *run, extra=self._release)

    def start_listeners(self, *names: str) -> None:
        for name in names:
            place = self.cluster.directory / name
            options = "--name", name, "--dir", place, "--no-store", "--http", f"unix:{place}.sock"
            self.cluster.start(name, "trex_paxos.listeners", "run", *options, "--http-write")
        for name in names:
            self.http_pids[name] = event(self.cluster.children[name], "listener.http.ready")["pid"]

    def run(self, name: str, *command: str | Path, **variables: str) -> Child:
        log = self.cluster.directory / f"{name}.log"
        child = Child(name, command, log, self.cluster.environment | variables)
        self._stack.callback(child.kill)
        return child


@contextmanager
def open_site(voters: int, *, has_old_voters: bool = False):
    """With ``has_old_voters``, the voters run the last release."""
    with ExitStack() as stack:
        place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trex-test-")))
        release = environment_of(check_out(LAST, place / "old")) if has_old_voters else None
        yield Site(stack.enter_context(LocalCluster(place / "rex", voters)), stack, release)
