"""The sources of values that differ between replicas: clocks and randomness, in Python and SQL."""

from __future__ import annotations

import datetime as dt
import random
import re
import sys
from types import BuiltinFunctionType, ModuleType
from typing import Final, NamedTuple


class ValueSource(NamedTuple):
    """A clock, or a source of randomness. ``name`` is as a user writes it: "time.time"."""

    name: str
    is_clock: bool


_CLOCKS: Final = (
    *("time", "monotonic", "perf_counter"),
    *("process_time", "thread_time", "clock_gettime"),
)
CLOCK_BY_DEFAULT: Final = {"localtime": 1, "gmtime": 1, "ctime": 1, "asctime": 1, "strftime": 2}
"""The functions of ``time`` that read the clock only if they get fewer arguments than this."""
_OF_MODULES: Final = {
    **{("time", name): ValueSource(f"time.{name}", is_clock=True) for name in CLOCK_BY_DEFAULT},
    **{("time", name): ValueSource(f"time.{name}", is_clock=True) for name in _CLOCKS},
    **{("time", f"{name}_ns"): ValueSource(f"time.{name}_ns", is_clock=True) for name in _CLOCKS},
    ("posix", "times"): ValueSource("os.times", is_clock=True),
    ("posix", "urandom"): ValueSource("os.urandom", is_clock=False),
    ("posix", "getrandom"): ValueSource("os.getrandom", is_clock=False),
    ("_uuid", "generate_time_safe"): ValueSource("uuid.uuid1", is_clock=False),
    ("_ssl", "RAND_bytes"): ValueSource("ssl.RAND_bytes", is_clock=False),
}
_OF_DATES: Final = ("now", "utcnow", "today")
_DRAWS: Final = ("random", "getrandbits")
"""The basic draws. Each other method of a ``Random`` calls one of these."""
NATIVE_NAMES: Final = frozenset((*(name for _, name in _OF_MODULES), *_OF_DATES, *_DRAWS))
"""The names of all functions written in C that may read a clock or randomness."""

_SQL_TEXTS: Final = re.compile(r"""'[^']*'|"[^"]*"|--[^\n]*|/\*.*?(?:\*/|$)""", re.DOTALL)
_SQL_CLOCK: Final = re.compile(
    r"\bcurrent_(?:timestamp|time|date)\b"
    r"|\b(?:date|time|datetime|julianday|unixepoch)\s*\(\s*(?:'now'|\))"
    r"|\bstrftime\s*\(\s*''\s*(?:,\s*'now'|\))"
)
_SQL_CHANCE: Final = re.compile(r"\b(random|randomblob)\s*\(")


def native_source(function: BuiltinFunctionType) -> ValueSource | None:
    """The clock or source of randomness that a function written in C reads, if any."""
    name, owner = function.__name__, function.__self__
    if isinstance(owner, ModuleType):
        return _OF_MODULES.get((owner.__name__, name))
    if name in _OF_DATES and isinstance(owner, type) and issubclass(owner, dt.date):
        return ValueSource(f"{owner.__name__}.{name}", is_clock=True)
    if name in _DRAWS and owner is vars(random)["_inst"]:
        return ValueSource(f"random.{name}", is_clock=False)
    return None


def sql_sources(statement: str) -> list[ValueSource]:
    """The clocks and random functions in a SQLite statement, outside of strings and comments."""

    def blanked(text: re.Match[str]) -> str:
        return text[0] if text[0] == "'now'" else "''"

    bare = _SQL_TEXTS.sub(blanked, statement.lower())
    found = []
    if clock := _SQL_CLOCK.search(bare):
        name = clock[0].upper() if clock[0].startswith("current_") else "'now'"
        found.append(ValueSource(f"SQLite's {name}", is_clock=True))
    if chance := _SQL_CHANCE.search(bare):
        found.append(ValueSource(f"SQLite's {chance[1]}()", is_clock=False))
    return found


def is_generator(value: object) -> bool:
    """True if ``value`` is a generator of random numbers, Python's or NumPy's."""
    numpy = sys.modules.get("numpy.random")
    of_numpy = (numpy.Generator, numpy.RandomState) if numpy else ()
    return issubclass(type(value), (random.Random, *of_numpy))


def numpy_position() -> object:
    """A value that each draw from NumPy's global generator changes.

    None if NumPy's is not loaded.
    """
    module = sys.modules.get("numpy.random.mtrand")
    if module is None:
        return None
    state = module.get_state(legacy=False)
    return [bytes(it) if hasattr(it, "tobytes") else it for it in state["state"].values()]
