"""Detects when a listener's replica has diverged from the voters' replicas.

The comparison itself is in ``core.monitoring.comparison``.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Final

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.monitoring.alarms import (
    LISTENER_ADVICE,
    UNCOMPARED_ADVICE,
    UNCOMPARED_WORDS,
    listener_words,
)
from trex_paxos.core.monitoring.comparison import ListenerComparison
from trex_paxos.core.monitoring.fingerprints import StateBasis, StateHash
from trex_paxos.core.replica import Capture, MachineReplica
from trex_paxos.core.wire.messages import Fingerprints
from trex_paxos.runtime.aio.thread_pool import Workers
from trex_paxos.runtime.output.logs import log_event

REST_RATIO: Final = 50
"""Pause after hashing the state, as a multiple of the CPU time that hashing took."""
OTHER_HISTORY: Final = (
    "has data from another history: the log of a majority of the voters does not contain its slot "
    "{:,}. That happens if voters are formatted again, or started from old copies of their disks"
)

_log = logging.getLogger("trex.listener")


class Differences:
    """Compares ``replica`` with the voters. The results of commands are always compared. With
    ``states``, the whole state is compared too, whenever the voters have hashed their state at the
    replica's slot. ``on_divergence`` is called when a difference is found."""

    def __init__(
        self,
        name: str,
        replica: MachineReplica[MetadataMachine],
        on_divergence: Callable[[], None],
        *,
        states: bool,
    ) -> None:
        self._on_divergence = on_divergence
        self._name = name
        self._states = states
        self._captured: asyncio.Queue[tuple[MachineReplica[MetadataMachine], Capture, float]]
        self._captured = asyncio.Queue()
        self._is_resting = False
        self.since = 0
        """The slot at which the replica was first seen to differ; 0 if there is no difference."""
        self.why = ""
        """How the replica differs, as words that follow the listener's name; "" if it does not."""
        self.is_uncompared = False
        """True if the replica's state should be compared with the voters' state, but cannot be."""
        self.use(replica)

    def use(self, replica: MachineReplica[MetadataMachine]) -> None:
        """Compare ``replica`` from now on, and forget the previous replica."""
        self._replica = replica
        self._is_other_history = False
        self._comparison = ListenerComparison(replica.hashes)
        self._compared: tuple[Fingerprints | None, int] = None, 0
        """The hashes that were heard last, and the replica's slot at that time."""
        self._conclude()

    @property
    def is_other_history(self) -> bool:
        """True if the difference is that the voters' log does not contain the replica's slots."""
        return self._is_other_history

    def hear(self, agreed: Fingerprints | None) -> None:
        """Compare the replica with ``agreed``, the voters' hashes in a heartbeat. May capture the
        machine's state, for :meth:`run` to hash."""
        replica = self._replica
        if not self._states and self._compared == (agreed, replica.applied):
            return  # an idle cluster repeats the same hashes in each heartbeat
        self._compared = agreed, replica.applied
        self._comparison.hear(agreed)
        self._conclude()
        if self._states and not self._is_resting and self._comparison.wants_state(replica.applied):
            self._is_resting, began_s = True, time.thread_time()
            self._captured.put_nowait((replica, replica.capture(), time.thread_time() - began_s))

    def set_other_history(self, is_other: bool) -> None:
        """Record whether the voters' log is known not to contain the replica's slots."""
        self._is_other_history = is_other
        self._conclude()

    async def run(self) -> None:
        """Hash the captured states in a thread, until cancelled."""
        thread = Workers("trex-compare")
        try:
            while True:
                replica, capture, captured_s = await self._captured.get()
                hashed, hashed_s = await thread.run(_hash_of, capture)
                replica.hashes.add_state(capture.slot, *hashed)
                self._conclude()
                del replica, capture
                await asyncio.sleep(REST_RATIO * (captured_s + hashed_s))
                self._is_resting = False
        finally:
            thread.close()

    def _conclude(self) -> None:
        before = self.since
        if self._is_other_history:
            self.since = self._replica.applied
            self.why = OTHER_HISTORY.format(self.since)
        else:
            self.since = self._comparison.differs_since
            self.why = listener_words(self.since) if self.since else ""
        if self.since and not before:
            self._on_divergence()
            why = f"Listener {self._name} {self.why}. {LISTENER_ADVICE}"
            fields = {"name": self._name, "since": self.since, "why": why}
            log_event(_log, logging.ERROR, "listener.replica.differs", fields)
        elif before and not self.since:
            log_event(_log, logging.INFO, "listener.replica.agrees", {"name": self._name})
        was_uncompared = self.is_uncompared
        self.is_uncompared = self._states and self._comparison.is_apart
        if self.is_uncompared and not was_uncompared:
            advice = self._replica.hashes.basis.why_not or UNCOMPARED_ADVICE
            why = f"Listener {self._name} {UNCOMPARED_WORDS}. {advice}"
            fields = {"name": self._name, "why": why}
            log_event(_log, logging.WARNING, "listener.replica.uncompared", fields)


def _hash_of(capture: Capture) -> tuple[tuple[int, StateBasis], float]:
    """Hash the captured state. Returns the hash with its basis (the terms on which two hashes can
    be compared), and the CPU time that hashing took. Whether a state can be encoded may
    depend on this host's memory."""
    began_s, state = time.thread_time(), StateHash(capture.sessions, capture.machine)
    try:
        hashed = state.read().value, state.basis
    except StateUnwritable as error:
        hashed = 0, StateBasis(why_not=f"Its state gives no snapshot: {error}")
    return hashed, time.thread_time() - began_s + state.others_s
