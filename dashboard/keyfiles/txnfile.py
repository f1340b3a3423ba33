"""The input file of ``trex txn``: a transaction in JSON or TOML.

It may contain the functions of ``voters.when`` and ``voters.do``, with their arguments. A binary
``value`` is given as ``value_base64``. Anything else is refused, with its position in the file.
"""

from __future__ import annotations

import inspect
import json
import re
from collections.abc import Callable
from types import ModuleType
from typing import Any, Final, Literal, TypeVar, get_args

import msgspec

from trex_paxos.core.metadata.commands import Compare, Operation
from trex_paxos.dashboard.keyfiles.formats import FileFaultError, from_base64
from trex_paxos.runtime.files import check_depth
from trex_paxos.voters import do, when

T = TypeVar("T", bound=msgspec.Struct)
TXN_FILE_BYTES_MAX: Final = 16 << 20
"""A transaction has at most 1 MiB, and escapes in UTF-16 make it 12 times as long."""
_RANGE: Final = frozenset({"start", "end"})
_GRANTED: Final = "granted"
"""The file's name for the lease that the transaction granted earlier."""
_BASE64: Final = "value_base64"
_PLACE: Final = re.compile(r"(.*?)(?: - at `\$\.?(.*)`)?", re.DOTALL)
_FIELD: Final = re.compile(r"Object (contains unknown|missing required) field `(.*)`", re.DOTALL)


class FileError(ValueError):
    """The file is not a valid transaction. The message begins with the position of the fault."""


class _RawTransaction(msgspec.Struct, rename={"otherwise": "else"}, forbid_unknown_fields=True):
    """The file's three lists, before their items are checked."""

    compare: list[dict[str, Any]] = []
    then: list[dict[str, Any]] = []
    otherwise: list[dict[str, Any]] = []


class TxnFile(msgspec.Struct, frozen=True):
    """A parsed transaction. Each operation comes with its name."""

    compare: list[Compare]
    then: list[tuple[str, Operation]]
    otherwise: list[tuple[str, Operation]]


def read_txn(text: str) -> TxnFile:
    """Parse the text of a file. Raises :class:`FileError`."""
    is_json = text.lstrip().startswith("{")  # TOML never begins like this
    try:
        check_depth(text)
        found = msgspec.json.decode(text) if is_json else msgspec.toml.decode(text)
        if is_json:  # JSON keeps the last of two equal names, which would drop comparisons
            json.loads(text, object_pairs_hook=_each_once)
    except FileError:
        raise
    except (ValueError, RecursionError) as error:
        raise FileError(f"FILE is no {'JSON' if is_json else 'TOML'}: {error}") from error
    parts = _converted(found, _RawTransaction, "")
    if parts == _RawTransaction():
        raise FileError("FILE asks for nothing")
    return TxnFile(
        [_comparison(each, f"compare[{at}]") for at, each in enumerate(parts.compare)],
        [_operation(each, f"then[{at}]") for at, each in enumerate(parts.then)],
        [_operation(each, f"else[{at}]") for at, each in enumerate(parts.otherwise)],
    )


def _each_once(pairs: list[tuple[str, object]]) -> None:
    names = set()
    for name, _ in pairs:
        if name in names:
            raise FileError(f"{name}: it stands in one object twice. Remove one")
        names.add(name)


def _comparison(part: dict[str, Any], at: str) -> Compare:
    """``{"config": KEY, ...}``: the first argument has the name of the function."""
    names = [name for name in _COMPARISONS if name in part]
    if not names:
        raise FileError(f"{at} must have one of {', '.join(_COMPARISONS)}")
    name = names[0]
    compared: Compare = _called(when, name, _converted(part, _COMPARISONS[name], at), at)
    for field, value in part.items():
        other = {"value": _BASE64, _BASE64: "value"}.get(field, field)
        if value is None and part.get(other) is None:
            raise FileError(
                f"{at}.{field}: null would match anything. Give a value, or compare `exists`"
            )
    conditions = [field for field in part.keys() - _RANGE - {name} if part[field] != {}]
    if not conditions and name != "lease":
        raise FileError(f"{at} compares nothing. Add what is to be so, such as `exists`")
    return compared


def _operation(part: dict[str, Any], at: str) -> tuple[str, Operation]:
    """``{"put": {...}}``: the name of the function, and its arguments."""
    if len(part) != 1:
        raise FileError(f'{at} must have one operation, such as {{"get": {{"key": "a"}}}}')
    ((name, arguments),) = part.items()
    if name not in _OPERATIONS:
        raise FileError(f"{at}.{name}: there is no such operation, only {', '.join(_OPERATIONS)}")
    at = f"{at}.{name}"
    return name, _called(do, name, _converted(arguments, _OPERATIONS[name], at), at)


def _called(module: ModuleType, name: str, arguments: msgspec.Struct, at: str) -> Any:  # noqa: ANN401
    given = msgspec.structs.asdict(arguments)
    encoded = given.pop(_BASE64, None)
    if encoded is not None:
        if given["value"] is not None:
            raise FileError(f"{at}: give value or {_BASE64}, not both")
        try:
            given["value"] = from_base64(encoded, f"{at}.{_BASE64}")
        except FileFaultError as error:
            raise FileError(str(error)) from error
    elif module is do and given.get("value", "") is None:
        raise FileError(f"{at}.value: it is missing")
    if given.get("lease") == _GRANTED:
        given["lease"] = do.GRANTED
    first = given.pop(next(iter(given)))
    return getattr(module, name)(first, **given)


def _converted(value: object, kind: type[T], at: str) -> T:
    """Convert ``value``, found at position ``at``, to ``kind``. Raises :class:`FileError`."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError as error:
        found = _PLACE.fullmatch(str(error))
        assert found is not None, "the pattern matches any text"
        why, below = found.groups("")
        places = [at, below]
        if field := _FIELD.fullmatch(why):
            places.append(field[2])
            known = ", ".join(each.encode_name for each in msgspec.structs.fields(kind))
            is_unknown = field[1].startswith("contains")
            why = f"there is no such field, only {known}" if is_unknown else "it is missing"
        place = ".".join(filter(None, places))
        raise FileError(f"{place}: {why}" if place else why) from None


def _arguments(function: Callable[..., object], first: str = "") -> type[msgspec.Struct]:
    """A struct for the arguments of ``function``. The first is renamed to ``first``, if that is
    given. A ``value`` that may be bytes gets a second field for base64."""
    fields: list[Any] = []
    for name, parameter in inspect.signature(function, eval_str=True).parameters.items():
        kind = parameter.annotation
        if name == "lease" and not first:
            kind = kind | Literal["granted"]
        if name == "value" and bytes in get_args(kind):
            fields += [(name, str | None, None), (_BASE64, str | None, None)]
            continue
        shown = first if first and not fields else name
        needed = parameter.default is parameter.empty
        fields.append((shown, kind) if needed else (shown, kind, parameter.default))
    return msgspec.defstruct(function.__name__, fields, forbid_unknown_fields=True)


_OPERATIONS: Final = {
    name: _arguments(getattr(do, name)) for name in do.__all__ if callable(getattr(do, name))
}
_COMPARISONS: Final = {
    name: _arguments(getattr(when, name), name)
    for name in sorted(when.__all__, key=lambda name: name == "lease")  # members have one too
}
