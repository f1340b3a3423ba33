"""JSON as ``showing`` writes it, checked against a class and made into its values.

Objects are built as at a restore, so no hook of the user's changes a value.
"""

from __future__ import annotations

import base64
import datetime as dt
import enum
import json
import math
import re
from collections import Counter
from collections.abc import Collection, Iterable
from decimal import Decimal
from typing import Any, Final

import msgspec
from msgspec import UNSET

from trex_paxos.service.dumps.dumping import DumpError
from trex_paxos.service.dumps.showing import (
    EXACT_MAX,
    OF_MODEL,
    Place,
    escaped,
    has_text_keys,
    path_of,
)
from trex_paxos.service.dumps.times import OF_PYDANTIC, has_unusual_zone, time_in
from trex_paxos.service.values.containers import (
    DequeKind,
    DictKind,
    ItemsKind,
    TupleKind,
    TypedDictKind,
)
from trex_paxos.service.values.kinds import ScalarKind, TextKind, ValueKind, Walk
from trex_paxos.service.values.models import ModelKind
from trex_paxos.service.values.objects import ObjectKind
from trex_paxos.service.values.packing import encode_unsorted, unpacking_state
from trex_paxos.service.values.unions import ClassUnionKind, UnionKind
from trex_paxos.service.values.untyped import CONTAINERS, LOCALS, SCALARS, encode_attributes

FAULTS_MAX: Final = 20

_MARKS: Final = ("$int", "$float", "$base64", "$fold")
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]*")


class _Repeated(dict[str, Any]):
    """An object in which the key ``twice`` is repeated."""

    twice = ""


def _object_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) < len(pairs):
        found = _Repeated(found)
        found.twice = Counter(key for key, _ in pairs).most_common(1)[0][0]
    return found


def parsed(data: bytes) -> object:
    """JSON in UTF-8, 16 or 32. :class:`JsonReader` finds repeated keys and NaN."""
    try:
        return json.loads(data, object_pairs_hook=_object_of)
    except UnicodeDecodeError as error:
        raise DumpError(f"byte {error.start:,} is not UTF-8. Save the file as UTF-8") from error
    except ValueError as error:
        raise DumpError(f"it is cut off, or is not valid JSON: {error}") from error


