"""A world in which each start runs today's engine or the last release's, in one process."""

import sys
from collections.abc import Iterable
from contextlib import ExitStack
from functools import cache
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from types import ModuleType
from unittest.mock import patch

from tests.core.engine.simulation.host import Host
from tests.core.engine.simulation.world import CLUSTER, World
from tests.helpers.releases import LAST, check_out
from trex_paxos.core.engine.records import read_records
from trex_paxos.core.engine.results import stored_checksums
from trex_paxos.engine import Engine, EngineStatus

OLD, NEW = "the last release", "today's"


def _take_modules() -> dict[str, ModuleType]:
    names = [name for name in sys.modules if name.partition(".")[0] == "trex_paxos"]
    return {name: sys.modules.pop(name) for name in names}


@cache
def old_modules(release: str = LAST) -> dict[str, ModuleType]:
    """The engine of a release and all that it imports. Skips the test if the clone lacks them."""
    with TemporaryDirectory() as folder:
        source = check_out(release, Path(folder)) / "src"
        todays = _take_modules()
        try:
            with patch("sys.path", [str(source), *sys.path]):
                import_module("trex_paxos.engine")
        finally:
            modules = _take_modules()
            sys.modules.update(todays)
    assert all(Path(each.__file__).is_relative_to(source) for each in modules.values())
    return modules


class MixedWorld(World):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._old = old_modules()["trex_paxos.engine"]
        self._old_share = self.random.choice((0.2, 0.5, 0.5, 0.8))
        self._versions: dict[Host, str] = {}
        """Of each host's newest start."""

    def run(self) -> None:
        with ExitStack() as stack:
            for name, value in self.options.limits.items():
                module, _, constant = f"trex_paxos.core.{name}".rpartition(".")
                stack.enter_context(patch.object(old_modules()[module], constant, value))
            super().run()

    def new_records(self, voter: int, voters: Iterable[int], *, joining: bool) -> list[bytes]:
        needs_state = not joining and self.options.founding != "empty"
        if needs_state or not self.chance(self._old_share):
            return super().new_records(voter, voters, joining=joining)
        return self._old.first_records(CLUSTER, voter=voter, voters=voters, joining=joining)

    def new_engine(self, host: Host) -> Engine:
        version = OLD if self.chance(self._old_share) else NEW
        if host in self._versions:
            self.seen[f"{version} opens a storage of {self._versions[host]}"] += 1
        self._versions[host] = version
        if version == OLD:
            return self._old.Engine(host.machine, host.disk.load())
        return super().new_engine(host)

    def stores_checksums(self, host: Host) -> bool:
        # The records may be those of any earlier start, since a start can crash before it writes.
        return bool(stored_checksums(read_records(host.disk.load()).records))

    def check_alarms(self, host: Host, status: EngineStatus) -> None:
        super().check_alarms(host, status)
        if (leader := self.hosts.get(status.leader)) and leader is not host:
            self.seen[f"{self._versions[host]} follows {self._versions[leader]}"] += 1
