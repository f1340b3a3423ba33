"""Checks the JSON that ``showing`` writes against a class, and builds the values.

The JSON is first turned into the *wire form* that a snapshot would decode to: see ``values.kinds``.
Objects are then built from the wire form as at a restore, so no user hook changes a value.

A fault does not end the reading, so that the user can correct several faults at once. Code that
knows the place calls :meth:`JsonReader.fault`. Other code raises ``ValueError`` with a reason,
which may be empty, and the nearest ``_wire`` records the fault with the expected type.
"""

from __future__ import annotations

import base64
import datetime as dt
import enum
import json
import math
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from decimal import Decimal
from itertools import islice
from typing import Any, Final, TypeAlias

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
"""The keys by which a JSON object stands for a single value."""
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]*")
_MSGSPEC_MISFIT: Final = re.compile(r"Expected `.*`, got `.*")
"""Matches the error texts of msgspec that would only repeat our own message."""
_DEQUE_KEYS: Final = ("$maxlen", "$items")
_KINDS_OF_MAPS: Final = (ObjectKind, TypedDictKind, DictKind, DequeKind)
"""The kinds whose values are JSON objects."""
_STR: Final = SCALARS["str"][0]
_INT: Final = SCALARS["int"][0]

_DictColumns: TypeAlias = tuple[list[Place], list[Any], list[Any]]
"""The entries of a dict: their places, and the wire forms of their keys and of their values."""


class _Repeated(dict[str, Any]):
    """An object in which the key ``twice`` is repeated."""

    twice = ""


