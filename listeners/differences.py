"""Noticing that a listener's replica differs from the voters (``core.monitoring.comparison``)."""

from __future__ import annotations

import asyncio
import logging
import time
from typing import Final

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.monitoring.alarms import LISTENER_ADVICE, listener_words
from trex_paxos.core.monitoring.comparison import ListenerComparison
from trex_paxos.core.monitoring.fingerprints import StateHash
from trex_paxos.core.replica import Capture, MachineReplica
from trex_paxos.core.wire.messages import Fingerprints
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.logs import log_event

REST_RATIO: Final = 50
"""Pause after hashing the state, as a multiple of the processor time that it took."""

_log = logging.getLogger("trex.listener")


class Differences:
    """The comparison of ``replica`` with the voters. Results are always compared. With ``states``
    the whole state is too, whenever the voters have hashed theirs at the replica's slot."""

    def __init__(
        self, name: str, replica: MachineReplica[MetadataMachine], *, states: bool
    ) -> None:
        self._name = name
        self._states = states
        self._captured: asyncio.Queue[tuple[MachineReplica[MetadataMachine], Capture, float]]
        self._captured = asyncio.Queue()
        self._is_resting = False
        self.since = 0
        """The slot at which the replica was first seen to differ; 0 if it does not differ."""
        self.use(replica)

    def use(self, replica: MachineReplica[MetadataMachine]) -> None:
        """Compare ``replica`` from now on, and forget the one before."""
        self._replica = replica
        self._comparison = ListenerComparison(replica.hashes)
        self._conclude()

    def hear(self, agreed: Fingerprints | None) -> None:
        """Take the hashes of a heartbeat. It may read the machine's state."""
        replica = self._replica
        self._comparison.hear(agreed)
        self._conclude()
        if self._states and not self._is_resting and self._comparison.wants_state(replica.applied):
            self._is_resting, began_s = True, time.thread_time()
            self._captured.put_nowait((replica, replica.capture(), time.thread_time() - began_s))

    async def run(self) -> None:
        """Hash the captured states in a thread, until cancelled."""
        thread = Workers("trex-compare")
        try:
            while True:
                replica, capture, captured_s = await self._captured.get()
                hashed, hashed_s = await thread.run(_hash_of, capture)
                if hashed is not None:
                    replica.hashes.add_state(capture.slot, hashed.value, hashed.basis)
                    self._conclude()
                del replica, capture, hashed
                await asyncio.sleep(REST_RATIO * (captured_s + hashed_s))
                self._is_resting = False
        finally:
            thread.close()

    def _conclude(self) -> None:
        before, self.since = self.since, self._comparison.differs_since
        if self.since and not before:
            why = f"Listener {self._name} {listener_words(self.since)}. {LISTENER_ADVICE}"
            fields = {"name": self._name, "since": self.since, "why": why}
            log_event(_log, logging.ERROR, "listener.replica.differs", fields)
        elif before and not self.since:
            log_event(_log, logging.INFO, "listener.replica.agrees", {"name": self._name})


def _hash_of(capture: Capture) -> tuple[StateHash | None, float]:
    """The hash of a state, and the processor time that it took. None if the state cannot be
    written: that may depend on this host, such as on its memory."""
    began_s = time.thread_time()
    try:
        hashed = StateHash(capture.sessions, capture.machine).read()
    except StateUnwritable:
        hashed = None
    return hashed, time.thread_time() - began_s