class JsonReader:
    """Collects the faults of one file. Its methods return None for a value with a fault."""

    def __init__(self) -> None:
        self.faults: Final[list[str]] = []
        self.exact: Collection[str] = ()
        """The paths of the values whose JSON hides their class."""
        self._fields: dict[ValueKind, dict[str, ValueKind]] = {}
        self._required: dict[ValueKind, set[str]] = {}

    def fault(self, place: Place, text: str) -> None:
        """Note a fault. Raises :class:`DumpError` when there are enough."""
        self.faults.append(f"{path_of(place) or '.'}: {text}")
        if len(self.faults) >= FAULTS_MAX:
            raise DumpError(*self.faults, "there may be more faults")

    def entries(
        self,
        value: object,
        place: Place,
        known: Collection[str] | None = None,
        required: Iterable[str] = (),
    ) -> dict[str, Any]:
        """The ``known`` entries of what must be an object."""
        if not isinstance(value, dict):
            self._misfit(place, "an object", value)
            return {}
        if type(value) is _Repeated:
            self.fault((place, value.twice), "this key is there twice. Keep one")
        for key in sorted(key for key in required if key not in value):
            self.fault((place, key), "this is missing. Add it")
        if known is None or not (unknown := [key for key in value if key not in known]):
            return value
        for key in unknown:
            names = ", ".join(each for each in known if each[:1] != "$") or ", ".join(known)
            self.fault((place, key), f"this name is unknown. Known are: {names:.300}")
        return {key: each for key, each in value.items() if key in known}

    def value(self, kind: ValueKind, value: object, place: Place) -> Any:  # noqa: ANN401
        """The value of the type ``kind`` that the JSON stands for."""
        before = len(self.faults)
        with unpacking_state():
            wire = self._wire(kind, value, place)
            try:
                return kind.unpack([wire])[0] if len(self.faults) == before else None
            except Exception as error:  # noqa: BLE001 - whatever a field's default raises
                self.fault(place, f"its objects cannot be made: {error!r:.200}")
                return None

    def _misfit(self, place: Place, wanted: str, value: object, why: object = "") -> Any:  # noqa: ANN401
        found = "a list" if type(value) is list else "an object"
        found = found if isinstance(value, list | dict) else json.dumps(value)
        self.fault(place, f"expected {wanted}, found {found:.60}{f' ({why})' if why else ''}")

    def _wire(self, kind: ValueKind, value: Any, place: Place, *, is_key: bool = False) -> Any:  # noqa: ANN401
        try:
            if type(kind) is ScalarKind:
                made = _single(kind, value)
                return self._exactly(kind, made, place) if self.exact and not is_key else made
            if type(kind) in (UnionKind, ClassUnionKind):
                return self._union(kind, value, place)
            if isinstance(kind, ObjectKind | TypedDictKind | DictKind | DequeKind):
                if isinstance(value, dict):
                    return self._map(kind, value, place)
            elif isinstance(kind, TextKind):
                kind.unpack([_single(SCALARS["str"][0], value)])  # it raises for a bad text
                return value
            elif type(value) is list:
                return self._array(kind, value, place)
        except DumpError:
            raise
        except (ValueError, OverflowError) as error:
            why = re.sub(r"Expected `.*`, got `.*", "", str(error).partition("\n")[0])
            self._misfit(place, kind.name, value, why)
        else:
            self._misfit(place, kind.name, value)
        return None

    def _exactly(self, kind: ScalarKind, value: Any, place: Place) -> Any:  # noqa: ANN401
        """``value`` with the class that it had, if its path is listed and it still fits that."""
        cls = type(value)
        is_int = cls is float and kind.keeps_ints and value.is_integer()
        is_offset = cls in (dt.datetime, dt.time) and type(value.tzinfo) is dt.timezone
        if not (is_int or is_offset) or path_of(place) not in self.exact:
            return value
        return int(value) if is_int else time_in(value.isoformat() + OF_PYDANTIC, fold=value.fold)

    def _union(self, kind: ValueKind, value: Any, place: Place) -> Any:  # noqa: ANN401
        members = {
            each: member
            for member in (kind.parts if type(kind) is UnionKind else [kind])
            for each in (member.parts if type(member) is ClassUnionKind else [member])
        }
        if type(value) is list:
            fit = [it for it in members if type(it) in (ItemsKind, TupleKind)]
        elif not isinstance(value, dict) or any(mark in value for mark in _MARKS):
            fit = [it for it in members if isinstance(it, TextKind) and type(value) is str]
            fit = fit or [it for it in members if type(it) is ScalarKind]
        else:
            objects = {_type_of(it): it for it in members if isinstance(it, ObjectKind)}
            fit = [it for it in members if type(it) in (DictKind, TypedDictKind, DequeKind)]
            if "$type" in value or not fit:
                fit = [it for name, it in objects.items() if value.get("$type", name) == name]
            if objects and len(fit) != 1:
                raise ValueError(f'"$type" must be one of {", ".join(objects)}')
        if not fit:
            raise ValueError("")
        wire, union = self._wire(fit[0], value, place), members[fit[0]]
        return union.wrapped(fit[0], wire) if wire and isinstance(union, ClassUnionKind) else wire

    def _array(self, kind: ValueKind, items: list[Any], place: Place) -> Any:  # noqa: ANN401
        before, parts = len(self.faults), kind.parts
        if isinstance(kind, ItemsKind):
            parts = [kind.item] * len(items)
        elif len(parts) != len(items):
            raise ValueError(f"its length is {len(items)}")
        wires = [self._wire(part, items[at], (place, at)) for at, part in enumerate(parts)]
        if isinstance(kind, ItemsKind) and kind.is_set and len(self.faults) == before:
            self._check_distinct(kind.item, wires, ((place, at) for at in range(len(wires))))
        return tuple(wires) if kind.wire_classes == (tuple,) else wires

    def _check_distinct(self, kind: ValueKind, wires: list[Any], places: Iterable[Place]) -> None:
        seen = set()
        for each, place in zip(kind.unpack(wires), places, strict=True):
            if each in seen:
                self.fault(place, "this is equal to an earlier key or item. Keep one")
            seen.add(each)

    def _map(self, kind: ValueKind, value: dict[str, Any], place: Place) -> Any:  # noqa: ANN401
        if isinstance(kind, DictKind):
            return self._dict(kind, value, place)
        if isinstance(kind, DequeKind):
            given = self.entries(value, place, ("$maxlen", "$items"), ("$maxlen", "$items"))
            items, limit = given.get("$items", []), given.get("$maxlen")
            limit = limit if limit is None else _single(SCALARS["int"][0], limit)
            if type(items) is not list or (limit is not None and len(items) > limit):
                raise ValueError('"$items" must be a list of at most "$maxlen" items')
            return kind.wire(self._array(kind, items, (place, "$items")), limit)
        fields = self._fields.get(kind) or self._learn(kind)
        given = self.entries(value, place, fields, self._required[kind])
        wires = {
            key: self._wire(fields[key], each, (place, key))
            for key, each in given.items()
            if fields[key] is not kind or key[:1] != "$" or key[:2] == "$$"
        }
        if not isinstance(kind, ObjectKind):
            return {key.removeprefix("$"): each for key, each in wires.items()}
        if given.get("$type", name := _type_of(kind)) != name:
            raise ValueError(f'"$type" must be "{name}"')
        row = [wires.get(key, UNSET) for key, _ in zip(fields, kind.fields, strict=False)]
        if not kind.is_array:
            row.append(self._hidden(kind, given, place) if len(wires) < len(given) else b"")
        return kind.wire(*row)

    def _learn(self, kind: Any) -> dict[str, ValueKind]:  # noqa: ANN401
        """The kind of each field of an object by its key. Each mark has the object's own."""
        marks: tuple[str, ...] = ()
        if isinstance(kind, ObjectKind):
            keys = [field.key for field in kind.fields]
            required = [field.key for field in kind.fields if field.default is None]
            hidden = OF_MODEL if isinstance(kind, ModelKind) else OF_MODEL[3:]
            marks = ("$type",) if kind.is_array else ("$type", *hidden)
        else:
            keys, required = kind.keys, kind.required
        fields = dict(zip(map(escaped, keys), kind.parts, strict=True)) | dict.fromkeys(marks, kind)
        self._fields[kind], self._required[kind] = fields, set(map(escaped, required))
        return fields

    def _dict(self, kind: DictKind, value: dict[str, Any], place: Place) -> Any:  # noqa: ANN401
        before, forms = len(self.faults), kind.key.forms()
        places: list[Place]
        if "$pairs" in value or (value and not has_text_keys(forms)):
            pairs = self.entries(value, place, ("$pairs",)).get("$pairs", [])
            if type(pairs) is not list or any(type(it) is not list or len(it) != 2 for it in pairs):
                raise ValueError('"$pairs" must be a list of [key, value]')
            places = [((place, "$pairs"), at) for at in range(len(pairs))]
            keys = [self._wire(kind.key, it[0], (at, 0)) for at, it in zip(places, pairs)]  # noqa: B905
            items = [self._wire(kind.value, it[1], (at, 1)) for at, it in zip(places, pairs)]  # noqa: B905
        else:
            places, keys, items = [], [], []
            is_number = forms[0].sort in ("int", "enum of int")
            for text in list(self.entries(value, place)):
                places.append(at := (place, text))
                key = _key_in(text, is_number=is_number)
                keys.append(self._wire(kind.key, key, at, is_key=True))
                items.append(self._wire(kind.value, value.pop(text), at))  # frees its memory
        if len(self.faults) == before:
            self._check_distinct(kind.key, keys, places)
        return dict(zip(keys, items, strict=True))

    def _hidden(self, kind: ObjectKind, given: dict[str, Any], place: Place) -> bytes:
        unset, groups = given.get("$unset", []), []
        if type(unset) is not list or any(it not in [f.name for f in kind.fields] for it in unset):
            raise ValueError('"$unset" must be a list of its fields')
        for mark in OF_MODEL[1:]:
            named = self.entries(given[mark], (place, mark)) if mark in given else {}
            values = {key: self._named(it, ((place, mark), key)) for key, it in named.items()}
            groups.append(encode_attributes(values, Walk(is_state=True, keeps_more=True)))
        if not kind.takes_others(named):
            raise ValueError('"$other" names an attribute that this class cannot have')
        return encode_unsorted((unset, *groups) if isinstance(kind, ModelKind) else groups[-1])

    def _named(self, value: object, place: Place) -> object:
        given = self.entries(value, place, (*SCALARS, *CONTAINERS, *LOCALS))
        if len(given) != 1:
            return self._misfit(place, 'one class and its value, as in {"int": 1}', value)
        ((name, inner),) = given.items()
        if name in SCALARS:
            return self._wire(SCALARS[name][0], inner, (place, name))
        if name in LOCALS:
            return self.value(LOCALS[name], inner, (place, name))
        if type(inner) is not list:
            return self._misfit((place, name), "a list", inner)
        items = [self._named(each, ((place, name), at)) for at, each in enumerate(inner)]
        items = list(zip(items[::2], items[1::2], strict=True)) if name == "dict" else items
        try:
            if len(made := CONTAINERS[name](items)) == len(items):
                return made
        except TypeError:
            pass
        return self._misfit((place, name), "distinct keys that cannot change", inner)


