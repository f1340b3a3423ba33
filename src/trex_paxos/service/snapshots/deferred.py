"""Copy on write for snapshots: the thread that reads one checks and encodes the state.

Commands wait until that is done, and queries do not. So the snapshot is exactly the state of its
slot, and the voter's loop goes on meanwhile.
"""

from __future__ import annotations

import threading
import weakref
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final, Generic, TypeVar

from trex_paxos.core.machine import StateOvertaken

_T = TypeVar("_T")


class UnreadStates:
    """What snapshots have yet to encode of the instances of one replica."""

    def __init__(self) -> None:
        self._unread: dict[int, list[weakref.ref[_Parts[Any]]]] = {}
        self._tidy_above = 0
        self._gate: Final = threading.Lock()
        self._lock: Final = threading.RLock()

    def __bool__(self) -> bool:
        return bool(self._unread)

    def defer(
        self, instance: object, parts: Iterator[_T], *, is_optional: bool = False
    ) -> Iterator[_T]:
        """The ``parts`` of ``instance``, for any thread to read. If they are optional and have not
        been begun, a command does not wait: reading them then raises ``StateOvertaken``."""
        later = _Parts(parts, self, is_optional=is_optional)
        if len(self._unread) > self._tidy_above:  # not for each of a snapshot's 256 buckets
            self._unread = {key: refs for key, refs in self._unread.items() if _is_unread(refs)}
            self._tidy_above = 2 * len(self._unread)
        refs = [each for each in self._unread.get(id(instance), ()) if _is_unread([each])]
        self._unread[id(instance)] = [*refs, weakref.ref(later)]
        return later

    def has(self, instance: object) -> bool:
        """Whether :meth:`finish` has work to do."""
        found = (each() for each in self._unread.get(id(instance), ()))
        return any(later is not None and later.is_awaited for later in found)

    def finish(self, instance: object) -> None:
        """Encode the rest of ``instance``, in any thread. After that it may change."""
        for each in self._unread.get(id(instance), ()):
            if (later := each()) is not None:
                later.drop_if_optional()
                while later.advance():
                    pass

    def release(self, instance: object) -> None:
        """As :meth:`finish`, in the thread that applies."""
        self.finish(instance)
        self._unread.pop(id(instance), None)

    @contextmanager
    def exclusive(self) -> Iterator[None]:
        """Encode no part during the block. The gate lets a waiting thread go first."""
        with self._gate:
            self._lock.acquire()
        try:
            yield
        finally:
            self._lock.release()


def _is_unread(refs: list[weakref.ref[_Parts[Any]]]) -> bool:
    return any((later := each()) is not None and later.source is not None for each in refs)


class _Parts(Generic[_T]):
    def __init__(self, source: Iterator[_T], owner: UnreadStates, *, is_optional: bool) -> None:
        self.source: Iterator[_T] | None = source
        self._is_optional = is_optional
        self._choosing: Final = threading.Lock()
        """For ``_is_optional``. The owner's lock may be held for a whole step."""
        self._owner = owner
        self._ready: deque[_T] = deque()
        self._error: Exception | None = None

    def __iter__(self) -> _Parts[_T]:
        return self

    def __next__(self) -> _T:
        if not self._ready:
            self.advance()
        if self._ready:
            return self._ready.popleft()
        raise self._error or StopIteration

    @property
    def is_awaited(self) -> bool:
        return self.source is not None and not self._is_optional

    def drop_if_optional(self) -> None:
        with self._choosing:
            if self._is_optional:
                self._error = StateOvertaken("a command ran before the state was read again")
                self.source = None

    def advance(self) -> bool:
        """Encode one more part, if there is one. An error is left to the reader."""
        with self._choosing:
            self._is_optional = False
            if self.source is None:
                return False
        with self._owner.exclusive():
            if self.source is not None:
                try:
                    self._ready.append(next(self.source))
                except StopIteration:
                    self.source = None
                except BaseException as error:  # the snapshot must not end early without it
                    self.source = None
                    self._error = error if isinstance(error, Exception) else RuntimeError(error)
                    if not isinstance(error, Exception):
                        raise
            return self.source is not None
