"""Shows stored values as JSON, using the layout in the snapshot instead of the user's class.

A key that begins with ``$`` is a *mark*. Marks preserve what plain JSON would lose, also when
passed through jq, which keeps each number as a float. A user's key that begins with ``$`` gets a
second ``$``.

A number stays a number, and a time with an offset stays a plain string, even if that hides the
value's class: an int stored in a float field, or pydantic's class of offsets. A whole dump lists
the paths of such values.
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
"""A float represents every integer up to this one exactly."""
OF_MODEL: Final = ("$unset", "$extra", "$private", "$other")
"""The JSON keys for what a pydantic model holds besides fields.

Other objects have only ``$other``.
"""
Place: TypeAlias = "tuple[Place, str | int] | None"
"""The path to a value: the parent's path, and the value's key or index.

A path is turned into text only when needed, which is seldom.
"""
STATE_PLACE: Final[Place] = (None, "state")

_SEQUENCES: Final = ("list", "set", "frozenset", "tuple")
_OBJECTS: Final = ("object", "array", "as_")
_MAPS: Final = ("dict", "typed dict", "deque")
"""The stored types, besides objects, that are written as MessagePack maps.

Each is a prefix of a ``StoredForm.sort``, in which a tag or a length may follow: ``tuple of 2``.
"""
_BYTES_KIND: Final = 1
"""The number of a database's type in a snapshot's table of types. It is stored as plain bytes."""


def path_of(place: Place) -> str:
    """A path in jq's syntax."""
    if place is None:
        return ""
    parent, step = place
    outer = path_of(parent)
    if isinstance(step, str) and step.isascii() and step.isidentifier():
        return f"{outer}.{step}"
    index = json.dumps(step, ensure_ascii=False)
    return f"{outer or '.'}[{index}]"


def escaped(key: str) -> str:
    """A user's key or field name, escaped for the JSON."""
    if key == CONTENT:  # the only field of a RootModel, which pydantic calls "root"
        return "root"
    if key[:1] == "$":  # with one $, a load would read the key as a mark
        return f"${key}"
    return key


def has_text_keys(key: Sequence[StoredForm]) -> bool:
    """True if a dict whose keys have the stored types ``key`` is shown as a plain JSON object."""
    others = (*_SEQUENCES, *_OBJECTS, "float", "bool", "NoneType")
    return len(key) == 1 and not key[0].sort.startswith(others)


def is_spread(key: Sequence[StoredForm]) -> bool:
    """True if dict keys of the stored types ``key`` can be hashed to a service's buckets."""
    return len(key) == 1 and key[0].sort in ("str", "bytes", "int", "UUID")


def single(value: Any) -> Any:  # noqa: ANN401
    """A scalar value as JSON.

    The value is wrapped, as in ``{"$int": "..."}``, only if plain JSON would lose something.
    """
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
        if value.fold:
            return {"$fold": value.isoformat()}
        return msgspec.to_builtins(value)
    return value


def _folded(text: str, fold: int) -> object:
    """Mark the second occurrence of an ambiguous local time, which ISO 8601 cannot express."""
    return {"$fold": text} if fold else text


class _Listed:
    """A value whose JSON, ``plain``, hides its class, so that the dump lists the value's path.

    As a dict's key, the value has no path, and is shown as ``whole``, which includes the class.
    """

    def __init__(self, plain: object, whole: object = None) -> None:
        self.plain = plain
        self.whole = whole


def _has_listed(shown: object) -> bool:
    """True if ``shown`` holds a value whose path the dump must list (a :class:`_Listed`).

    The encoder calls ``enc_hook`` for nothing else, and is much quicker than a walk in Python.
    """
    found: list[object] = []
    msgspec.json.encode(shown, enc_hook=found.append)
    return bool(found)


def _plain(shown: Any, place: Place, paths: list[str], start: int = 0) -> Any:  # noqa: ANN401
    """``shown`` with the plain value for each :class:`_Listed`, whose path is added to ``paths``.

    ``shown`` may be a later part of an attribute, so the indexes of the outermost list begin at
    ``start``.
    """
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
    """Decode an extension. A time with a zone stays text, because the zone may need pydantic."""
    if code == ZONED_CODE:
        return ZonedText(bytes(data))
    return extension_value(code, data)


_decoder: Final = msgspec.msgpack.Decoder(ext_hook=_extension)


def decode_stored(data: bytes) -> object:
    """Decode a part of a state without the user's class."""
    return decode_untyped(data, _decoder)


