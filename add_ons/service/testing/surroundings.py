"""Making processes differ as hosts do: in clocks, randomness, addresses and the order of sets.

This module changes the interpreter for good, so only the child processes of ``check_deterministic``
use it. Each time that the service uses one of these sources, the use is noted as the likely cause
of a difference.
"""

from __future__ import annotations

import ast
import ctypes
import gc
import linecache
import os
import random
import sqlite3
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any, Final

CLOCK: Final = "reads the clock{}. Use current.time"
CHANCE: Final = "draws random numbers{}. Use current.random"
ADDRESS: Final = "uses id(){}, an address in memory. Use a counter in the state, or current.slot"
HASH: Final = "uses hash(){}, which varies between processes. Use hashlib"
SET_ORDER: Final = "iterates over a set{}. Use sorted(), or a dict"
CAUSES: Final = (CLOCK, CHANCE, ADDRESS, HASH, SET_ORDER)
UNSEEN_SET: Final = "unseen set"
"""The possible cause of a difference that is noted for every call of a class that may iterate over
a set undetected.
"""
CERTAIN: Final = {SET_ORDER}
"""The causes of non-determinism whose effect two processes show for certain."""

SHIFT_S: Final = ((401 * 24 + 7) * 60 + 37) * 60 + 31.5
"""A step of the clock that changes each field of a date and a time, and the weekday."""
_CLOCKS: Final = ("time", "monotonic", "perf_counter", "process_time", "clock_gettime")
_SQL_CLOCKS: Final = ("date", "time", "datetime", "julianday", "unixepoch", "strftime")
_TP_ITER: Final = 62
"""The number of the slot ``tp_iter`` in Python's stable ABI."""


def environment(variant: int) -> dict[str, str]:
    """The environment variables that give process number ``variant`` its hash seed, memory
    allocator and time zone.
    """
    return {
        "PYTHONHASHSEED": str(variant + 1),
        "PYTHONMALLOC": "malloc"
        if variant % 2
        else "default",  # other addresses, even without ASLR
        "TZ": "FAR-5:45" if variant % 2 else "UTC0",
    }


