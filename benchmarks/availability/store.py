"""Nine processes of the guide's store on three voters, of this version of TRex or of 0.3.0."""

from __future__ import annotations

import asyncio
import json
import socket
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from benchmarks.availability.load import fill
from benchmarks.nodes.fleet import RING, ROOT, SOON_S, ZONES, zone_of
from tests.releases import FOURTH, check_out, environment_of
from trex_paxos import connect_blocking
from trex_paxos.dashboard.admin.ports import PortBlock
from trex_paxos.dashboard.local import LOGS_FOLDER, Child, LocalCluster

NODES = [f"{RING}-{zone}-{number}" for zone in ZONES for number in (1, 2, 3)]
JOINER = f"{RING}-a-4"
SERVES = " serves on port "
DETOURED = Path(__file__).with_name("detoured.py")


class Store:
    """The processes of the code in ``source``. ``stack`` ends them. Only with ``has_detours`` can
    their network fail, and are their copies counted."""

    def __init__(
        self, stack: ExitStack, folder: Path, source: Path, ttl_ms: int, *, has_detours: bool
    ) -> None:
        self.stack = stack
        self.ttl_ms = ttl_ms
        ports = stack.enter_context(closing(PortBlock())).ports
        self.ports = dict(zip([*NODES, JOINER], ports, strict=False))
        self.cluster = stack.enter_context(LocalCluster(folder, 3))
        self.cluster_files = dict.fromkeys(self.ports, self.cluster.config_path)
        self.copiers: list[str] = []
        """The node that has sent it, for each request of a copy."""
        self.stalled: list[str] = []
        """The source, for each copy that has stalled."""
        self._source = source
        self._has_detours = has_detours
        for name in self.ports:
            self.set_detours(name, {})

    def start_voters(self) -> None:
        """Start all voters, the first time or again."""
        for voter in self.cluster.voter_ids:
            words = ("trex_paxos.voters", "run", "--id", str(voter))
            self.cluster.start(f"voter-{voter}", *words, extra=environment_of(self._source))

    def start(self, name: str) -> Child:
        """Start the node ``name``, the first time or again."""

        def on_line(line: bytes) -> None:
            if line == b"copies\n":
                self.copiers.append(name)
            elif line == b"stalls\n":
                self.stalled.append(name)

        folder = self.cluster.directory
        command = [sys.executable, "-P"]
        if self._has_detours:
            command += [DETOURED, folder / f"{name}.detours"]
        command += [self._source / "examples" / "ring_store.py", name, str(self.ports[name])]
        command += ["--zone", zone_of([name]), "--file", folder / f"{name}.sqlite"]
        command += ["--ttl-ms", str(self.ttl_ms)]
        environment = environment_of(self._source) | {"TREX_CONFIG": str(self.cluster_files[name])}
        log = folder / LOGS_FOLDER / f"{name}.log"
        child = Child(name, command, log, environment, on_line=on_line)
        self.cluster.children[name] = child
        return child

    def start_all(self) -> None:
        """Start voters and nodes, and write all keys."""
        self.start_voters()
        with connect_blocking(self.cluster.config_path, deadline_s=SOON_S) as client:
            client.rings.create(RING, prefix=f"{RING}-", replicas=3, spread="balanced")
        for child in [self.start(name) for name in NODES]:
            child.wait_for_line(SERVES, SOON_S)
        asyncio.run(fill(self.ports_without(())))
        self.copiers.clear()

    def process(self, name: str) -> Child:
        """The last process of the node ``name``."""
        return self.cluster.children[name]

    def ports_without(self, names: Iterable[str]) -> list[int]:
        """The ports of the nine nodes, except those of ``names``."""
        return [self.ports[name] for name in NODES if name not in names]

    def set_detours(self, name: str, detours: Mapping[int, int]) -> None:
        """From now on, send the new connections of the node ``name`` to other ports."""
        draft = self.cluster.directory / "draft.detours"
        draft.write_text(json.dumps(detours))
        draft.replace(draft.with_stem(name))

    def dead_port(self, *, hangs: bool) -> int:
        """A port that refuses connections. One that ``hangs`` has a full backlog instead, so the
        kernel drops their packets."""
        dead = self.stack.enter_context(socket.socket())
        dead.bind(("127.0.0.1", 0))
        if hangs:
            dead.listen(0)
            self.stack.enter_context(socket.create_connection(dead.getsockname()))
        return dead.getsockname()[1]


@contextmanager
def open_store(ttl_ms: int, *, is_old: bool, has_detours: bool) -> Iterator[Store]:
    """A store that is not started yet. One that ``is_old`` has the TRex and example of 0.3.0."""
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trex-store-")))
        source = check_out(FOURTH, scratch / "release") if is_old else ROOT
        yield Store(stack, scratch / "cluster", source, ttl_ms, has_detours=has_detours)