class _Choice:
    """The stored types that the values at one place may have, indexed for a quick lookup."""

    def __init__(self, forms: list[StoredForm]) -> None:
        self.forms = forms
        self.sorts = {form.sort: form for form in forms}
        self.has_text_keys = has_text_keys(forms)
        """True if a dict with keys of this kind is a plain JSON object."""
        shown_as_objects = _forms_among(forms, _OBJECTS + _MAPS)
        self.is_typed = len(shown_as_objects) > 1
        """True if an object needs ``$type``, so that a load can tell the union's members apart."""
        self.has_ints = "int" in self.sorts or "enum of int" in self.sorts
        self.keeps_ints = "float" in self.sorts and not self.has_ints
        """True if a stored integer is an int in a field that is annotated as float."""
        self.names = self._member_names()
        """The name to show for each integer that is the value of an enum's member."""
        arrays = _forms_among(forms, (*_SEQUENCES, "array"))
        self.array = arrays[0] if arrays else None
        """The form of a stored array, unless a tag in the array selects another form."""
        maps = _forms_among(forms, (*_MAPS, "object"))
        self.map = maps[0] if maps else None
        """The form of a stored map, unless a tag or a wrapper selects another form."""

    def _member_names(self) -> dict[int, str]:
        """The names of an int enum's members.

        Empty in a union, where a name might be read as text.
        """
        if self.sorts.keys() - {"NoneType", "UnsetType"} != {"enum of int"}:
            return {}
        members = self.sorts["enum of int"].members
        # Backwards, so that a member's first name wins over aliases.
        return {value: name for name, value in reversed(members.items())}

    @property
    def may_have_equal_values(self) -> bool:
        """True if different values can be equal once stored, as an enum's 1 is to True and 1.0."""
        sorts = self.sorts
        return "enum of int" in sorts and ("bool" in sorts or "float" in sorts)


def _forms_among(forms: list[StoredForm], sorts: tuple[str, ...]) -> list[StoredForm]:
    return [form for form in forms if form.sort.startswith(sorts)]


class _Entries(dict[Any, Any]):
    """A map whose keys may be equal until their class is known, as an enum's 1 and True are."""

    def __init__(self, pairs: list[tuple[Any, Any]]) -> None:
        # Fields are looked up by their names. All other keys are only reached through items().
        super().__init__((key, value) for key, value in pairs if type(key) is str)
        self.items = lambda: pairs  # type: ignore[method-assign, assignment, return-value]


def _with_all_entries(data: bytes) -> object:
    """As :func:`decode_stored`, but slower, and keeps entries whose keys are equal."""
    found = split(data)
    if found is None:
        return decode_stored(data)
    values = map(_with_all_entries, found.items)
    if not found.is_map:
        return list(values)
    pairs = zip(values, values, strict=True)  # keys and values come in turn
    return _Entries(list(pairs))


