"""The budget of steps for reading the arguments of one call.

A small argument can take very long to read: each member of a union may be tried at each level of a
tree. So all code that reads arguments calls :func:`spend` before doing the work. Steps are counted,
not timed, so a call is accepted or refused alike on every machine. Outside a :class:`StepBudget`
nothing is counted: a call in the log, a result and a state are never refused.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from typing import Any, Final

import msgspec

from trex_paxos.service.values.kinds import ValueKind

STEPS_MAX: Final = 250_000
"""How many steps the arguments of one call may take."""
CHARS_PER_STEP: Final = 128
"""A text costs one further step per this many characters, each time that the text is read."""
SPLIT: Final = "Split it into several calls"

_budget: Final[ContextVar[StepBudget | None]] = ContextVar("budget", default=None)
_PATH: Final = "_trex_path"
"""The attribute of an error that holds the path to the faulty value."""


class TooManyStepsError(Exception):
    """The budget is used up.

    This is not a ``ValueError``, after which a union would try the next member.
    """


class StepBudget:
    """A ``with`` block in which at most ``steps`` are spent. An outer budget stays in force."""

    def __init__(self, steps: float = STEPS_MAX) -> None:
        self.left = steps
        self.failures: Final[dict[tuple[ValueKind, int], tuple[Exception, Any, object]]] = {}
        """The failed attempts, by a union's member and the id of the refused value.

        Each entry has the error, the error's path, and the value, which keeps the id in use.
        """

    def __enter__(self) -> None:
        self._token = _budget.set(_budget.get() or self)

    def __exit__(self, *_: object) -> None:
        _budget.reset(self._token)


def spend(steps: int, advice: str = SPLIT) -> None:
    """Take ``steps`` from the current call's budget of work. Does nothing if there is no budget.

    Raises :class:`TooManyStepsError` if the budget does not have that many left. ``advice`` ends
    the error's message.
    """
    if (budget := _budget.get()) is None:
        return
    budget.left -= steps
    if budget.left < 0:
        raise TooManyStepsError(f"the call takes over {STEPS_MAX:,} steps to read. {advice}")


def steps_for(loose: object) -> int:
    """The steps for looking at one value, without the nested values."""
    if isinstance(loose, str):
        return 1 + len(loose) // CHARS_PER_STEP
    if isinstance(loose, int):  # finding the digits takes quadratic time
        return 1 + (loose.bit_length() // 512) ** 2
    if isinstance(loose, dict):
        return 1 + len(loose) // 8
    return 1


# --- making values


def made_at(step: object, kind: ValueKind, loose: object, *, is_json: bool) -> object:
    """Convert ``loose``, the field, key or index ``step`` of a larger value, to the type ``kind``.

    ``step`` is added to the path of any error.
    """
    if is_json:
        spend(steps_for(loose))
    try:
        return kind.made(loose, is_json=is_json)
    except Exception as error:
        vars(error)[_PATH] = (step, *path_of(error))
        raise


def made_by_first(members: Sequence[ValueKind], loose: object, *, is_json: bool) -> object:
    """Convert ``loose`` by the first member of a union that accepts the value.

    If no member does, raise the error of the member that got furthest. No member is tried twice on
    the same value.
    """
    budget = _budget.get() or StepBudget()
    failures = budget.failures
    errors = []
    for member in members:
        attempt = (member, id(loose))
        if attempt not in failures:
            if is_json:
                spend(steps_for(loose))
            try:
                return member.made(loose, is_json=is_json)
            except (ValueError, TypeError) as failure:
                failures[attempt] = failure, path_of(failure), loose
        error, path, _ = failures[attempt]
        vars(error)[_PATH] = path  # an earlier try has added the path to this union
        errors.append(error)
    # Backwards, so that the last of the members that got equally far is reported.
    furthest = max(reversed(errors), key=lambda each: len(path_of(each)))
    raise furthest.with_traceback(None)


def path_of(error: BaseException) -> tuple[object, ...]:
    """The fields, keys and indexes that lead to the value at which :func:`made_at` failed."""
    path: tuple[object, ...] = vars(error).get(_PATH, ())
    return path


# --- counting values before a decoder builds them


def loose_json(text: str | bytes, value_steps: int = 1) -> Any:  # noqa: ANN401
    """Decode a caller's JSON, without types.

    Each value takes ``value_steps`` from the call's budget. If the budget is too small,
    :class:`TooManyStepsError` is raised before anything is decoded.
    """
    data = text.encode() if isinstance(text, str) else text
    spend(value_steps * values_in_json(data))
    return msgspec.json.decode(data)


def values_in_json(data: bytes) -> int:
    """The number of values in ``data``, if it is JSON and the budget allows so many.

    No value is built. Besides the outermost value, a value follows each comma, and each opening
    bracket that is not closed at once. Commas and brackets within strings must not count.
    """
    unescaped = data.replace(b"\\\\", b"").replace(b'\\"', b"")  # now each quote borders a text
    between_texts = unescaped.split(b'"', 4 * STEPS_MAX)[::2]
    marks = b'"'.join(between_texts).translate(None, b" \t\r\n")
    opened = marks.count(b"[") + marks.count(b"{")
    empty = marks.count(b"[]") + marks.count(b"{}")
    return 1 + marks.count(b",") + opened - empty


def _token_sizes() -> list[int]:
    """The size of a MessagePack value, or of the header of an array or map, by the first byte."""
    sizes = [1] * 256
    sizes[0xA0:0xC0] = range(1, 33)  # short texts
    sizes[0xCA:0xD9] = 5, 9, 2, 3, 5, 9, 2, 3, 5, 9, 3, 4, 6, 10, 18  # numbers, short extensions
    sizes[0xDC:0xE0] = 3, 5, 3, 5
    sizes[0xC4:0xCA] = 2, 3, 5, 3, 4, 6  # these and the next are followed by their content
    sizes[0xD9:0xDC] = 2, 3, 5
    return sizes


_SIZES: Final = _token_sizes()
_LENGTH_BYTES: Final = {
    0xC4: 1,
    0xC5: 2,
    0xC6: 4,  # bytes
    0xC7: 1,
    0xC8: 2,
    0xC9: 4,  # extensions
    0xD9: 1,
    0xDA: 2,
    0xDB: 4,  # texts
}
"""The size in bytes of the length field, by the first byte of a value."""
_LONG_MAPS: Final = (0xDE, 0xDF)
_LONG_EXTENSIONS: Final = (0xC8, 0xC9)
_CONTAINERS: Final = frozenset((*range(0x80, 0xA0), 0xDC, 0xDD, *_LONG_MAPS))


class PackedCounts:
    """Counts of what the MessagePack ``data`` holds. Counting ends after ``values_max`` values."""

    def __init__(self, data: bytes, values_max: int) -> None:
        self.containers = 0
        """The number of arrays and maps."""
        self.decimal_steps = 0
        """The steps for converting the large integers to decimals, which takes quadratic time."""
        self.has_long_map = False
        at = values = 0
        end = len(data)
        while at < end and values < values_max:
            first = data[at]
            if first in _CONTAINERS:
                self.containers += 1
                self.has_long_map |= first in _LONG_MAPS
            elif first in _LENGTH_BYTES:
                length = int.from_bytes(data[at + 1 : at + 1 + _LENGTH_BYTES[first]])
                if first in _LONG_EXTENSIONS:
                    self.decimal_steps += (length // 17) ** 2
                at += length
            at += _SIZES[first]
            values += 1
        self.values: Final = values
