"""Stored values as JSON, by the layout of their snapshot and without their class.

A key that begins with ``$`` marks what plain JSON would lose, also on its way through jq, which
keeps each number as a float. A user's key that begins with ``$`` gets a second one.

A number stays a number, and a time with an offset a plain text, even if that hides its class: an
int in a float, or pydantic's class of offsets. A whole dump lists the paths of such values.
"""

from __future__ import annotations

import base64
import datetime as dt
import json
import math
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final, TypeAlias

import msgspec

from trex_paxos.service.dumps.times import OF_PYDANTIC, ZonedText
from trex_paxos.service.values.kinds import StoredForm
from trex_paxos.service.values.packing import (
    CONTENT,
    HIDDEN,
    decode_untyped,
    extension_value,
    split,
)
from trex_paxos.service.values.zones import ZONED_CODE

EXACT_MAX: Final = 1 << 53
"""Up to here, a float holds each integer."""
OF_MODEL: Final = ("$unset", "$extra", "$private", "$other")
"""What a pydantic model holds beside its fields. Other objects have only the last."""
Place: TypeAlias = "tuple[Place, str | int] | None"
"""The way to a value: that to its parent, and its key or index."""

_SEQUENCES: Final = ("list", "set", "frozenset", "tuple")
_OBJECTS: Final = ("object", "array", "as_")
_MAPS: Final = ("dict", "typed dict", "deque")


def path_of(place: Place) -> str:
    """A path as jq takes it."""
    if place is None:
        return ""
    outer, step = path_of(place[0]), place[1]
    if isinstance(step, str) and step.isascii() and step.isidentifier():
        return f"{outer}.{step}"
    return f"{outer or '.'}[{json.dumps(step, ensure_ascii=False)}]"


def escaped(key: str) -> str:
    """A user's key or field, as the JSON has it."""
    return "root" if key == CONTENT else f"${key}" if key[:1] == "$" else key


def has_text_keys(key: Sequence[StoredForm]) -> bool:
    """Whether a dict whose keys have these forms is a plain JSON object."""
    others = (*_SEQUENCES, *_OBJECTS, "float", "bool", "NoneType")
    return len(key) == 1 and not key[0].sort.startswith(others)


def is_spread(key: Sequence[StoredForm]) -> bool:
    """Whether keys with these forms belong to buckets."""
    return len(key) == 1 and key[0].sort in ("str", "bytes", "int", "UUID")


def single(value: Any) -> Any:  # noqa: ANN401
    """A value that holds no others."""
    cls = type(value)
    if cls is int and abs(value) > EXACT_MAX:
        return {"$int": str(Decimal(value))}  # str() alone refuses more than 4,300 digits
    if cls is float and (not math.isfinite(value) or repr(value) == "-0.0"):
        return {"$float": repr(value)}
    if cls is bytes:
        with suppress(UnicodeDecodeError):
            if (text := value.decode()).isprintable():
                return text
        return {"$base64": base64.b64encode(value).decode()}
    if cls is ZonedText:
        whole = _folded(value.iso + value.brackets, value.fold)
        if value.brackets == OF_PYDANTIC:
            return _Listed(_folded(value.iso, value.fold), whole)
        return whole
    if cls in (dt.datetime, dt.time):
        return {"$fold": value.isoformat()} if value.fold else msgspec.to_builtins(value)
    return value


def _folded(text: str, fold: int) -> object:
    return {"$fold": text} if fold else text


class _Listed:
    """A value that is shown ``plain``, and whose path is listed. A key has no path of its own, so
    it is shown ``whole``."""

    def __init__(self, plain: object, whole: object = None) -> None:
        self.plain, self.whole = plain, whole


def _has_listed(shown: object) -> bool:
    """By encoding it, which is much quicker than a walk."""
    found: list[object] = []
    msgspec.json.encode(shown, enc_hook=found.append)
    return bool(found)


