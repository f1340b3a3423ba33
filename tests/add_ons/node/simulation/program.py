"""The store in a node's process: what ``examples/ring_store.py`` does."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from tests.add_ons.node.simulation.disks import KEYS, Disk, Row
from tests.add_ons.node.simulation.network import Answer, Request
from tests.add_ons.node.simulation.tasks import sleep
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.node.core.actions import SourceCopy
from trex_paxos.node.core.asking import ONE_TOKEN
from trex_paxos.node.core.process import RefusalError

if TYPE_CHECKING:
    from tests.add_ons.node.simulation.process import Process


class Program:
    """Each piece of its work stays with the disk that it has found at its start."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world
        self._tasks = process.world.tasks
        self._name = process.name
        self._copies = 0
        self._is_deleting = False
        self._stalls_until_ms = 0

    @property
    def disk(self) -> Disk:
        return self._world.disks[self._name]

    def check_space(self) -> None:
        if self._name in self._world.full:
            raise OSError("No space left on device")

    # --- answering --------------------------------------------------------------------------

    async def answer(self, request: Request) -> Answer:
        """Raises ``RefusalError`` and ``OSError``."""
        process, disk = self._process, self.disk
        me, listener = process.me, process.listener
        if not request.stamp:
            return await self._answer_without_stamp(request)
        try:
            begun = me.begin(listener.view, request.stamp, process.sure_lease)
            rows = await self._use(disk, request)
            stamp = me.end(listener.view, begun, disk.label)
        finally:
            if me.fault or me.complaints:
                listener.wake()
        self._world.judge.touched(self._name, begun.request.lease, disk, "served")
        return Answer(self._name, stamp, rows)

    async def _answer_without_stamp(self, request: Request) -> Answer:
        process, disk = self._process, self.disk
        if request.kind == "read":
            return Answer(self._name, "", await self._read_by_lease(request))
        # The worst that a program may do before it is the node: give a copy of an empty disk.
        if not process.has_started and (request.kind != "copy" or disk.rows):
            raise ConnectionRefusedError(self._name)
        rows = await self._use(disk, request)
        if process.me.has_lost_data:
            raise ConnectionError("its data is gone")
        return Answer(self._name, "", rows)

    async def _read_by_lease(self, request: Request) -> dict[str, Row]:
        """As a block of ``Node.reading``."""
        process, token, disk = self._process, key_token(request.key), self.disk
        me, listener = process.me, process.listener
        begun = me.begin_reading(listener.view, token, process.sure_lease)
        if begun.asks_voters:
            await listener.barrier()
            begun = me.begin_reading(listener.view, token, process.sure_lease)
        rows = await self._use(disk, request)
        try:
            me.end_reading(begun, disk.label)
        finally:
            if me.fault:
                listener.wake()
        return rows

    async def _use(self, disk: Disk, request: Request) -> dict[str, Row]:
        await self._tasks.lag(f"before {request.kind}", self._name)
        await self._take_turn(request)
        rows = {}
        if request.kind == "write":
            self.check_space()
            disk.store(request.key, request.row)
            self._world.judge.stored(self._name, request.key, request.row)
        elif request.kind == "copy":
            rows = {key: row for key, row in disk.rows.items() if key in request.ranges}
        elif request.key in disk.rows:
            rows = {request.key: disk.rows[request.key]}
        await self._tasks.lag(f"after {request.kind}", self._name)
        return rows

    async def _take_turn(self, request: Request) -> None:
        """A source holds its database while it scans it for a copy."""
        if request.kind == "copy" and self._world.stall_ms:
            self._tasks.note("stalled", self._name)
            self._stalls_until_ms = self._tasks.now_ms + self._world.stall_ms
        if self._stalls_until_ms > self._tasks.now_ms:
            await sleep(self._stalls_until_ms - self._tasks.now_ms)

    # --- what TRex calls --------------------------------------------------------------------

    async def copy(self, copy: SourceCopy) -> str:
        """Returns the stamp of the answer. Raises ``OSError``."""
        assert not self._is_deleting, f"{self._name} copies while it deletes"
        self._copies += 1
        try:
            request = Request("copy", copy.stamp, ranges=TokenRanges(copy.ranges))
            answer = await self._world.network.call(self._name, copy.source, request)
            await self._tasks.lag("copy", self._name)
            self.check_space()
        finally:
            self._copies -= 1
        for key, row in answer.rows.items():
            self.disk.store(key, row)
        if copy.ranges != ONE_TOKEN:
            self._tasks.note("copied", self._name, "from", copy.source, answer.rows)
        return answer.stamp

    async def delete(self, ranges: TokenRanges) -> None:
        assert not self._copies, f"{self._name} deletes while it copies"
        me, disk, judge = self._process.me, self.disk, self._world.judge
        judge.touched(self._name, me.lease, disk, "deleted")
        self._is_deleting = True
        await self._tasks.lag("delete", self._name)
        self._is_deleting = False
        for key in KEYS:
            if key in ranges and disk.rows.pop(key, None):
                self._tasks.note("deleted", self._name, key)
                judge.check_disks(key)

    # --- a program that sends its requests itself -------------------------------------------

    async def read_here(self, key: str) -> bool:
        """Answer a read without a stamp, whoever has asked. Returns whether it did."""
        judge, began = self._world.judge, self._world.judge.now()
        with suppress(RefusalError, OSError):
            rows = await self._read_by_lease(Request("read", "", key))
            judge.read(self._name, key, rows.get(key), began, self._process.listener.view.slot)
            return True
        return False