class JsonView:
    """Shows stored values as JSON, by ``layout``, the snapshot's table of types.

    The methods raise ``ValueError``, ``LookupError``, ``TypeError`` or ``AttributeError`` for bytes
    that do not fit the layout.
    """

    def __init__(self, layout: bytes) -> None:
        table = msgspec.convert(decode_untyped(layout), list[list[StoredForm]])
        self._kinds = list(map(_Choice, table))
        service = table[0][0]
        self.attributes: Final[dict[str, int]] = {
            step[1:]: number for step, number in service.parts.items()
        }
        """The number of each attribute's kind. The layout has a dot before each name."""
        self._has_equal_keys = any(kind.may_have_equal_values for kind in self._kinds)

    def is_spread(self, name: str) -> bool:
        """True if an attribute is a dict whose keys can be hashed to buckets."""
        number = self.attributes.get(name, 0)
        form, *others = self._kinds[number].forms
        if form.sort != "dict" or others:
            return False
        key = self._kinds[form.parts["{key}"]]
        return is_spread(key.forms)

    def parts(
        self, name: str, stored: Iterable[bytes], place: Place, paths: list[str]
    ) -> Iterator[object]:
        """Yield each ``stored`` part of the attribute ``name`` as a value that JSON can hold.

        ``place`` is the attribute's path in the dump. A database has only one part, as do the bytes
        from a class's own ``snapshot``. The paths of values whose JSON hides their class are added
        to ``paths``.
        """
        items_before = 0
        for data in stored:
            shown = self._part(name, bytes(data))
            if _has_listed(shown):
                yield _plain(shown, place, paths, items_before)
            else:
                yield shown
            items_before += _length_of_list(shown)

    def _part(self, name: str, data: bytes) -> object:
        number = self.attributes.get(name, _BYTES_KIND)
        if number == _BYTES_KIND:
            return single(data)
        decode = _with_all_entries if self._has_equal_keys else decode_stored
        return self._shown(number, decode(data))

    def _shown(self, number: int, value: Any) -> Any:  # noqa: ANN401
        """A decoded value, converted for JSON. ``number`` is the index of its stored type.

        This runs for every value of a state, so the most common classes come first.
        """
        cls = type(value)
        if cls is str:
            return value
        kind = self._kinds[number]
        if cls is int:
            if kind.keeps_ints and abs(value) <= EXACT_MAX:
                return _Listed(value)  # a load would turn the int into a float
            return kind.names.get(value) or single(value)
        if isinstance(value, dict):
            return self._map(kind, value)
        if cls in (list, tuple):
            return self._array(kind, value)
        if cls is float and kind.has_ints and value.is_integer():
            return {"$float": repr(value)}  # jq may write 2.0 as 2, which would load as an int
        return single(value)

    def _array(self, kind: _Choice, items: Any) -> object:  # noqa: ANN401
        """A stored array: a list or set, a tuple, or an object whose fields have positions."""
        form: Any = kind.array
        if "[]" in form.parts:
            item_kind = form.parts["[]"]
            return [self._shown(item_kind, item) for item in items]
        if form.sort.startswith("tuple"):
            positions = zip(form.parts.values(), items, strict=True)
            return [self._shown(number, item) for number, item in positions]
        if form.sort != "array":  # the first item is a tag, which selects the class
            form = kind.sorts[f"array {items[0]}"]
            items = items[1:]
        names = [step[1:] for step in form.parts]
        return self._object(kind, form, zip(names, items, strict=True))

    def _map(self, kind: _Choice, value: dict[Any, Any]) -> object:
        """A stored map: a dict, a deque, or an object whose fields have names."""
        form: Any = kind.map
        if form.sort == "dict":
            key_kind = form.parts["{key}"]
            item_kind = form.parts["[]"]
            pairs = [
                (self._shown(key_kind, key), self._shown(item_kind, item))
                for key, item in value.items()
            ]
            if self._kinds[key_kind].has_text_keys:
                return {_text_of(key): item for key, item in pairs}
            return {"$pairs": pairs}

        if form.sort == "deque":
            items = [self._shown(form.parts["[]"], item) for item in value[CONTENT]]
            return {"$maxlen": single(value[HIDDEN]), "$items": items}

        entries = iter(value.items())
        if form.sort.startswith("object "):  # the first entry is a tag that selects the class
            _, tag = next(entries)
            form = kind.sorts[f"object {tag}"]
        elif form.members:  # a union without tags, whose later classes are wrapped: {"as_B": ...}
            wrapper = next(iter(value), "")
            if wrapper[:3] == "as_" and wrapper in kind.sorts:
                form = kind.sorts[wrapper]
                entries = iter(value[wrapper].items())
        return self._object(kind, form, entries)

    def _object(self, kind: _Choice, form: StoredForm, entries: Any) -> object:  # noqa: ANN401
        """An object of the class ``form``, from the key and the stored value of each field."""
        shown: dict[str, object] = {}
        if form.sort.startswith(("object ", "array ")):
            _, _, tag = form.sort.partition(" ")
            shown["$type"] = tag
        elif kind.is_typed and form.sort != "typed dict":
            shown["$type"] = form.name

        for key, value in entries:
            if key != HIDDEN:
                field_kind = form.parts[f".{key}"]
                shown[escaped(key)] = self._shown(field_kind, value)
            elif value:
                shown |= _hidden(decode_untyped(value))
        return shown


def _length_of_list(shown: Any) -> int:  # noqa: ANN401
    """The length of the list that a part of an attribute is or wraps; 0 if there is no list."""
    if type(shown) is dict:
        shown = shown.get("$pairs") or shown.get("$items")
    return len(shown) if type(shown) is list else 0


def _text_of(key: object) -> str:
    """A dict's key, already converted for JSON, as a string.

    A wrapper such as ``{"$base64": "AAE="}`` becomes a prefix: ``$base64:AAE=``.
    """
    if isinstance(key, _Listed):
        key = key.whole
    if isinstance(key, dict):
        ((mark, text),) = key.items()
        if mark == "$int":  # a key is a string anyway, so nothing rounds the number
            return str(text)
        return f"{mark}:{text}"
    if isinstance(key, str) and key[:1] == "$":
        return f"${key}"
    return str(key)


def _hidden(stored: Any) -> dict[str, object]:  # noqa: ANN401
    """What an object holds besides its fields, as JSON under keys such as ``$other``."""
    if isinstance(stored, dict):  # not a pydantic model, so there is only "$other"
        stored = ((), {}, {}, stored)
    unset, *groups = stored
    shown = [unset]
    for group in groups:
        attributes = {name: _named(data) for name, data in group.items()}
        shown.append(attributes)
    marked = zip(OF_MODEL, shown, strict=True)
    return {mark: content for mark, content in marked if content}


def _named(data: bytes) -> object:
    """Show an attribute without an annotation, as an object whose key is the class's name."""
    stored: Any = decode_untyped(data)
    class_name, items = stored
    if class_name in (*_SEQUENCES, "dict"):
        return {class_name: list(map(_named, items))}
    value = decode_stored(items[0])
    return {class_name: single(value)}
