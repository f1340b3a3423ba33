"""Watching one call for clocks and randomness with a profile function, which changes no result."""

from __future__ import annotations

import gc
import random
import sys
from contextlib import suppress
from opcode import opmap
from types import CodeType, FrameType
from typing import Any, Final

from trex_paxos.service.calls.watching import sources
from trex_paxos.service.calls.watching.places import SourceUse, commands_stack, is_own, use_at
from trex_paxos.service.calls.watching.sources import ValueSource
from trex_paxos.service.definition.context import calls_left

EVENTS_MAX: Final = 40_000
"""The number of calls and returns after which a watch ends, so that the watch adds at most about 30
ms.
"""
_LOOK_EVENTS: Final = 20
"""A look at the stack takes as long as this many events."""
_OWN_ROOM: Final = 50
"""The nested calls that the profile function may need.

The watch ends when a command has fewer calls left: at the limit, the call of the profile function
itself would raise ``RecursionError``.
"""

_ANY_NUMBER: Final = 255
_SEEDING: Final = ("seed", "setstate")
_EXECUTING: Final = ("execute", "executemany", "executescript")
_NAMES: Final = frozenset((*sources.NATIVE_NAMES, *_SEEDING, *_EXECUTING))
_SEED_CODE: Final = random.Random.seed.__code__
_UNSEEDED: Final = ValueSource("random.Random", is_clock=False)
_NUMPY: Final = ValueSource("numpy.random", is_clock=False)


class CallObservation:
    """Records this thread's uses of clocks and randomness between :meth:`begin` and :meth:`end`.

    The service is in ``package``. The thread must have no profile function yet.
    """

    def __init__(self, package: str) -> None:
        self.uses: Final[set[SourceUse]] = set()
        self.own_code: Final[list[tuple[CodeType, dict[str, Any]]]] = []
        """The user's functions that have run, each with the function's globals."""
        self.is_cut = False
        """True if the watch was cut off before the call ended."""
        self._package = package
        self._calls_left = calls_left()
        self._events_left = EVENTS_MAX
        self._codes: dict[int, CodeType] = {}
        self._unseeded: dict[int, tuple[object, SourceUse | None]] = {}
        """The random generators that have not been given a seed or a state so far, by id."""
        self._numpy_position = sources.numpy_position()
        self._numpy_use: SourceUse | None = None
        """Where a library was called that may draw from NumPy's global generator."""
        self._traced: Any = None
        """The SQLite connection that runs a statement now."""

    def begin(self) -> None:
        """Set this thread's profile function, to watch for clocks and randomness."""
        with suppress(Exception):  # an audit hook may refuse the call
            sys.setprofile(self._on_event)

    def end(self) -> None:
        """Stop profiling, and complete :attr:`uses`, the uses of clocks and randomness found."""
        self.is_cut = sys.getprofile() != self._on_event
        if not self.is_cut:
            sys.setprofile(None)
        self._end_trace()
        self.uses.update(use for _, use in self._unseeded.values() if use)
        if self._numpy_use and sources.numpy_position() != self._numpy_position:
            self.uses.add(self._numpy_use)

    def _on_event(self, frame: FrameType, event: str, function: Any) -> None:  # noqa: ANN401
        left = self._calls_left
        left.value += _OWN_ROOM
        try:
            self._events_left -= 1
            if self._events_left < 0 or left.value < 2 * _OWN_ROOM:
                sys.setprofile(None)
            elif event == "c_call":
                if function.__name__ in _NAMES:
                    self._on_native(frame, function)
            elif event == "call":
                if id(frame.f_code) not in self._codes:
                    self._on_new_code(frame)
            elif self._traced is not None and event != "return" and function.__name__ in _EXECUTING:
                self._end_trace()
        except Exception:  # noqa: BLE001 - it would be raised in the command
            sys.setprofile(None)
        finally:
            left.value -= _OWN_ROOM

    def _use_at(self, frame: FrameType, source: ValueSource) -> SourceUse | None:
        self._events_left -= _LOOK_EVENTS
        return use_at(frame, source, self._package)

    def _note(self, frame: FrameType, source: ValueSource | None) -> None:
        if source is not None and (use := self._use_at(frame, source)):
            self.uses.add(use)

    def _on_new_code(self, frame: FrameType) -> None:
        code = frame.f_code
        if is_own(frame, self._package):
            self._events_left -= _LOOK_EVENTS
            if commands_stack(frame) is None:
                return  # the command itself may still call this function
            self.own_code.append((code, frame.f_globals))
        elif self._numpy_position and not self._numpy_use and "random" in str(code.co_names):
            self._numpy_use = self._use_at(frame, _NUMPY)
        self._codes[id(code)] = code

    def _on_native(self, frame: FrameType, function: Any) -> None:  # noqa: ANN401
        name, owner = function.__name__, function.__self__
        if name in _EXECUTING:
            self._begin_trace(owner)
        elif name in _SEEDING:
            # copy and pickle make a generator without a seed, and then set the generator's state.
            self._unseeded.pop(id(owner), None)
            if frame.f_code is _SEED_CODE and name == "seed" and frame.f_locals["a"] is None:
                self._unseeded[id(owner)] = owner, self._use_at(frame, _UNSEEDED)
        elif _arguments_given(frame) < sources.CLOCK_BY_DEFAULT.get(name, sys.maxsize):
            self._note(frame, sources.native_source(function))

    def _begin_trace(self, owner: Any) -> None:  # noqa: ANN401 - a cursor or connection, perhaps
        """Have SQLite show the statements on the connection of ``owner``, unless that would replace
        a callback of the user's.

        Does nothing unless ``owner`` is a cursor or a connection.
        """
        sqlite3 = sys.modules.get("sqlite3")
        if sqlite3 is None or self._traced is not None:
            return
        connection = owner.connection if isinstance(owner, sqlite3.Cursor) else owner
        if isinstance(connection, sqlite3.Connection) and not _has_callback(connection):
            with suppress(sqlite3.Error):
                # The connection is closed, and the command will get that error.
                sqlite3.Connection.set_trace_callback(connection, self._on_statement)
                self._traced = connection

    def _on_statement(self, statement: str) -> None:
        """SQLite's trace callback, which notes the clocks and randomness in ``statement``.

        SQLite ignores the callback's exceptions.
        """
        if self._events_left < 0:
            return
        for source in sources.sql_sources(statement):
            self._note(sys._getframe(1), source)  # noqa: SLF001 - documented

    def _end_trace(self) -> None:
        connection, self._traced = self._traced, None
        if any(getattr(each, "__self__", None) is self for each in gc.get_referents(connection)):
            with suppress(Exception):  # closed meanwhile
                sys.modules["sqlite3"].Connection.set_trace_callback(connection, None)


def _has_callback(connection: Any) -> bool:  # noqa: ANN401
    """True if ``connection`` has a callback.

    There is no getter for callbacks, but the garbage collector sees them.
    """
    usual = (type(connection), connection.row_factory, connection.text_factory)
    held = [each for each in gc.get_referents(connection) if all(each is not it for it in usual)]
    others = [each for each in held if getattr(each, "__wrapped__", None) is not connection]
    return any(map(callable, others))  # the connection's wrapper is the cache of statements


def _arguments_given(frame: FrameType) -> int:
    """The number of arguments in the call that ``frame`` is making, read from the instruction."""
    code, at = frame.f_code.co_code, frame.f_lasti
    return _ANY_NUMBER if code[at] == opmap["CALL_FUNCTION_EX"] else code[at + 1]
