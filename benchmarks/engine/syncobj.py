"""One process of PySyncObj with a file journal. Its callers are callbacks, its cheapest form."""

from __future__ import annotations

import logging
import queue
import time
from multiprocessing.connection import Connection

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated

from benchmarks.engine.work import DEADLINE_S, HOST, KEY_BYTES, Commit, Layout, command_of

Setting = dict[str, float]
LARGE: Setting = {
    "logCompactionMinEntries": 1_000_000,  # so it writes no snapshot during a turn
    "appendEntriesBatchSizeBytes": 1 << 20,
    "sendBufferSize": 1 << 20,
    "recvBufferSize": 1 << 20,
}
SETTINGS: dict[str, Setting] = {
    "defaults": {},
    "unbatched": LARGE | {"appendEntriesUseBatch": False},
    "0.5ms": LARGE | {"appendEntriesPeriod": 0.0005, "autoTickPeriod": 0.0005},
    "1ms": LARGE | {"appendEntriesPeriod": 0.001, "autoTickPeriod": 0.001},
    "2ms": LARGE | {"appendEntriesPeriod": 0.002, "autoTickPeriod": 0.001},
    "5ms": LARGE | {"appendEntriesPeriod": 0.005, "autoTickPeriod": 0.001},
}


class Values(SyncObj):
    """The same dictionary as the engine's."""

    def __init__(self, own: str, others: list[str], conf: SyncObjConf) -> None:
        super().__init__(own, others, conf)
        self.values: dict[bytes, bytes] = {}

    @replicated
    def put(self, command: bytes) -> None:
        """Set a key."""
        self.values[command[:KEY_BYTES]] = command[KEY_BYTES:]


class Controls:
    """What the benchmark may call. A command that fails is not counted."""

    def __init__(self, node: Values, voters: dict[str, int]) -> None:
        self._node = node
        self._voters = voters
        self._calling = False
        self._callers = 0
        self._finished = queue.SimpleQueue[list[Commit]]()

    def leader(self) -> int | None:
        """The leader that this node knows."""
        leader = self._node.getStatus()["leader"]
        return self._voters[leader.id] if leader else None

    def start_callers(self, callers: range) -> None:
        """Start callers that each submit one command after another."""
        self._calling = True
        self._callers = len(callers)
        for caller in callers:
            self._call(caller, [])

    def _call(self, caller: int, commits: list[Commit]) -> None:
        began_s = time.monotonic()

        def done(_result: object, error: int) -> None:
            if error == FAIL_REASON.SUCCESS:
                commits.append((began_s, time.monotonic()))
            if self._calling:
                self._call(caller, commits)
            else:
                self._finished.put(commits)

        self._node.put(command_of(caller, len(commits)), callback=done)

    def stop_callers(self) -> list[Commit]:
        """Stop the callers, and return their commits."""
        self._calling = False
        results = [self._finished.get(timeout=DEADLINE_S) for _ in range(self._callers)]
        self._callers = 0
        return [commit for some in results for commit in some]


def run(setting: Setting, number: int, layout: Layout, pipe: Connection) -> None:
    """Be node ``number`` until the benchmark ends."""
    logging.disable()  # under load it often logs that it truncates its journal
    folder = layout.folder(number)
    folder.mkdir()
    conf = SyncObjConf(
        journalFile=str(folder / "journal"),
        fullDumpFile=str(folder / "dump"),
        connectionRetryTime=0.1,  # or a node that starts early waits 5 s for the others
        **setting,
    )
    voters = {f"{HOST}:{port}": voter for voter, port in layout.ports.items()}
    own = f"{HOST}:{layout.ports[number]}"
    controls = Controls(Values(own, sorted(voters.keys() - {own}), conf), voters)
    pipe.send(None)
    for method, arguments in iter(pipe.recv, None):
        pipe.send(getattr(controls, method)(*arguments))
