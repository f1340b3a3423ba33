"""The base class of all kinds, and the kinds of single values.

A :class:`ValueKind` stands for one part of an annotation. A kind *packs* values into their *wire*
form, which msgspec writes and reads, and *unpacks* them again. A wire form contains none of the
user's classes except enums, so msgspec runs no hook. Packing checks that each value would come back
unchanged.

Packing and unpacking work on *columns*: all the values at one place of the annotation, such as the
field ``cents`` of all payments. So the loops run in C, with ``map`` and ``attrgetter``.
"""

from __future__ import annotations

import datetime as dt
import enum
import reprlib
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import chain
from pathlib import PurePath
from types import GenericAlias, MemberDescriptorType
from typing import Any, Final, TypeAlias

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.service.values.packing import FoldedTime, decode_as, encode_unsorted
from trex_paxos.service.values.zones import AnyTime, encode_zone, zoned

Column: TypeAlias = list[Any]

_TIMES: Final = frozenset((dt.datetime, dt.time))
_ALIKE: Final = (list, tuple, set, frozenset, bytes, bytearray)
"""Classes that users easily confuse with each other."""


class Unfaithful(ValueError, BaseTrexError):  # noqa: N818 - reports a fault in the user's values
    """The value at index ``at`` of a column would not be decoded unchanged.

    ``path`` leads from that value to the part that is at fault. As the error propagates, each
    enclosing container or object updates ``at`` and ``path`` with :meth:`move`.
    """

    def __init__(self, at: int, fault: str, path: str = "", *, shared: object = None) -> None:
        self.at = at
        self.fault = fault
        self.path = path
        self.shared: Final = shared
        """The shared object, if the fault is that one object is referenced from two places."""

    def __str__(self) -> str:
        subject = f"${self.path}" if self.path else "it"
        return f"{subject} {self.fault}"

    def move(self, at: int, step: str) -> None:
        """Record that the faulty value is the part ``step`` of item ``at`` of an outer column."""
        self.at = at
        self.path = step + self.path


class Walk:
    """One pass over a value.

    For a state, the walk remembers each mutable object, to find objects that are referenced from
    two places.
    """

    def __init__(self, *, is_state: bool, keeps_more: bool = False) -> None:
        self.is_state: Final = is_state
        self.keeps_more: Final = keeps_more
        """True if the walk may write data of feature level 7, such as zones or ints in floats."""
        self.has_kept_more = False
        """True if the walk wrote something that a voter below level 7 would read differently."""
        self._ids: set[int] = set()
        self._columns: list[Column] = []
        """The noted columns, which keep the objects alive, so that no id is used again."""

    def note(self, column: Column) -> None:
        """Raise :class:`Unfaithful` if one of these objects has been noted before."""
        if not self.is_state:
            return
        # Counting is quick. Search for the repeated id only if the count shows a repeat.
        expected = len(self._ids) + len(column)
        self._ids.update(map(id, column))
        if len(self._ids) < expected:
            self._raise_for_repeated(column)
        self._columns.append(column)

    def _raise_for_repeated(self, column: Column) -> None:
        earlier = chain.from_iterable(self._columns)
        ids = set(map(id, earlier))
        for at, value in enumerate(column):
            if id(value) in ids:
                raise Unfaithful(at, "stands in two places", shared=value)
            ids.add(id(value))