def _plain(shown: Any, place: Place, paths: list[str], start: int = 0) -> Any:  # noqa: ANN401
    """``shown`` without :class:`_Listed`. Its outermost list goes on at the index ``start``."""
    cls = type(shown)
    if cls is _Listed:
        paths.append(path_of(place))
        return shown.plain
    if cls is dict:
        return {key: _plain(each, (place, key), paths, start) for key, each in shown.items()}
    if cls in (list, tuple):
        return [_plain(each, (place, at), paths) for at, each in enumerate(shown, start)]
    return shown


def _extension(code: int, data: memoryview) -> object:
    if code == ZONED_CODE:
        return ZonedText(bytes(data))
    return extension_value(code, data)


_decoder: Final = msgspec.msgpack.Decoder(ext_hook=_extension)


def decode_stored(data: bytes) -> object:
    """Decode a part of a state without its class."""
    return decode_untyped(data, _decoder)


class _Choice:
    """The forms of one kind, sorted by how a stored value selects one."""

    def __init__(self, forms: list[StoredForm]) -> None:
        self.forms, self.sorts = forms, {form.sort: form for form in forms}
        self.has_text_keys = has_text_keys(forms)
        self.is_typed = sum(form.sort.startswith(_OBJECTS + _MAPS) for form in forms) > 1
        self.has_ints = "int" in self.sorts or "enum of int" in self.sorts
        self.keeps_ints = "float" in self.sorts and not self.has_ints
        self.names: dict[int, str] = {}
        if self.sorts.keys() - {"NoneType", "UnsetType"} == {"enum of int"}:
            self.names = {
                it: name for name, it in reversed(self.sorts["enum of int"].members.items())
            }
        self.array = next((it for it in forms if it.sort.startswith((*_SEQUENCES, "array"))), None)
        self.map = next((it for it in forms if it.sort.startswith((*_MAPS, "object"))), None)


class _Entries(dict[Any, Any]):
    """A map whose keys may be equal until their class is known, as an enum's 1 and True are."""

    def __init__(self, pairs: list[tuple[Any, Any]]) -> None:
        super().__init__((key, value) for key, value in pairs if type(key) is str)
        self.items = lambda: pairs  # type: ignore[method-assign, assignment, return-value]


def _with_all_entries(data: bytes) -> object:
    if (found := split(data)) is None:
        return decode_stored(data)
    values = map(_with_all_entries, found.items)
    return _Entries(list(zip(values, values, strict=True))) if found.is_map else list(values)


