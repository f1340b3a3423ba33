"""Finding, on the stack, the user's own line that has led to a clock or to randomness."""

from __future__ import annotations

import gc
import sys
from itertools import takewhile
from pathlib import PurePath
from types import FrameType
from typing import Final, NamedTuple

from trex_paxos.service.calls.watching.sources import ValueSource

_EXEMPT: Final = frozenset(
    ("logging", "structlog", "loguru", "opentelemetry", "prometheus_client", "importlib")
)
"""The packages that may read clocks without a warning, because the values reach no state.

``importlib`` runs the top level of modules.
"""
_TIMING_ITSELF: Final = ("sqlalchemy.pool.base", "sqlalchemy.sql.compiler")
"""Modules that read the clock for each statement.

A warning about them would hide the warning about a default that reads the clock.
"""


class SourceUse(NamedTuple):
    """A use of a clock or of randomness (``source``) at ``place``, such as "shop.py:15".

    ``library`` is the function that this line calls, if a library then uses the source. ``is_sure``
    is False if the line was only found in the text, after a call that was too long to watch.
    """

    source: ValueSource
    place: str
    library: str = ""
    is_sure: bool = True


def place_of(file: str, line: int) -> str:
    """The name of a source line, equal at every replica, wherever the program is installed."""
    path = PurePath(file)
    name = f"{path.parent.name}/{path.name}" if path.stem == "__init__" else path.name
    return f"{name}:{line}"


def is_own(frame: FrameType, package: str) -> bool:
    """True if the user has written the code of ``frame``. The service is in ``package``."""
    file, its = frame.f_code.co_filename, _package_of(frame)
    if _is_generated(frame):
        return False
    is_installed = "site-packages" in file or "dist-packages" in file
    return its == package or not (is_installed or its == "trex_paxos" or _is_standard(frame))


def commands_stack(frame: FrameType) -> list[FrameType] | None:
    """The stack frames from ``frame`` out to the service's command.

    None if one of them may use clocks and randomness freely, as logging may.
    """
    stack: list[FrameType] = []
    caller: FrameType | None = frame
    while caller is not None and _package_of(caller) != "trex_paxos":
        if _is_exempt(caller):
            return None
        stack.append(caller)
        caller = caller.f_back
    return stack


def use_at(frame: FrameType, source: ValueSource, package: str) -> SourceUse | None:
    """Find the user's line that has led ``frame`` to use ``source``, a clock or randomness.

    ``package`` is the service's package. None if the use is TRex's own, or is exempt from warnings,
    as logging is.
    """
    if frame.f_globals.get("__name__") in _TIMING_ITSELF or _is_seed_to_replace(frame):
        return None
    stack = commands_stack(frame)
    if stack is None or all(map(_is_standard, stack)):
        return None
    own = next((each for each in stack if is_own(each, package)), stack[-1])
    called = stack[: stack.index(own)]
    if standard := list(takewhile(_is_standard, called)):  # the user knows uuid4, not os.urandom
        source = source._replace(name=_function_of(standard[-1]))
    of_libraries = [each for each in called if not _is_standard(each) and not _is_generated(each)]
    library = _function_of(of_libraries[-1]) if of_libraries else ""
    place = place_of(own.f_code.co_filename, own.f_lineno)
    if _is_generated(own) and "__file__" in own.f_globals:  # the service is a dataclass
        place = f"a default in {PurePath(own.f_globals['__file__']).name}"
    return SourceUse(source, place, library)


def _package_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _is_standard(frame: FrameType) -> bool:
    return _package_of(frame) in sys.stdlib_module_names


def _is_generated(frame: FrameType) -> bool:
    """True if the code of ``frame`` was generated, like the ``__init__`` of a dataclass."""
    return frame.f_code.co_filename.startswith("<")


def _is_exempt(frame: FrameType) -> bool:
    """True if ``frame`` may use clocks and randomness without a warning: its package is exempt,
    like ``logging``, or the garbage collector runs the frame.

    The collector runs the code of any part of the program in the midst of a command.
    """
    code = frame.f_code
    is_collecting = any(getattr(each, "__code__", None) is code for each in gc.callbacks)
    return is_collecting or code.co_name == "__del__" or _package_of(frame) in _EXEMPT


def _is_seed_to_replace(frame: FrameType) -> bool:
    """True if ``frame`` draws a seed that NumPy then replaces.

    NumPy draws a seed even for a ``RandomState`` that is given a seed, and for a copy.
    """
    caller = frame.f_back
    if frame.f_code.co_qualname != "SystemRandom.getrandbits" or caller is None:
        return False
    is_copy = caller.f_globals.get("__name__") == "numpy.random._pickle"
    return is_copy or "RandomState" in caller.f_code.co_names


def _function_of(frame: FrameType) -> str:
    name = frame.f_code.co_qualname.partition(".<locals>")[0].removesuffix(".__init__")
    return f"{frame.f_globals.get('__name__')}.{name.removeprefix('Random.')}"
