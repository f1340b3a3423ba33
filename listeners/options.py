"""What a program can pass to ``open_listener``: options and an observer."""

from __future__ import annotations

from typing import Final, Protocol

import msgspec

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.stream.learner import LearnerConfig
from trex_paxos.core.wire.messages import ListenerReport, StreamTip
from trex_paxos.listeners.changes import CHANGES_BYTES_MAX, CHANGES_KEPT_MAX


class Observer(Protocol):
    """Who looks over a listener's shoulder: a dashboard, a recorder.

    It is called in the middle of the listener's own turn, so it must be quick (tens of
    microseconds) and must not wait: what it costs, the listener pays. An exception out of it ends
    the listener like any other failure: raised where the block of :func:`open_listener` ends.
    What is to live on beside a faulty observer subscribes to :meth:`Listener.changes` instead.
    """

    def heard(self, voter: int, message: StreamTip) -> None:
        """``voter``'s heartbeat came. Taken as it came: late, twice, or old ones too."""
        ...

    def reported(self, report: ListenerReport) -> None:
        """Another listener's report came."""
        ...

    def delivered(self, run: FixedRun) -> None:
        """``run`` was applied: ascending, no slot twice, none left out but by :meth:`jumped`."""
        ...

    def jumped(self, from_slot: int, to_slot: int) -> None:
        """A snapshot brought the state from ``from_slot`` to ``to_slot``; what comes next is
        ``to_slot + 1``."""
        ...


class ListenerOptions(msgspec.Struct, frozen=True):
    """What an embedding program may tune. ``changes_kept_max`` and ``changes_bytes_max`` bound what
    is kept for subscribers that are behind; ``learner`` replaces the learner's configuration (its
    name and voters are filled in). With ``helps`` it serves repairs and catch-up to other listeners
    from what it holds in memory, on a TCP port of its own of the stream's interface. Without
    ``reports`` nobody hears of it: for what runs beside a listener that reports. ``history`` is how
    much ``commits`` and ``history`` keep: "all", "none", or about so many of the newest slots."""

    changes_kept_max: int = CHANGES_KEPT_MAX
    changes_bytes_max: int = CHANGES_BYTES_MAX
    learner: LearnerConfig = LearnerConfig("", ())
    helps: bool = True
    reports: bool = True
    history: int | str = "all"


DEFAULT_OPTIONS: Final = ListenerOptions()