def _object_of(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """A JSON object from its ``pairs``, as a dict that remembers a repeated key, if there is one.

    ``json`` alone would silently drop the first value of a repeated key.
    """
    entries = dict(pairs)
    if len(entries) == len(pairs):
        return entries
    counts = Counter(key for key, _ in pairs)
    repeated = _Repeated(entries)
    repeated.twice, _ = counts.most_common(1)[0]
    return repeated


def parsed(data: bytes) -> object:
    """Parse JSON in UTF-8, 16 or 32. :class:`JsonReader` later reports repeated keys and NaN.

    Raises :class:`DumpError` if ``data`` is not JSON.
    """
    try:
        return json.loads(data, object_pairs_hook=_object_of)
    except UnicodeDecodeError as error:
        raise DumpError(f"byte {error.start:,} is not UTF-8. Save the file as UTF-8") from error
    except ValueError as error:
        raise DumpError(f"it is cut off, or is not valid JSON: {error}") from error


class JsonReader:
    """Reads values and collects the faults of one file. A value with a fault is read as None."""

    def __init__(self) -> None:
        self.faults: Final[list[str]] = []
        self.exact: Collection[str] = ()
        """The paths of the values whose JSON hides their class."""
        self._fields: dict[ValueKind, dict[str, ValueKind]] = {}
        self._required: dict[ValueKind, set[str]] = {}
        """``_fields`` and ``_required`` are filled by :meth:`_learn`, once for each class."""

    def fault(self, place: Place, text: str) -> None:
        """Record a fault. Raises :class:`DumpError` once there are ``FAULTS_MAX`` faults."""
        self.faults.append(f"{path_of(place) or '.'}: {text}")
        if len(self.faults) >= FAULTS_MAX:
            raise DumpError(*self.faults, "there may be more faults")

    def raise_faults(self) -> None:
        """Raise :class:`DumpError` if a fault has been noted."""
        if self.faults:
            raise DumpError(*self.faults)

    def entries(
        self,
        value: object,
        place: Place,
        known: Collection[str] | None = None,
        required: Iterable[str] = (),
    ) -> dict[str, Any]:
        """The ``known`` entries of ``value``, which must be a JSON object.

        Records a fault for a repeated key, each unknown key, and each missing ``required`` key. If
        ``known`` is None, every key is known. For a value that is no object, records a fault and
        returns an empty dict.
        """
        if not isinstance(value, dict):
            self._misfit(place, "an object", value)
            return {}
        if type(value) is _Repeated:
            self.fault((place, value.twice), "this key is there twice. Keep one")
        missing = [key for key in required if key not in value]
        for key in sorted(missing):
            self.fault((place, key), "this is missing. Add it")
        if known is None:
            return value

        unknown = [key for key in value if key not in known]
        if not unknown:
            return value
        without_marks = [name for name in known if not name.startswith("$")]
        names = ", ".join(without_marks) or ", ".join(known)
        for key in unknown:
            self.fault((place, key), f"this name is unknown. Known are: {names:.300}")
        return {key: item for key, item in value.items() if key in known}

    def value(self, kind: ValueKind, value: object, place: Place) -> Any:  # noqa: ANN401
        """The value of the type ``kind`` that the JSON stands for.

        If the JSON does not fit, records a fault and returns None. ``place`` is the path of
        ``value`` in the dump.
        """
        faults_before = len(self.faults)
        with unpacking_state():
            wire = self._wire(kind, value, place)
            if len(self.faults) > faults_before:
                return None  # the wire form is incomplete
            try:
                return kind.unpack([wire])[0]
            except Exception as error:  # noqa: BLE001 - whatever a field's default raises
                self.fault(place, f"its objects cannot be made: {error!r:.200}")
                return None

    def _misfit(self, place: Place, wanted: str, value: object, why: str = "") -> Any:  # noqa: ANN401
        """Record that ``value`` is not what is ``wanted``. Returns None as a placeholder."""
        if isinstance(value, list):
            found = "a list"
        elif isinstance(value, dict):
            found = "an object"
        else:
            found = json.dumps(value)
        reason = f" ({why})" if why else ""
        self.fault(place, f"expected {wanted}, found {found:.60}{reason}")

    # --- from JSON to wire forms
    # These methods call each other for each level of a value. A further call between two of them
    # would lower the depth to which a recursive class can be loaded.

    def _wire(self, kind: ValueKind, value: Any, place: Place, *, is_key: bool = False) -> Any:  # noqa: ANN401
        """Check the JSON ``value`` against the type ``kind``, and convert it to its wire form.

        That is the value as decoded from a snapshot, before the user's objects are built. Returns
        None after recording a fault.
        """
        why = ""
        try:
            if type(kind) is ScalarKind:
                made = _single(kind, value)
                if self.exact and not is_key:  # a key has no path; the key's text shows the class
                    return self._exactly(kind, made, place)
                return made
            if type(kind) in (UnionKind, ClassUnionKind):
                return self._union(kind, value, place)
            if isinstance(kind, _KINDS_OF_MAPS):
                if isinstance(value, dict):
                    return self._reader_of_map(kind)(kind, value, place)
            elif isinstance(kind, TextKind):
                kind.unpack([_single(_STR, value)])  # raises for an invalid text
                return value
            elif type(value) is list:
                return self._array(kind, value, place)
        except DumpError:  # also a ValueError, but means that FAULTS_MAX is reached
            raise
        except (ValueError, OverflowError) as error:
            first_line, _, _ = str(error).partition("\n")
            why = _MSGSPEC_MISFIT.sub("", first_line)
        return self._misfit(place, kind.name, value, why)

    def _reader_of_map(self, kind: ValueKind) -> Callable[[Any, dict[str, Any], Place], Any]:
        if isinstance(kind, DictKind):
            return self._dict
        if isinstance(kind, DequeKind):
            return self._deque
        return self._object

    def _exactly(self, kind: ScalarKind, value: Any, place: Place) -> Any:  # noqa: ANN401
        """Give ``value`` back the class that JSON hid, if the dump lists ``place`` under ``exact``.

        A whole float becomes an int, and a time's offset gets pydantic's class. Any other value is
        returned unchanged.
        """
        cls = type(value)
        may_be_int = cls is float and kind.keeps_ints and value.is_integer()
        has_offset = cls in (dt.datetime, dt.time) and type(value.tzinfo) is dt.timezone
        if may_be_int and path_of(place) in self.exact:
            return int(value)
        if has_offset and path_of(place) in self.exact:
            return time_in(value.isoformat() + OF_PYDANTIC, fold=value.fold)
        return value

    def _union(self, kind: ValueKind, value: Any, place: Place) -> Any:  # noqa: ANN401
        """As :meth:`_wire`, for a union. The shape of the JSON decides which member reads it."""
        members = _members_of(kind)
        member = _member_for(value, members)
        wire = self._wire(member, value, place)
        holder = members[member]
        if wire and isinstance(holder, ClassUnionKind):
            return holder.wrapped(member, wire)
        return wire

    def _array(self, kind: ValueKind, items: list[Any], place: Place) -> Any:  # noqa: ANN401
        """Check and convert the JSON ``items`` of a list, a set or a tuple."""
        faults_before = len(self.faults)
        parts = kind.parts
        if isinstance(kind, ItemsKind):
            parts = [kind.item] * len(items)
        elif len(parts) != len(items):
            raise ValueError(f"its length is {len(items)}")
        wires = [self._wire(part, items[at], (place, at)) for at, part in enumerate(parts)]

        if isinstance(kind, ItemsKind) and kind.is_set and len(self.faults) == faults_before:
            places = ((place, at) for at in range(len(wires)))
            self._check_distinct(kind.item, wires, places)
        if kind.wire_classes == (tuple,):
            return tuple(wires)
        return wires

    def _check_distinct(self, kind: ValueKind, wires: list[Any], places: Iterable[Place]) -> None:
        """Record a fault for each key or item in ``wires`` that a dict or set would silently drop.

        ``places`` has the path of each. Different JSON can give equal values, such as the decimals
        "1.0" and "1.00", so the values are compared.
        """
        seen = set()
        for value, place in zip(kind.unpack(wires), places, strict=True):
            if value in seen:
                self.fault(place, "this is equal to an earlier key or item. Keep one")
            seen.add(value)

    def _deque(self, kind: DequeKind, value: dict[str, Any], place: Place) -> Any:  # noqa: ANN401
        """Check and convert the JSON of a deque, which has ``$items`` and ``$maxlen``.

        Too many items are a fault: a deque would drop them silently.
        """
        given = self.entries(value, place, known=_DEQUE_KEYS, required=_DEQUE_KEYS)
        items = given.get("$items", [])
        limit = given.get("$maxlen")
        if limit is not None:
            limit = _single(_INT, limit)
        if type(items) is not list or (limit is not None and len(items) > limit):
            raise ValueError('"$items" must be a list of at most "$maxlen" items')
        wires = self._array(kind, items, (place, "$items"))
        return kind.wire(wires, limit)

    def _dict(self, kind: DictKind, value: dict[str, Any], place: Place) -> Any:  # noqa: ANN401
        """Check and convert the JSON of a dict: a plain JSON object, or a list under ``$pairs``."""
        faults_before = len(self.faults)
        key_forms = kind.key.forms()
        if "$pairs" in value or (value and not has_text_keys(key_forms)):
            places, keys, items = self._from_pairs(kind, value, place)
        else:
            is_number = key_forms[0].sort in ("int", "enum of int")
            places, keys, items = self._from_texts(kind, value, place, is_number=is_number)
        if len(self.faults) == faults_before:
            self._check_distinct(kind.key, keys, places)
        return dict(zip(keys, items, strict=True))

    def _from_pairs(self, kind: DictKind, value: dict[str, Any], place: Place) -> _DictColumns:
        """The paths, keys and values of the entries of ``{"$pairs": [[key, value], ...]}``.

        Raises ``ValueError`` if ``$pairs`` is not a list of pairs.
        """
        given = self.entries(value, place, known=("$pairs",))
        pairs = given.get("$pairs", [])
        if type(pairs) is not list or not all(map(_is_pair, pairs)):
            raise ValueError('"$pairs" must be a list of [key, value]')
        list_place = (place, "$pairs")
        places: list[Place] = [(list_place, at) for at in range(len(pairs))]
        keys = [self._wire(kind.key, key, (places[at], 0)) for at, (key, _) in enumerate(pairs)]
        items = [
            self._wire(kind.value, item, (places[at], 1)) for at, (_, item) in enumerate(pairs)
        ]
        return places, keys, items

    def _from_texts(
        self, kind: DictKind, value: dict[str, Any], place: Place, *, is_number: bool
    ) -> _DictColumns:
        """The paths, keys and values of the entries of a plain JSON object.

        ``is_number`` means that the keys stand for integers. ``value`` is emptied on the way, to
        free memory.
        """
        places: list[Place] = []
        keys = []
        items = []
        for text in list(self.entries(value, place)):
            entry_place = (place, text)
            key = _key_in(text, is_number=is_number)
            places.append(entry_place)
            keys.append(self._wire(kind.key, key, entry_place, is_key=True))
            items.append(self._wire(kind.value, value.pop(text), entry_place))
        return places, keys, items

    def _object(self, kind: ValueKind, value: dict[str, Any], place: Place) -> Any:  # noqa: ANN401
        """Check and convert the JSON of an object with fields, or of a ``TypedDict``."""
        fields = self._fields.get(kind) or self._learn(kind)
        given = self.entries(value, place, fields, self._required[kind])
        wires = {}
        for key, item in given.items():
            field_kind = fields[key]
            if field_kind is not kind or not _is_mark(key):
                wires[key] = self._wire(field_kind, item, (place, key))
        if not isinstance(kind, ObjectKind):
            return {key.removeprefix("$"): wire for key, wire in wires.items()}

        name = _type_of(kind)
        if given.get("$type", name) != name:
            raise ValueError(f'"$type" must be "{name}"')
        field_keys = islice(fields, len(kind.fields))  # the marks come after the fields
        row = [wires.get(key, UNSET) for key in field_keys]  # UNSET will get the default
        if not kind.is_array:
            has_marks = len(wires) < len(given)
            row.append(self._hidden(kind, given, place) if has_marks else b"")
        return kind.wire(*row)

    def _learn(self, kind: Any) -> dict[str, ValueKind]:  # noqa: ANN401
        """Cache and return the type of each field of the class ``kind``, by the field's JSON key.

        The dump's own keys, such as ``$type``, map to ``kind`` itself.
        """
        if isinstance(kind, ObjectKind):
            keys = [field.key for field in kind.fields]
            required = [field.key for field in kind.fields if field.default is None]
            marks = _marks_of(kind)
        else:
            keys = kind.keys
            required = kind.required
            marks = ()
        fields = dict(zip(map(escaped, keys), kind.parts, strict=True))
        fields |= dict.fromkeys(marks, kind)
        self._fields[kind] = fields
        self._required[kind] = set(map(escaped, required))
        return fields

    # --- what an object holds beside its fields

    def _hidden(self, kind: ObjectKind, given: dict[str, Any], place: Place) -> bytes:
        """Encode what an object holds besides its fields, as a snapshot does.

        ``given`` has that data under ``$unset``, ``$extra``, ``$private`` and ``$other``.
        """
        unset = given.get("$unset", [])
        field_names = [field.name for field in kind.fields]
        if type(unset) is not list or any(name not in field_names for name in unset):
            raise ValueError('"$unset" must be a list of its fields')

        encoded = {}
        for mark in ("$extra", "$private", "$other"):
            group_place = (place, mark)
            group = self.entries(given[mark], group_place) if mark in given else {}
            values = {name: self._named(item, (group_place, name)) for name, item in group.items()}
            encoded[mark] = encode_attributes(values, Walk(is_state=True, keeps_more=True))
        if not kind.takes_others(encoded["$other"]):
            raise ValueError('"$other" names an attribute that this class cannot have')

        if isinstance(kind, ModelKind):
            return encode_unsorted((unset, *encoded.values()))
        return encode_unsorted(encoded["$other"])

    def _named(self, value: object, place: Place) -> object:
        """The value of an attribute without an annotation. The JSON names the value's class."""
        given = self.entries(value, place, known=(*SCALARS, *CONTAINERS, *LOCALS))
        if len(given) != 1:
            return self._misfit(place, 'one class and its value, as in {"int": 1}', value)
        ((class_name, content),) = given.items()
        inner_place = (place, class_name)
        if class_name in SCALARS:
            kind, _ = SCALARS[class_name]
            return self._wire(kind, content, inner_place)
        if class_name in LOCALS:
            return self.value(LOCALS[class_name], content, inner_place)

        if type(content) is not list:
            return self._misfit(inner_place, "a list", content)
        items = [self._named(item, (inner_place, at)) for at, item in enumerate(content)]
        if class_name == "dict":  # keys and values come in turn
            items = list(zip(items[::2], items[1::2], strict=True))
        with suppress(TypeError):  # a key has no hash
            container = CONTAINERS[class_name](items)
            if len(container) == len(items):
                return container
        return self._misfit(inner_place, "distinct keys that cannot change", content)


# --- unions and objects


def _members_of(union: ValueKind) -> dict[ValueKind, ValueKind]:
    """Each type in ``union``, mapped to the type that encodes its values.

    Usually that is the type itself. Several classes with fields form a union of their own, which
    encodes them all.
    """
    members: dict[ValueKind, ValueKind] = {}
    holders = union.parts if type(union) is UnionKind else [union]
    for holder in holders:
        if type(holder) is ClassUnionKind:
            members |= dict.fromkeys(holder.parts, holder)
        else:
            members[holder] = holder
    return members


def _member_for(value: object, members: Collection[ValueKind]) -> ValueKind:
    """The member of a union that JSON of this shape stands for.

    Raises ``ValueError`` if none fits. No member needs to be tried: an annotation is refused unless
    the union's members differ in JSON.
    """
    if type(value) is list:
        fitting = [kind for kind in members if type(kind) in (ItemsKind, TupleKind)]
    elif isinstance(value, dict) and value.keys().isdisjoint(_MARKS):
        fitting = _members_for_map(value, members)
    else:
        fitting = []
        if type(value) is str:
            fitting = [kind for kind in members if isinstance(kind, TextKind)]
        if not fitting:
            fitting = [kind for kind in members if type(kind) is ScalarKind]
    if not fitting:
        raise ValueError("")
    return fitting[0]


def _members_for_map(value: dict[str, Any], members: Collection[ValueKind]) -> list[ValueKind]:
    """The members that a JSON object may stand for. ``$type`` is needed only if there is doubt.

    Raises ``ValueError`` if the union has classes, and the JSON does not select exactly one member.
    """
    objects = {_type_of(kind): kind for kind in members if isinstance(kind, ObjectKind)}
    maps = [kind for kind in members if type(kind) in (DictKind, TypedDictKind, DequeKind)]
    fitting: list[ValueKind]
    if "$type" in value:
        fitting = [kind for name, kind in objects.items() if name == value["$type"]]
    else:
        fitting = maps or list(objects.values())
    if objects and len(fitting) != 1:
        raise ValueError(f'"$type" must be one of {", ".join(objects)}')
    return fitting


def _type_of(kind: ObjectKind) -> str:
    """What ``$type`` says for a class."""
    return kind.name if kind.tag is None else str(kind.tag)


def _marks_of(kind: ObjectKind) -> tuple[str, ...]:
    """The keys that the JSON of an object may have besides the fields."""
    if kind.is_array:  # an array's wire form has no room for more
        return ("$type",)
    if isinstance(kind, ModelKind):
        return ("$type", *OF_MODEL)
    return ("$type", "$other")


def _is_mark(key: str) -> bool:
    """True if a key is a mark of the dump format.

    A user's key that begins with ``$`` is written with ``$$``.
    """
    return key[:1] == "$" and key[:2] != "$$"


def _is_pair(value: object) -> bool:
    return type(value) is list and len(value) == 2


# --- single values


def _key_in(text: str, *, is_number: bool) -> object:
    """Convert the key of a JSON object to the JSON that the same value has outside a key.

    ``is_number`` means that the dict's keys are integers.
    """
    if is_number and _INTEGER.fullmatch(text):
        return {"$int": text}
    if not _is_mark(text):
        return text.removeprefix("$")
    mark, _, rest = text.partition(":")
    return {mark: rest}


def _single(kind: ScalarKind, value: Any) -> Any:  # noqa: ANN401
    """Convert a JSON scalar to the type ``kind``. Raises ``ValueError`` if it does not fit.

    This function first reads the forms that msgspec cannot read, and refuses numbers that may have
    been rounded. Then msgspec converts the value, and checks the type and the limits.
    """
    cls = type(value)
    if cls is str:
        value = _from_text(value, kind.classes)
    elif cls is int:
        is_read_as_float = float in kind.classes and int not in kind.classes
        if abs(value) > EXACT_MAX and not is_read_as_float:
            raise ValueError('jq rounds such a number. Write it as {"$int": "DIGITS"}')
    elif cls is float:
        if not math.isfinite(value):
            raise ValueError('JSON has no such number. Write {"$float": "nan"}, "inf" or "-inf"')
    elif isinstance(value, dict):
        value = _marked(value)
        if type(value) is int and kind.keeps_ints:  # an int in a float stays an int
            if kind.wire is not float:
                msgspec.convert(value, kind.wire)  # checks the limits
            return value

    if type(value) is kind.wire:
        return value
    made = msgspec.convert(value, kind.wire, builtin_types=(bytes,))
    if type(made) is Decimal and cls is not str:
        raise ValueError("write a decimal as text, so that nothing rounds it")
    return made


def _from_text(text: str, classes: tuple[Any, ...]) -> object:
    """What a JSON string stands for among ``classes``. Strings that msgspec reads are kept."""
    takes_times = dt.datetime in classes or dt.time in classes
    if takes_times and has_unusual_zone(text):
        return time_in(text)

    data = text.encode()  # raises for half a surrogate pair
    takes_bytes = bytes in classes or bytearray in classes or memoryview in classes
    value = data if takes_bytes else text
    if str in classes:
        return value
    for cls in classes:
        # An enum's member may be given by name, unless that name is also the value of a member.
        is_name = issubclass(cls, enum.Enum) and value in cls.__members__
        if is_name and value not in cls._value2member_map_:
            value = cls[value].value
    return value


def _marked(value: dict[str, Any]) -> object:
    """The value of an object with one of :data:`_MARKS`, such as ``{"$int": "1"}``.

    Raises ``ValueError`` for any other object, or if the text under the mark is invalid.
    """
    mark, text = next(iter(value.items()), ("", ""))
    if mark not in _MARKS:
        # This may be a user's key, which _key_in has mistaken for a mark.
        why = "write a key that begins with $ with $$" if mark.startswith("$") else ""
        raise ValueError(why)
    has_one_entry = type(value) is dict and len(value) == 1  # a _Repeated had several entries
    if not has_one_entry or type(text) is not str:
        raise ValueError("")

    if mark == "$int":
        if not _INTEGER.fullmatch(text):
            raise ValueError('"$int" takes decimal digits')
        return int(Decimal(text))  # int() alone refuses more than 4,300 digits
    if mark == "$fold":
        return time_in(text, fold=1)
    if mark == "$float":
        return float(text)
    return base64.b64decode(text, validate=True)
