"""Warnings about a user's class. They belong to one process, and no result depends on them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from typing import Final

from trex_paxos.core.monitoring.alarms import one_line

NOTICES_MAX: Final = 16
"""Maximum number of warnings that stand at one time. Each status of a voter carries them all."""
TEXT_BYTES_MAX: Final = 800


class Notices:
    """The warnings that stand. Any thread may use this."""

    def __init__(self) -> None:
        self.texts: tuple[str, ...] = ()
        """Oldest first."""
        self._by_key: dict[Hashable, str] = {}
        self._report: Callable[[str], None] = lambda _: None
        self._lock = threading.Lock()

    def add(self, key: Hashable, text: str) -> None:
        """Report ``text``, unless a warning with this ``key`` stands, or NOTICES_MAX others do. The
        text is whole sentences, which say what happened and what to do."""
        with self._lock:
            if key in self._by_key or len(self._by_key) >= NOTICES_MAX:
                return
            self._by_key[key] = text = one_line(text, TEXT_BYTES_MAX)
            self.texts = tuple(self._by_key.values())
            report = self._report
        report(text)

    def tell(self, text: str) -> None:
        """Report ``text`` to the log alone. No warning stands afterwards."""
        self._report(text)

    def remove(self, key: Hashable) -> None:
        """Withdraw the warning with this ``key``, if there is one."""
        with self._lock:
            self._by_key.pop(key, None)
            self.texts = tuple(self._by_key.values())

    def report_to(self, report: Callable[[str], None]) -> None:
        """Give ``report`` the warnings that stand, and each later one as it is added."""
        with self._lock:
            self._report, standing = report, self.texts
        for text in standing:
            report(text)
