"""Warnings about a user's class. They belong to one process, and no result depends on them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from typing import Final

from trex_paxos.core.monitoring.alarms import one_line

NOTICES_MAX: Final = 16
"""Maximum number of active warnings. Each status of a voter carries them all."""
TEXT_BYTES_MAX: Final = 800


class Notices:
    """The active warnings. Any thread may use this object."""

    def __init__(self) -> None:
        self.texts: tuple[str, ...] = ()
        """The texts of the active warnings, oldest first."""
        self._by_key: dict[Hashable, str] = {}
        self._report: Callable[[str], None] = lambda _: None
        self._lock = threading.Lock()

    def add(self, key: Hashable, text: str) -> None:
        """Add and report a warning, unless ``key`` is already active, or NOTICES_MAX warnings are.

        The text is whole sentences, which say what happened and what to do.
        """
        with self._lock:
            if key in self._by_key or len(self._by_key) >= NOTICES_MAX:
                return
            self._by_key[key] = text = one_line(text, TEXT_BYTES_MAX)
            self.texts = tuple(self._by_key.values())
            report = self._report
        report(text)

    def tell(self, text: str) -> None:
        """Report ``text`` to the log alone, without adding an active warning."""
        self._report(text)

    def remove(self, key: Hashable) -> None:
        """Withdraw the warning with this ``key``, if there is one."""
        with self._lock:
            self._by_key.pop(key, None)
            self.texts = tuple(self._by_key.values())

    def report_to(self, report: Callable[[str], None]) -> None:
        """Call ``report`` with each active warning, and with each warning that is added later."""
        with self._lock:
            self._report, standing = report, self.texts
        for text in standing:
            report(text)
