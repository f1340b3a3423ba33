"""Parses transactions from JSON or TOML, and formats their results, for ``trex txn`` and HTTP.

A transaction may contain the functions of ``client.when`` and ``client.do``, with their arguments.
A binary ``value`` is written as ``value_base64``. Anything else is rejected, with an error that
shows its position in the file.
"""

from __future__ import annotations

import base64
import inspect
import json
import re
import tomllib
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any, Final, Literal, TypeVar, get_args

import msgspec

from trex_paxos.client import do, when
from trex_paxos.core.metadata.commands import (
    TXN_COMPARES_MAX,
    TXN_OPERATIONS_MAX,
    BytesEntry,
    Compare,
    ConfigEntry,
    Lease,
    Member,
    Operation,
    Txn,
    TxnDone,
    text_or_bytes,
)
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.runtime.system.files import check_depth, check_toml, parser_error

TOML_PARTS_MAX: Final = 100_000
"""Maximum number of tables, lists and dots in TOML: 16 for each comparison and operation."""

T = TypeVar("T", bound=msgspec.Struct)
TXN_FILE_BYTES_MAX: Final = 16 << 20
"""Maximum size of a transaction's file. A transaction has at most 1 MiB, and escapes can make
the text several times as long.
"""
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
    """A parsed transaction. Each operation comes with the operation's name."""

    compare: list[Compare]
    then: list[tuple[str, Operation]]
    otherwise: list[tuple[str, Operation]]

    @property
    def command(self) -> Txn:
        """The command that runs the transaction."""
        then, otherwise = (tuple(each for _, each in part) for part in (self.then, self.otherwise))
        return Txn(tuple(self.compare), then, otherwise)


class TxnRow(msgspec.Struct, frozen=True):
    """A part of a transaction that ran in `slot`. The first is `compare`, whose `result` says
    whether all comparisons held. Each further one, such as `then[0]`, is an `operation`."""

    part: str
    operation: str | None
    slot: int
    result: bool | dict[str, Any] | None


def rows_of(asked: TxnFile, done: TxnDone) -> Iterator[TxnRow]:
    """Yield the outcome ``done`` of the transaction ``asked`` as rows for JSON: first whether the
    comparisons held, then the result of each operation of the branch that ran.
    """
    branch, operations = ("then", asked.then) if done.held else ("else", asked.otherwise)
    yield TxnRow("compare", None, done.slot, done.held)
    for at, ((name, _), result) in enumerate(zip(operations, done.results, strict=True)):
        yield TxnRow(f"{branch}[{at}]", name, done.slot, _plain(result))


def member_fields(member: Member) -> dict[str, Any]:
    """The fields of a member in JSON. Only a node of a data store has ``status`` and ``node``."""
    fields = {name: _plain(getattr(member, name)) for name in Member.__struct_fields__}
    if member.node is not None:
        fields |= {"status": status_of(member), "node": _plain(member.node)}
    return fields


def _plain(value: object) -> Any:  # noqa: ANN401
    match value:
        case ConfigEntry(key=key, value=text, slot=slot, lease=lease):
            fields = {"key": key, "value": text, "slot": slot}
            if lease:
                fields["lease"] = lease
            if isinstance(value, BytesEntry):
                fields[_BASE64] = base64.b64encode(value.raw).decode()
            return fields
        case Lease(ttl_ms=ttl_ms, granted_slot=slot):
            return {"ttl_ms": ttl_ms, "granted_slot": slot}
        case Member():
            return member_fields(value)
        case msgspec.Struct():
            return {name: _plain(each) for name, each in msgspec.structs.asdict(value).items()}
        case tuple():
            return list(map(_plain, value))
        case _:
            return value


def txn_schema() -> dict[str, object]:
    """The JSON schema of a transaction."""

    def of(kind: type[msgspec.Struct]) -> object:
        return msgspec.json.schema(kind)["$defs"][kind.__name__]

    def only(fields: dict[str, object], **more: object) -> dict[str, object]:
        return {"type": "object", "properties": fields, "additionalProperties": False, **more}

    comparison = {"anyOf": list(map(of, _COMPARISONS.values()))}
    operations = {name: of(kind) for name, kind in _OPERATIONS.items()}
    branch = {"type": "array", "items": only(operations, minProperties=1, maxProperties=1)}
    return only({"compare": {"type": "array", "items": comparison}, "then": branch, "else": branch})


