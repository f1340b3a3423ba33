"""The settings that a program can pass to ``open_listener``, and the interface of an *observer*,
whose methods the listener calls as it receives and applies data.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final, NamedTuple, Protocol

import msgspec

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.stream.learner import LearnerConfig
from trex_paxos.core.wire.messages import ListenerReport, StreamTip
from trex_paxos.listeners.changes import CHANGES_BYTES_MAX, CHANGES_KEPT_MAX

HISTORY_BYTES: Final = 2 << 30
"""How much history a new store keeps by default, in bytes."""
HISTORY_BYTES_MIN: Final = 1 << 20
MEMORY_BYTES_MIN: Final = 64 << 20
"""The smallest sizes that ``history`` and ``memory`` accept, in bytes."""
_SIZE_BYTES_MAX: Final = 1 << 50
_SLOTS_DIGITS_MAX: Final = 20
_UNITS: Final = {
    **{f"{prefix}b": 1000**power for power, prefix in enumerate("kmgt", 1)},
    **{f"{prefix}ib": 1024**power for power, prefix in enumerate("kmgt", 1)},
    "b": 1,
}


class Observer(Protocol):
    """Callbacks for what a listener receives and applies, for example for a dashboard or a
    recorder.

    The listener calls these methods in the middle of its own work. So they must be quick (tens of
    microseconds) and must not block. An exception in a callback stops the listener like any other
    failure, and is raised at the end of the block of :func:`open_listener`. If the listener must
    survive such errors, subscribe with :meth:`Listener.changes` instead.
    """

    def heard(self, voter: int, message: StreamTip) -> None:
        """A heartbeat of ``voter`` arrived. It may be late, or come from a former leader. The
        listener drops a duplicate, and a heartbeat that is clearly older than that voter's newest.
        """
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
    """Settings for a listener. Pass them to :func:`open_listener` as ``options``.

    For example:

        options = ListenerOptions(history="100MiB", memory="1GiB")
        with open_listener_blocking(name="reports", directory="data", options=options) as listener:
            listener.wait_ready(deadline_s=10)

    - ``changes_kept_max``, ``changes_bytes_max``: limit the changes that are kept for subscribers
      that have fallen behind.
    - ``learner``: replaces the configuration of the learner, which receives the log. The listener
      fills in its name and the voters.
    - ``helps``: whether to serve repairs and catch-up to other listeners. The listener does so from
      memory, on its own TCP port on the stream's interface.
    - ``reports``: whether to send reports. Without them, voters and other listeners do not know of
      this listener. Turn this off for a process that runs beside a listener that does report.
    - ``history``: how much the SQL tables ``commits`` and ``history`` keep. Pass "all", "none", an
      approximate number of the newest slots, or a size on disk such as "2GiB". "auto" means 2 GiB.
      However, if an existing store may have been meant to keep more, such as one from version
      0.4.0, "auto" keeps everything and logs a warning.
    - ``memory``: DuckDB's memory limit for the store and its queries, as a size such as "1GiB" or a
      number of bytes. "auto" means 256 MiB, or more while the state or a transaction is large.
    - ``stores``: if false, the listener keeps no store, and leaves an existing store untouched.
    """

    changes_kept_max: int = CHANGES_KEPT_MAX
    changes_bytes_max: int = CHANGES_BYTES_MAX
    learner: LearnerConfig = LearnerConfig("", ())
    helps: bool = True
    reports: bool = True
    history: int | str = "auto"
    memory: int | str = "auto"
    stores: bool = True


DEFAULT_OPTIONS: Final = ListenerOptions()


class StoreLimits(NamedTuple):
    """``history`` and ``memory`` as ``Store.open`` takes them. None: the user has set no limit.
    ``is_default`` is True if the user has left ``history`` at "auto", and so has not explicitly
    asked for all history."""

    history_slots: int | None
    history_bytes: int | None
    memory_bytes: int | None
    is_default: bool = False


def store_limits(options: ListenerOptions) -> StoreLimits:
    """The limits on the store's history and memory that ``options`` give. Raises
    :class:`ConfigError` if a limit is malformed or too small."""
    history, slots, history_bytes = str(options.history), None, None
    if history == "none":
        slots = 0
    elif history.isdecimal():
        if len(history) > _SLOTS_DIGITS_MAX:
            raise ConfigError(
                f"history has {len(history)} digits, and the limit is {_SLOTS_DIGITS_MAX}. "
                'To keep every slot, use "all"'
            )
        slots = int(history)
    elif history not in ("all", "auto"):
        history_bytes = _size_bytes(history)
        if history_bytes < HISTORY_BYTES_MIN:
            raise ConfigError(
                'history must be "all", "none", a number of slots, or a size of at least '
                f"{HISTORY_BYTES_MIN >> 20}MiB such as 2GiB, not {options.history!r}"
            )
    memory, memory_bytes = str(options.memory), None
    if memory != "auto":
        memory_bytes = _size_bytes(f"{memory}B" if memory.isdecimal() else memory)
        if memory_bytes < MEMORY_BYTES_MIN:
            raise ConfigError(
                f'memory must be "auto" or a size of at least {MEMORY_BYTES_MIN >> 20}MiB such as '
                f"1GiB, not {options.memory!r}"
            )
    return StoreLimits(slots, history_bytes, memory_bytes, is_default=history == "auto")


def _size_bytes(text: str) -> int:
    """The bytes in a size such as "1.5GiB" or "500 MB"; 0 if ``text`` is no size."""
    found = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?) ?([a-z]+)", text.lower())
    if found is None:
        return 0
    return min(int(Decimal(found[1]) * _UNITS.get(found[2], 0)), _SIZE_BYTES_MAX)
