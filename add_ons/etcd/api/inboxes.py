"""Inboxes: how a lock or an election waits for changes of a few keys."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from trex_paxos.etcd.store.events import KeyEvent
from trex_paxos.etcd.store.history import KeyHistory

INBOX_EVENTS_MAX: Final = 64
"""Maximum number of events in an inbox. Beyond that number, the inbox's reader has to look at the
state."""


class KeyInbox:
    """The events of some keys, in order."""

    def __init__(self) -> None:
        self._events: deque[KeyEvent | None] = deque()
        self._filled = asyncio.Event()

    def add(self, event: KeyEvent | None) -> None:
        """Add an event, or None if some events are missing. Beyond INBOX_EVENTS_MAX waiting events,
        the inbox drops events, and holds one None in their place."""
        if len(self._events) <= INBOX_EVENTS_MAX:
            self._events.append(event if len(self._events) < INBOX_EVENTS_MAX else None)
        self._filled.set()

    async def take(self) -> KeyEvent | None:
        """Wait for the next event. None means that some events are missing, so this inbox is of no
        more use."""
        while not self._events:
            self._filled.clear()
            await self._filled.wait()
        return self._events.popleft()


class KeyInboxes:
    """The open inboxes of one history. An event costs nothing for inboxes of other keys."""

    def __init__(self, history: KeyHistory) -> None:
        self._history = history
        self._seen = history.revision
        self._open: dict[bytes, set[KeyInbox]] = {}
        history.on_change.append(self._deliver)

    @contextmanager
    def of(self, *keys: bytes) -> Iterator[KeyInbox]:
        """A block with an inbox for the events of ``keys`` after ``history.state``. A key that ends
        with a slash stands for all keys that begin with that prefix."""
        inbox = KeyInbox()
        for key in keys:
            self._open.setdefault(key, set()).add(inbox)
        try:
            yield inbox
        finally:
            for key in set(keys):
                self._open[key].discard(inbox)
                if not self._open[key]:
                    del self._open[key]

    def _deliver(self) -> None:
        history = self._history
        seen, self._seen = self._seen, history.revision
        if not self._open:
            return
        if history.first > seen + 1:
            for inboxes in self._open.values():
                for inbox in inboxes:
                    inbox.add(None)
            return
        for revision in history.since(seen + 1):
            for event in revision.events:
                for key in _with_folders(event.key):
                    for inbox in self._open.get(key, ()):
                        inbox.add(event)


def _with_folders(key: bytes) -> Iterator[bytes]:
    """``key``, and each prefix of ``key`` that ends with a slash."""
    while key:
        yield key
        key = key[: key.rfind(b"/", 0, -1) + 1]