class JsonView:
    """Shows the values that were stored with ``layout``. Its methods raise ``ValueError``,
    ``LookupError``, ``TypeError`` or ``AttributeError`` for bytes that do not fit it."""

    def __init__(self, layout: bytes) -> None:
        table = msgspec.convert(decode_untyped(layout), list[list[StoredForm]])
        self._kinds = list(map(_Choice, table))
        self.attributes: Final[dict[str, int]] = {
            step[1:]: number for step, number in table[0][0].parts.items()
        }
        """The number of each attribute's kind."""
        self._has_equal_keys = any(
            "enum of int" in it.sorts and it.sorts.keys() & {"bool", "float"} for it in self._kinds
        )

    def is_spread(self, name: str) -> bool:
        """Whether an attribute is a dict whose keys belong to buckets."""
        first, *others = self._kinds[self.attributes.get(name, 0)].forms
        is_dict = first.sort == "dict" and not others
        return is_dict and is_spread(self._kinds[first.parts["{key}"]].forms)

    def parts(
        self, name: str, stored: Iterable[bytes], place: Place, paths: list[str]
    ) -> Iterator[object]:
        """The parts of the attribute that is shown at ``place``. A database, or the bytes of a
        class's own, have only one. It adds to ``paths`` those of values that hide their class."""
        start = 0
        for data in stored:
            shown: Any = self._part(name, bytes(data))
            yield _plain(shown, place, paths, start) if _has_listed(shown) else shown
            if type(shown) is dict:
                shown = shown.get("$pairs") or shown.get("$items")
            if type(shown) is list:
                start += len(shown)

    def _part(self, name: str, data: bytes) -> object:
        if (number := self.attributes.get(name, 1)) == 1:
            return single(data)
        decode = _with_all_entries if self._has_equal_keys else decode_stored
        return self._shown(number, decode(data))

    def _shown(self, number: int, value: Any) -> Any:  # noqa: ANN401
        cls = type(value)
        if cls is str:
            return value
        kind = self._kinds[number]
        if cls is int and kind.keeps_ints and abs(value) <= EXACT_MAX:
            return _Listed(value)
        if cls is int:
            return kind.names.get(value) or single(value)
        if isinstance(value, dict):
            return self._map(kind, value)
        if cls in (list, tuple):
            return self._array(kind, value)
        if cls is float and kind.has_ints and value.is_integer():
            return {"$float": repr(value)}
        return single(value)

    def _array(self, kind: _Choice, items: Any) -> object:  # noqa: ANN401
        form: Any = kind.array
        if "[]" in form.parts:
            return [self._shown(form.parts["[]"], each) for each in items]
        if form.sort.startswith("tuple"):
            return [self._shown(*each) for each in zip(form.parts.values(), items, strict=True)]
        if form.sort != "array":
            form, items = kind.sorts[f"array {items[0]}"], items[1:]
        return self._object(kind, form, zip([it[1:] for it in form.parts], items, strict=True))

    def _map(self, kind: _Choice, value: dict[Any, Any]) -> object:
        form: Any = kind.map
        if form.sort == "dict":
            key, item = form.parts["{key}"], form.parts["[]"]
            pairs = [(self._shown(key, at), self._shown(item, it)) for at, it in value.items()]
            if self._kinds[key].has_text_keys:
                return {_text_of(at): it for at, it in pairs}
            return {"$pairs": pairs}
        if form.sort == "deque":
            items = [self._shown(form.parts["[]"], each) for each in value[CONTENT]]
            return {"$maxlen": single(value[HIDDEN]), "$items": items}
        entries = iter(value.items())
        if form.sort.startswith("object "):
            form = kind.sorts[f"object {next(entries)[1]}"]
        elif form.members and (key := next(iter(value), ""))[:3] == "as_" and key in kind.sorts:
            form, entries = kind.sorts[key], iter(value[key].items())  # a union's later class
        return self._object(kind, form, entries)

    def _object(self, kind: _Choice, form: StoredForm, entries: Any) -> object:  # noqa: ANN401
        shown: dict[str, object] = {}
        if form.sort.startswith(("object ", "array ")):
            shown["$type"] = form.sort.partition(" ")[2]
        elif kind.is_typed and form.sort != "typed dict":
            shown["$type"] = form.name
        for key, value in entries:
            if key != HIDDEN:
                shown[escaped(key)] = self._shown(form.parts[f".{key}"], value)
            elif value:
                shown |= _hidden(decode_untyped(value))
        return shown


def _text_of(key: object) -> str:
    if isinstance(key, _Listed):
        key = key.whole
    if isinstance(key, dict):
        ((mark, text),) = key.items()
        return str(text) if mark == "$int" else f"{mark}:{text}"
    return f"${key}" if isinstance(key, str) and key[:1] == "$" else str(key)


def _hidden(stored: Any) -> dict[str, object]:  # noqa: ANN401
    unset, *groups = ((), {}, {}, stored) if isinstance(stored, dict) else stored
    shown = [unset, *({name: _named(data) for name, data in each.items()} for each in groups)]
    return {mark: each for mark, each in zip(OF_MODEL, shown, strict=True) if each}


def _named(data: bytes) -> object:
    """An attribute without an annotation, as an object with the name of its class as the key."""
    stored: Any = decode_untyped(data)
    name, items = stored
    if name in (*_SEQUENCES, "dict"):
        return {name: list(map(_named, items))}
    return {name: single(decode_stored(items[0]))}