def read_txn(text: str, what: str = "FILE") -> TxnFile:
    """Parse a transaction written in JSON or TOML. Raises :class:`FileError` if ``text`` is
    malformed, exceeds a limit or asks for nothing. ``what`` is the name for the text in error
    messages.
    """
    is_json = text.lstrip().startswith("{")  # TOML never begins like this
    try:
        if is_json:
            check_depth(text)
        else:
            check_toml(text, TOML_PARTS_MAX)
        found = msgspec.json.decode(text) if is_json else tomllib.loads(text)
        _check_lengths(found)
        if is_json:  # JSON keeps the last of two equal names, which would drop comparisons
            json.loads(text, object_pairs_hook=_each_once)
    except FileError:
        raise
    except (ValueError, RecursionError) as error:
        why = parser_error(error, text)
        raise FileError(f"{what} is not valid {'JSON' if is_json else 'TOML'}: {why}") from error
    parts = _converted(found, _RawTransaction, "")
    if parts == _RawTransaction():
        raise FileError(f"{what} contains no comparisons or operations")
    return TxnFile(
        [_comparison(each, f"compare[{at}]") for at, each in enumerate(parts.compare)],
        [_operation(each, f"then[{at}]") for at, each in enumerate(parts.then)],
        [_operation(each, f"else[{at}]") for at, each in enumerate(parts.otherwise)],
    )


def _check_lengths(found: dict[str, object]) -> None:
    """Raise :class:`FileError` if a list is too long for the voters, before the slow conversion of
    the parts.
    """
    for name, part in found.items():
        most = TXN_COMPARES_MAX if name == "compare" else TXN_OPERATIONS_MAX
        if isinstance(part, list) and len(part) > most:
            raise FileError(
                f"{name}: more than {most} entries. Split them into several transactions"
            )


def _each_once(pairs: list[tuple[str, object]]) -> None:
    names = set()
    for name, _ in pairs:
        if name in names:
            raise FileError(f"{name}: it appears twice in the same object. Remove one")
        names.add(name)


def _comparison(part: dict[str, Any], at: str) -> Compare:
    """Parse a comparison, ``{"config": KEY, ...}``. The first argument's key is the function's
    name. Raises :class:`FileError`, which names the position ``at``, if the comparison is invalid.
    """
    names = [name for name in _COMPARISONS if name in part]
    if not names:
        raise FileError(f"{at} must have one of {', '.join(_COMPARISONS)}")
    name = names[0]
    compared: Compare = _called(when, name, _converted(part, _COMPARISONS[name], at), at)
    for field, value in part.items():
        other = {"value": _BASE64, _BASE64: "value"}.get(field, field)
        if value is None and part.get(other) is None:
            raise FileError(
                f"{at}.{field}: null would match anything. Set a value, or compare `exists`"
            )
    conditions = [field for field in part.keys() - _RANGE - {name} if part[field] != {}]
    if not conditions and name != "lease":
        raise FileError(f"{at} compares nothing. Add a condition, such as `exists`")
    return compared


def _operation(part: dict[str, Any], at: str) -> tuple[str, Operation]:
    """Parse an operation, ``{"put": {...}}``: the name of a function of ``do``, and the arguments.
    Returns that name and the operation. Raises :class:`FileError`, which names the position ``at``,
    if the operation is invalid.
    """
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
            raw = base64.b64decode("".join(encoded.split()), validate=True)
        except ValueError as error:
            raise FileError(f"{at}.{_BASE64} is not valid base64: {error}") from error
        given["value"] = text_or_bytes(raw)
    elif module is do and given.get("value", "") is None:
        raise FileError(f"{at}.value: it is missing")
    if given.get("lease") == _GRANTED:
        given["lease"] = do.GRANTED
    first = given.pop(next(iter(given)))
    return getattr(module, name)(first, **given)


def _converted(value: object, kind: type[T], at: str) -> T:
    """Convert ``value``, found at position ``at``, to ``kind``. Raises :class:`FileError`, which
    names the position, if the value does not fit that type.
    """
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
    for name in sorted(when.__all__, key=lambda name: name == "lease")  # members have a lease too
}
