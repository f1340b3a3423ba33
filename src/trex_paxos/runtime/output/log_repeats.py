"""Suppresses repeated log lines, so that a persistent fault does not fill the log.

The first BURST occurrences of a line are written as usual. Later ones are counted, and the line is
written every AGAIN_S seconds. Its field ``repeated`` then has the number of occurrences since it
was last written.

A repeated line may also be written sooner, for two reasons:

- Before any other line is written, the counts so far are written, so that the log stays in order.
- After a new line has appeared, the next occurrence of each repeated line is written immediately.
  The new line may have reported a recovery, and the reader must see that the fault is back.
"""

from __future__ import annotations

import logging
import re
from dataclasses import dataclass
from typing import Final, NamedTuple

BURST: Final = 3
AGAIN_S: Final = 60.0
FORGET_S: Final = 600.0
"""Seconds without a line, after which that line is new again."""
LINES_MAX: Final = 256
"""Different lines that are remembered."""
REPEATED: Final = "repeated"
_INCIDENTAL: Final = (REPEATED, "again_s", "ends_s")
"""Fields whose values do not make a line a different one."""
_AWAITED: Final = (".read", ".ready", ".succeeded")
"""The endings of events that confirm a step. Operators and scripts wait for each of them."""
_BALLOT: Final = re.compile(r"(?<=ballot[ =])\d+\.\d+\.\d+")


class Line(NamedTuple):
    """What is logged, but not when."""

    level: int
    event: str
    fields: dict[str, object]
    traceback: str = ""


class Counted(NamedTuple):
    """The newest of ``times`` like records that were not written."""

    record: logging.LogRecord
    times: int


@dataclass
class _History:
    seen: int = 0
    seen_s: float = 0.0
    due_s: float = 0.0


class Repeats:
    """Decides which records are written. The caller tells the time, and calls :meth:`take_counts`
    when :attr:`has_counts` has been true for AGAIN_S seconds."""

    def __init__(self) -> None:
        self._histories: dict[int, _History] = {}
        self._counts: dict[int, Counted] = {}
        """Both are ordered by the last occurrence."""

    @property
    def has_counts(self) -> bool:
        """True if some records are counted, but not yet written."""
        return bool(self._counts)

    def add(self, record: logging.LogRecord, line: Line, now_s: float) -> list[Counted]:
        """Count ``record``, which says ``line``. Returns what is to be written now."""
        if line.level <= logging.DEBUG:  # whoever asks for these wants each of them
            return [Counted(record, 1)]
        key = _key_of(line)
        history = self._note(key, now_s)
        times = line.fields.get(REPEATED)  # a child process has counted already
        times = times if isinstance(times, int) else 1
        if earlier := self._counts.pop(key, None):
            times += earlier.times
        self._counts[key] = Counted(record, times)
        is_new = history.seen <= BURST or line.event.endswith(_AWAITED)
        if not is_new and now_s < history.due_s:
            return []
        written = self.take_counts(now_s)
        if is_new:
            for other in self._histories.values():
                if other is not history:
                    other.due_s = now_s
        if len(self._histories) > LINES_MAX:  # only now, when the oldest line has no count
            del self._histories[next(iter(self._histories))]
        return written

    def take_counts(self, now_s: float) -> list[Counted]:
        """All that is counted, which the caller must write."""
        counts, self._counts = self._counts, {}
        for key in counts:
            self._histories[key].due_s = now_s + AGAIN_S
        return list(counts.values())

    def _note(self, key: int, now_s: float) -> _History:
        history = self._histories.pop(key, None)
        if history is None or now_s - history.seen_s > FORGET_S:
            history = _History()
        history.seen += 1
        history.seen_s = now_s
        self._histories[key] = history
        return history


def _key_of(line: Line) -> int:
    """A number that is the same for lines that say the same."""
    fields = [f"{name}={value}" for name, value in line.fields.items() if name not in _INCIDENTAL]
    text = "\0".join(fields)
    if line.fields.get("leader") == 0:  # each election without a winner has another ballot
        text = _BALLOT.sub("", text)
    return hash((line.level, line.event, text, line.traceback))
