"""The options and the observer that a program can pass to ``open_listener``."""

from __future__ import annotations

from typing import Final, Protocol

import msgspec

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.stream.learner import LearnerConfig
from trex_paxos.core.wire.messages import ListenerReport, StreamTip
from trex_paxos.listeners.changes import CHANGES_BYTES_MAX, CHANGES_KEPT_MAX


class Observer(Protocol):
    """Callbacks for what a listener receives and applies, for example for a dashboard or a
    recorder.

    The listener calls them in the middle of its own work. So they must be quick (tens of
    microseconds) and must not block. An exception in one of them stops the listener like any other
    failure, and is raised at the end of the block of :func:`open_listener`. If the listener must
    survive such errors, subscribe with :meth:`Listener.changes` instead.
    """

    def heard(self, voter: int, message: StreamTip) -> None:
        """A heartbeat of ``voter`` arrived. Late, duplicate and old heartbeats are passed on
        too."""
        ...

    def reported(self, report: ListenerReport) -> None:
        """A report of another listener arrived."""
        ...

    def delivered(self, run: FixedRun) -> None:
        """``run`` was applied. Slots ascend without repeats, and the only gaps are those of
        :meth:`jumped`."""
        ...

    def jumped(self, from_slot: int, to_slot: int) -> None:
        """A snapshot moved the state from ``from_slot`` to ``to_slot``. The next slot is ``to_slot
        + 1``."""
        ...


class ListenerOptions(msgspec.Struct, frozen=True):
    """Settings of a listener in a program.

    - ``changes_kept_max`` and ``changes_bytes_max`` limit the changes that are kept for subscribers
      that are behind.
    - ``learner`` replaces the learner's configuration. Its name and voters are filled in.
    - With ``helps``, the listener serves repairs and catch-up to other listeners from its memory,
      on its own TCP port on the stream's interface.
    - Without ``reports``, it sends no reports, so other nodes do not know it. This is for a process
      that runs beside a listener that does report.
    - ``history`` is how much ``commits`` and ``history`` keep: "all", "none", or an approximate
      number of the newest slots.
    """

    changes_kept_max: int = CHANGES_KEPT_MAX
    changes_bytes_max: int = CHANGES_BYTES_MAX
    learner: LearnerConfig = LearnerConfig("", ())
    helps: bool = True
    reports: bool = True
    history: int | str = "all"


DEFAULT_OPTIONS: Final = ListenerOptions()
