"""Copy on write for a snapshot: a large collection is encoded by the thread that reads it."""

from __future__ import annotations

import threading
from collections.abc import Iterator


class DeferredParts(Iterator[bytes]):
    """The encoded ``parts`` of a collection. Any thread may read them. Its owner must call
    :meth:`finish` before the collection can change."""

    def __init__(self, parts: Iterator[bytes]) -> None:
        self._parts = parts
        self._error: Exception | None = None
        self._lock = threading.Lock()

    def __next__(self) -> bytes:
        with self._lock:
            if self._error is not None:
                raise self._error
            return next(self._parts)

    def finish(self) -> None:
        """Encode the rest now. An error is left to the reader."""
        with self._lock:
            try:
                self._parts = iter(list(self._parts))
            except Exception as error:  # noqa: BLE001 - whatever the user's objects raise
                self._error = error