def _type_of(kind: ObjectKind) -> str:
    return kind.name if kind.tag is None else str(kind.tag)


def _key_in(text: str, *, is_number: bool) -> object:
    if is_number and _INTEGER.fullmatch(text):
        return {"$int": text}
    if text[:1] != "$" or text[:2] == "$$":
        return text.removeprefix("$")
    mark, _, rest = text.partition(":")
    return {mark: rest}


def _single(kind: ScalarKind, value: Any) -> Any:  # noqa: ANN401
    """A value that holds no others. Raises ``ValueError``."""
    cls = type(value)
    classes: tuple[Any, ...] = kind.classes
    if isinstance(value, dict):
        value = _marked(value)
        if type(value) is int and kind.keeps_ints:
            if kind.wire is not float:
                msgspec.convert(value, kind.wire)  # it checks the limits
            return value
    elif cls is str and (dt.datetime in classes or dt.time in classes) and has_unusual_zone(value):
        value = time_in(value)
    elif cls is int and abs(value) > EXACT_MAX and (int in classes or float not in classes):
        raise ValueError('jq rounds such a number. Write it as {"$int": "DIGITS"}')
    elif cls is float and not math.isfinite(value):
        raise ValueError('JSON has no such number. Write {"$float": "nan"}, "inf" or "-inf"')
    elif cls is str:
        data = value.encode()  # it raises for half a surrogate pair
        value = data if bytes in classes or bytearray in classes or memoryview in classes else value
        for each in () if str in classes else classes:
            is_name = issubclass(each, enum.Enum) and value in each.__members__
            if is_name and value not in each._value2member_map_:
                value = each[value].value
    if type(value) is kind.wire:
        return value
    made = msgspec.convert(value, kind.wire, builtin_types=(bytes,))
    if type(made) is Decimal and cls is not str:
        raise ValueError("write a decimal as text, so that nothing rounds it")
    return made


def _marked(value: dict[str, Any]) -> object:
    mark, text = next(iter(value.items()), ("", ""))
    if type(value) is not dict or len(value) != 1 or mark not in _MARKS or type(text) is not str:
        is_key = mark[:1] == "$" and mark not in _MARKS
        raise ValueError("write a key that begins with $ with $$" if is_key else "")
    if mark == "$int":
        if not _INTEGER.fullmatch(text):
            raise ValueError('"$int" takes decimal digits')
        return int(Decimal(text))
    if mark == "$fold":
        return time_in(text, fold=1)
    return float(text) if mark == "$float" else base64.b64decode(text, validate=True)