class Surroundings:
    """Patches this process's clocks, randomness, addresses and order of sets, so that they differ
    from those of another ``variant``.

    ``variant`` 0 has the true time. Create this object before the service is imported, so that
    ``from time import time`` gets the false clock.
    """

    def __init__(self, variant: int) -> None:
        self._variant = variant
        self._odd = bool(variant % 2)
        self._shift_s = SHIFT_S * variant * (1 if self._odd else -1)
        self._used: dict[str, str] | None = None
        self._addresses: dict[int, tuple[int, object]] = {}
        self._has_unseen_sets = False
        random.seed(variant)
        self._shift_clocks()
        self._shift_sql_clocks()
        self._watch_chance()

    def enclose(self, cls: type) -> None:
        """Patch ``id``, ``hash`` and sets.

        Call this after the service ``cls`` has been imported.
        """
        for name in {base.__module__ for base in cls.__mro__} - sys.stdlib_module_names:
            inside = getattr(sys.modules.get(name), "__dict__", {})
            inside.setdefault("id", self._id)
            inside.setdefault("hash", self._hash)
            self._has_unseen_sets |= _has_unseen_sets(inside.get("__file__"))
        self._order_sets()

    @contextmanager
    def watching(self) -> Iterator[dict[str, str]]:
        """A block in which to run the service's code.

        Yields a dict that collects the causes of non-determinism that the code uses (see CAUSES),
        each with its source line.
        """
        before = random.getstate()
        used = self._used = {UNSEEN_SET: ""} if self._has_unseen_sets else {}
        try:
            yield used
        finally:
            self._used = None
            if random.getstate() != before:
                used.setdefault(CHANCE, "")

    def _note(self, cause: str) -> None:
        if self._used is None or cause in self._used:
            return
        frame: FrameType | None = sys._getframe(1)  # noqa: SLF001 - documented
        while frame is not None:
            module = str(frame.f_globals.get("__name__"))
            package = module.partition(".")[0]
            if package == "logging" or frame.f_code.co_name == "__hash__":
                return
            if module != __name__ and package == "trex_paxos":
                return
            if module != __name__ and package not in sys.stdlib_module_names:
                file, number = frame.f_code.co_filename, frame.f_lineno
                line = linecache.getline(file, number)
                if cause != SET_ORDER or "sorted(" not in line or "key=" in line:
                    self._used[cause] = f" ({Path(file).name}:{number})"
                return
            frame = frame.f_back

    # --- clocks ---------------------------------------------------------------------------------

    def _shift(self) -> float:
        self._note(CLOCK)
        if self._used is not None and self._variant:
            self._shift_s += 1.25  # so that durations differ too, even in whole seconds
        return self._shift_s

    def _shift_clocks(self) -> None:
        def shifted(real: Callable[..., float], unit: int) -> Callable[..., float]:
            def read(*arguments: int) -> float:
                now = real(*arguments)
                return now + type(now)(self._shift() * unit)

            return partial(read)  # unlike a function, this is not bound as a class's attribute

        def of_now(real: Callable[[float], object], seconds: float | None = None) -> object:
            return real(time.time() if seconds is None else seconds)

        def of_today(real: Callable[..., str], count: int, *arguments: object) -> str:
            return real(*arguments, *([time.localtime()] if len(arguments) < count else []))

        for name in _CLOCKS:
            setattr(time, name, shifted(getattr(time, name), 1))
            setattr(time, f"{name}_ns", shifted(getattr(time, f"{name}_ns"), 10**9))
        for name in ("gmtime", "localtime", "ctime"):
            setattr(time, name, partial(of_now, getattr(time, name)))
        for name, count in (("asctime", 1), ("strftime", 2)):
            setattr(time, name, partial(of_today, getattr(time, name), count))

        def now(cls: type[datetime], /, tz: Any = None) -> datetime:  # noqa: ANN401
            return cls.fromtimestamp(time.time(), tz)

        _replace(datetime, "now", classmethod(now))
        _replace(datetime, "utcnow", classmethod(lambda cls: now(cls, UTC).replace(tzinfo=None)))
        _replace(date, "today", classmethod(lambda cls: cls.fromtimestamp(time.time())))

    def _shift_sql_clocks(self) -> None:
        """Shift SQLite's clock.

        SQLite asks the kernel directly, so the SQL time functions are given the shifted time in
        place of 'now'.
        """
        real = sqlite3.connect
        plain = real(":memory:", check_same_thread=False)

        def function(name: str, *arguments: object) -> Any:  # noqa: ANN401 - as SQLite gives it
            given, at = list(arguments), int(name == "strftime")
            if len(given) == at:
                given.append("now")
            if len(given) > at and str(given[at]).lower() == "now":
                given[at] = f"{datetime.now(UTC):%Y-%m-%d %H:%M:%S.%f}"
            sql = f"SELECT {name}({', '.join('?' * len(given))})"
            return plain.execute(sql, given).fetchone()[0]

        def connect(*arguments: Any, **named: Any) -> sqlite3.Connection:  # noqa: ANN401
            made: sqlite3.Connection = real(*arguments, **named)
            for name in _SQL_CLOCKS:
                made.create_function(name, -1, partial(function, name), deterministic=True)
            for name, same in (("date", "date"), ("time", "time"), ("timestamp", "datetime")):
                made.create_function(f"current_{name}", 0, partial(function, same))
            return made

        vars(sqlite3)["connect"] = vars(sqlite3.dbapi2)["connect"] = connect

    # --- randomness, addresses and hashes -------------------------------------------------------

    def _watch_chance(self) -> None:
        urandom, seed = os.urandom, random.Random.seed

        def drawn(size: int) -> bytes:
            self._note(CHANCE)
            return urandom(size)

        def seeded(generator: random.Random, a: Any = None, version: int = 2) -> None:  # noqa: ANN401
            if a is None:
                self._note(CHANCE)
            seed(generator, a, version)

        vars(os)["urandom"] = vars(random)["_urandom"] = partial(drawn)
        _replace(random.Random, "seed", seeded)

    def _id(self, value: object, /) -> int:
        """The stand-in for ``id``: addresses ascend in one process, and descend in the next."""
        self._note(ADDRESS)
        step = 16 * (len(self._addresses) + 1)
        address = (1 << 46) + 104_729 * 16 * self._variant + (-step if self._odd else step)
        return self._addresses.setdefault(id(value), (address, value))[0]

    def _hash(self, value: object, /) -> int:
        self._note(HASH)
        return hash(value)

    # --- sets -----------------------------------------------------------------------------------

    def _order_sets(self) -> None:
        """Make sets iterate in ascending order in one process, and in descending order in the next.

        Two hash seeds alone give a set of two strings the same order half of the time.
        """

        def ordered(real: Callable[[Any], Iterator[object]], members: object) -> Iterator[object]:
            if self._used is None:
                return real(members)
            found = list(real(members))
            if len(found) > 1:
                self._note(SET_ORDER)
            return iter(sorted(found, key=repr, reverse=self._odd))

        def pop(members: set[object]) -> object:
            if not members:
                return real_pop(members)
            first = next(iter(members))
            members.remove(first)
            return first

        real_pop = set.pop
        _replace(set, "pop", pop)
        for kind in (set, frozenset):
            _replace(kind, "__iter__", lambda members, real=kind.__iter__: ordered(real, members))
            _use_own_iter(kind)


def _has_unseen_sets(file: str | None) -> bool:
    """True if a module may read a set without ``iter``: ``dict.fromkeys`` and ``list`` do.
    Only more hash seeds show the order there.
    """
    try:
        nodes = list(ast.walk(ast.parse(Path(file or "").read_bytes())))
    except OSError, SyntaxError, ValueError:
        return False
    names = {getattr(node, "id", getattr(node, "attr", type(node).__name__)) for node in nodes}
    return not names.isdisjoint({"set", "frozenset", "Set", "SetComp", "FrozenSet"})


def _replace(kind: type, name: str, value: object) -> None:
    """``setattr``, also for a built-in type. A subclass would not do: types must stay exact."""
    gc.get_referents(vars(kind))[0][name] = value
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))


def _use_own_iter(kind: type) -> None:
    """Make ``iter`` call the ``__iter__`` in the dictionary of a built-in type, as for a class."""
    slot_of = ctypes.PYFUNCTYPE(ctypes.c_void_p, ctypes.py_object, ctypes.c_int)(
        ("PyType_GetSlot", ctypes.pythonapi)
    )
    old, new = slot_of(kind, _TP_ITER), slot_of(type("", (), {"__iter__": lambda _: _}), _TP_ITER)
    count = type.__sizeof__(kind) // ctypes.sizeof(ctypes.c_void_p)
    fields = (ctypes.c_void_p * count).from_address(id(kind))
    fields[list(fields).index(old)] = new