class StoredForm(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot's description of one type, which says what the type's bytes mean (see ``layout``).

    ``parts`` has the nested types, each as a :class:`ValueKind` or as its number in the layout.
    """

    sort: str
    name: str = ""
    parts: dict[str, Any] = {}
    members: dict[str, Any] = {}


class ValueKind(ABC):
    """The type of one part of an annotation, which packs and unpacks the values there."""

    name: str
    classes: tuple[type, ...]
    """The exact classes that the values may have."""
    wire: Any
    """The annotation by which msgspec decodes the packed values (their wire form)."""
    wire_classes: tuple[type, ...] = ()
    """The classes of the decoded wire form. May be empty for a single value."""
    parts: Sequence[ValueKind] = ()
    """The kinds directly within this kind, such as the kinds of a dict's keys and values."""
    is_mutable = False
    """True if sharing a value between two places matters, since a restore would make two copies."""

    @property
    def is_plain(self) -> bool:
        """True if what msgspec decodes is already the value, and needs no :meth:`unpack`."""
        return False

    @abstractmethod
    def pack(self, column: Column, walk: Walk) -> Column:
        """Check the values in ``column``, and return what msgspec writes (their wire forms).

        May return ``column`` itself. Raises :class:`Unfaithful` if a value would not be decoded
        unchanged.
        """

    @abstractmethod
    def unpack(self, column: Column) -> Column:
        """Build the values from what msgspec has decoded.

        Raises ``ValueError`` if a value is invalid.
        """

    @abstractmethod
    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert ``loose``, a value of another type, such as a dict for a dataclass.

        ``is_json`` means that ``loose`` is decoded JSON. New objects are created by their classes,
        with all hooks. Raises if ``loose`` cannot be converted.
        """

    @abstractmethod
    def forms(self) -> list[StoredForm]:
        """Describe this type for a snapshot: one entry for each way of storing a value."""

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:  # noqa: ARG002
        """Each type directly within this type, with the values of that type inside ``column``."""
        return ()

    def adopt(self, sample: Any) -> None:  # noqa: ANN401
        """Learn which dicts are subclasses, such as defaultdicts, from a user's ``sample``."""
        if type(sample) in self.classes:
            for part, values in self.inner([sample]):
                if part.has_dicts:
                    part.adopt(next(iter(values), None))

    def within(self) -> list[ValueKind]:
        """This kind and all kinds nested in it, without repeats."""
        found: list[ValueKind] = [self]
        for kind in found:  # the list grows meanwhile
            for part in kind.parts:
                if part not in found:
                    found.append(part)
        return found

    @cached_property
    def has_dicts(self) -> bool:
        """True if a value may hold a dictionary."""
        classes = chain.from_iterable(kind.classes for kind in self.within())
        return any(issubclass(cls, dict) for cls in classes)

    @cached_property
    def has_defaultdicts(self) -> bool:
        """True if a value may hold a ``defaultdict``. Read this only after :meth:`adopt`."""
        return any(defaultdict in kind.classes for kind in self.within())

    def check(self, column: Column, walk: Walk) -> None:
        """Raise :class:`Unfaithful` for a value of another class, or a shared mutable value."""
        if not set(map(type, column)).issubset(self.classes):
            at = next(at for at, each in enumerate(column) if type(each) not in self.classes)
            raise self.misfit(at, column[at])
        if self.is_mutable:
            walk.note(column)

    def misfit(self, at: int, value: object) -> Unfaithful:
        """The fault of a value whose class is none of :attr:`classes`.

        ``at`` is the value's index in its column. The error is returned, not raised.
        """
        found = "None" if value is None else with_article(type(value))
        similar = self._classes_like(value)
        if isinstance(value, bool) or not similar:  # to a user, a bool is no kind of int
            fault = f"is not of the type {self.name}: it is {found}"
        else:
            fault = f"is {found}, and would come back as {with_article(similar[0])}"
        return Unfaithful(at, f"{fault}. Convert it, or name its class in the annotation")

    def _classes_like(self, value: object) -> list[type]:
        """The :attr:`classes` with which a user may have confused ``value``, the closest first."""
        similar = [cls for cls in self.classes if isinstance(value, cls)]
        if isinstance(value, _ALIKE):
            similar += [cls for cls in self.classes if cls in _ALIKE]
        if isinstance(value, dict):
            similar += [cls for cls in self.classes if issubclass(cls, dict)]
        return similar


def with_article(cls: type) -> str:
    """The name of a class, preceded by "a" or "an"."""
    name = cls.__name__
    article = "an" if name[0] in "AEIOaeio" else "a"  # without U: a UUID, a User
    return f"{article} {name}"


def shown(key: object) -> str:
    """The repr of a key, shortened for use in a path."""
    try:
        return reprlib.repr(key)
    except ValueError:  # an int with too many digits
        return "..."


class ScalarKind(ValueKind):
    """Values that hold no others, and that msgspec knows: numbers, texts, times and enums."""

    def __init__(self, annotation: Any, classes: Iterable[type], name: str) -> None:  # noqa: ANN401
        self.wire = annotation
        self.name = name
        self.classes = tuple(dict.fromkeys(classes))
        self.is_mutable = bytearray in self.classes or memoryview in self.classes
        self.as_is: Final = frozenset(self.classes) - _TIMES - {bytearray}
        """The classes whose values are their own wire forms."""

    @property
    def is_plain(self) -> bool:
        """Always true: msgspec decodes these values directly."""
        return True

    def pack(self, column: Column, walk: Walk) -> Column:
        """Check the values, and convert those that msgspec cannot write directly.

        Unless ``walk.keeps_more``, an int in a place annotated ``float`` is written as a float, so
        that the bytes are the same before and after a restore.
        """
        as_is = self.as_is
        if as_is.issuperset(map(type, column)):
            return column
        if walk.keeps_more and self.keeps_ints and int in map(type, column):
            self._check_limits(column)
            walk.has_kept_more = True
            as_is |= {int}
            if as_is.issuperset(map(type, column)):
                return column
        return self._packed_one_by_one(column, as_is, walk)

    def _packed_one_by_one(self, column: Column, as_is: frozenset[type], walk: Walk) -> Column:
        """The slow way, for a column with times, byte arrays, ints in floats, or misfits."""
        packed = column.copy()
        zones: dict[int, bytes] = {}  # by their ids, because zones with two names may be equal
        for at, value in enumerate(column):
            cls = type(value)
            if cls in as_is:
                continue
            if cls not in self.classes:
                is_int_in_float = cls is int and float in self.classes and _is_float(value)
                if walk.keeps_more or not is_int_in_float:
                    raise self.misfit(at, value)
                packed[at] = float(value)
            elif cls is bytearray:
                _at(at, walk.note, [value])
            # What is left is a time, or a date and time.
            elif walk.keeps_more and _would_lose_zone(value):
                zone_id = id(value.tzinfo)
                if zone_id not in zones:
                    zones[zone_id] = _zone_at(at, value)
                    walk.has_kept_more = True
                packed[at] = zoned(value, zones[zone_id])
            elif cls is dt.time and not _has_plain_zone(value):
                fault = "has a zone that would be lost. Use an offset of whole minutes, or none"
                raise Unfaithful(at, fault)
            elif value.fold and (cls is dt.time or value.tzinfo is None):
                packed[at] = FoldedTime(value)  # a moment in UTC needs no fold
        return packed

    @cached_property
    def keeps_ints(self) -> bool:
        """True if this kind has floats, and nothing that is written as an integer.

        A stored integer is then an int in a place annotated ``float``.
        """
        sorts = {form.sort for form in self.forms()}
        return float in self.classes and not sorts & {"int", "enum of int"}

    def _check_limits(self, column: Column) -> None:
        """Raise :class:`Unfaithful` if an int in ``column`` breaks the float's limits.

        Decoding checks only floats.
        """
        if self.wire is float:
            return
        ints = [each for each in column if type(each) is int]
        with suppress(msgspec.ValidationError):
            msgspec.convert(ints, GenericAlias(list, self.wire))
            return
        # One of the ints is out of range. Only now is the slow search for that int worthwhile.
        for at, each in enumerate(column):
            try:
                if type(each) is int:
                    msgspec.convert(each, self.wire)
            except msgspec.ValidationError as error:
                raise Unfaithful(at, f"is not of the type {self.name}: {error}") from None

    def unpack(self, column: Column) -> Column:
        """Return ``column`` unchanged."""
        return column

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert ``loose`` with msgspec."""
        if type(loose) in self.classes:
            return loose
        if is_json:
            return msgspec.convert(loose, self.wire)
        return decode_as(self._decoder, encode_unsorted(loose))

    @cached_property
    def _decoder(self) -> msgspec.msgpack.Decoder[Any]:
        return msgspec.msgpack.Decoder(self.wire)

    def forms(self) -> list[StoredForm]:
        """Describe this type for a snapshot: one entry for each class, with an enum's members."""
        return [_form_of(cls) for cls in self.classes]


def _form_of(cls: type) -> StoredForm:
    if not issubclass(cls, enum.Enum):
        return StoredForm(cls.__name__, cls.__name__)
    members = {name: member.value for name, member in cls.__members__.items()}
    is_text = any(isinstance(value, str) for value in members.values())
    sort = "enum of str" if is_text else "enum of int"
    return StoredForm(sort, cls.__name__, members=members)


def _is_float(value: int) -> bool:
    """True if a float can hold this integer exactly."""
    with suppress(OverflowError):
        return float(value) == value
    return False


def _has_plain_zone(time: dt.time) -> bool:
    """True if ``time`` has no zone, or an offset of whole minutes. msgspec keeps no other zone."""
    offset = time.utcoffset()  # None for a zone with summer time, which needs a date
    if offset is None:
        return time.tzinfo is None
    return not offset % dt.timedelta(minutes=1)


def _would_lose_zone(value: AnyTime) -> bool:
    """True if ``value`` would come back changed from the encoding that arguments use."""
    zone: Any = value.tzinfo
    if zone is None:
        return False
    if isinstance(value, dt.datetime):  # msgspec writes a datetime as a moment in UTC
        return zone is not dt.UTC or bool(value.fold)
    # A time keeps the offset, but not the name that timezone(offset, name) gave to the offset.
    is_offset = type(zone) is dt.timezone and len(zone.__getinitargs__()) == 1  # type: ignore[attr-defined]
    return not (is_offset and _has_plain_zone(value))


def _zone_at(at: int, value: AnyTime) -> bytes:
    """The encoded zone of ``value``.

    Raises :class:`Unfaithful`, for the index ``at``, if the zone would not be decoded unchanged.
    """
    if encoded := encode_zone(value.tzinfo):
        return encoded
    raise Unfaithful(
        at,
        f"has a zone that would be lost, {with_article(type(value.tzinfo))}. Use a "
        "datetime.timezone, or ZoneInfo(key)",
    )


def _at(at: int, work: Callable[[Column], object], column: Column) -> None:
    """Do ``work`` for a column of one value, and report a fault at that value's real index."""
    try:
        work(column)
    except Unfaithful as fault:
        fault.move(at, "")
        raise


def _own_classes(path_class: type) -> list[type]:
    return [it for it in path_class.__mro__[:-1] if not it.__module__.startswith("pathlib")]


def _attributes_of(path: PurePath) -> dict[str, object]:
    """The attributes that a subclass of ``PurePath`` has added to ``path``, without caches."""
    cls = type(path)
    members = (each for base in _own_classes(cls) for each in vars(base).items())
    slots = [name for name, member in members if isinstance(member, MemberDescriptorType)]
    return {
        name: getattr(path, name)
        for name in (*slots, *getattr(path, "__dict__", ()))
        if hasattr(path, name) and not isinstance(getattr(cls, name, None), cached_property)
    }


class TextKind(ValueKind):
    """Values that their class makes from a text: paths, URLs and addresses."""

    def __init__(self, cls: type, text_of: Callable[[Any], str] = str) -> None:
        self.name = cls.__name__
        self.classes = (cls,)
        self.wire = str
        self.wire_classes = (str,)
        self._text_of = text_of

    def pack(self, column: Column, walk: Walk) -> Column:
        """Pack each value as a text."""
        self.check(column, walk)
        texts, cls = list(map(self._text_of, column)), self.classes[0]
        if walk.is_state and issubclass(cls, PurePath) and _own_classes(cls):
            for at, (path, text) in enumerate(zip(column, texts, strict=True)):
                if _attributes_of(path) != _attributes_of(cls(text)):
                    raise Unfaithful(at, "has attributes that its text does not give back")
        return texts

    def unpack(self, column: Column) -> Column:
        """Create each value from its text."""
        return list(map(self.classes[0], column))

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401, ARG002
        """Convert a text to a value. Anything else is returned unchanged."""
        return self.unpack([loose])[0] if type(loose) is str else loose

    def forms(self) -> list[StoredForm]:
        """The ways in which a value of this type may be stored: only one, with the type's name."""
        return [StoredForm(self.name, self.name)]
