"""The kinds of objects with fields: dataclasses, attrs classes, msgspec structs and named tuples.

The wire form of an object is a *shadow*: a struct with the same fields, and without hooks. All
fields are always written, so equal objects have equal bytes. An object is built again without
calling ``__init__``. What an object holds besides the fields is written under the key ``HIDDEN``.

That entry has three states. An entry with bytes holds the other attributes. An empty entry means
that there are none. If the entry is missing although the class has a ``__post_init__``, an older
writer has left the other attributes to that hook, which then runs on a copy.
"""

from __future__ import annotations

import copy
from collections import deque, namedtuple
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import cached_property
from itertools import chain, islice, repeat
from operator import attrgetter, contains, is_
from types import MemberDescriptorType
from typing import Any, Final, Literal, NamedTuple

import msgspec
from msgspec import UNSET
from msgspec.structs import astuple

from trex_paxos.service.values.kinds import (
    Column,
    ScalarKind,
    StoredForm,
    Unfaithful,
    ValueKind,
    Walk,
    shown,
)
from trex_paxos.service.values.locks import locks_in
from trex_paxos.service.values.packing import (
    HIDDEN,
    RUNS_SETTERS,
    encode_unsorted,
    field_names,
    field_of,
    is_model_field,
)
from trex_paxos.service.values.steps import made_at
from trex_paxos.service.values.untyped import decode_attributes, encode_attributes

_CACHED_HASH: Final = "_attrs_cached_hash"
_NOT_STATE: Final = frozenset(("__orig_class__", _CACHED_HASH))
"""Attributes that ``typing`` and attrs add for their own use."""
_NOTHING: Final = object()
CHECK_OTHERS: Final[ContextVar[Callable[[type, Collection[str]], None] | None]] = ContextVar(
    "check_others", default=None
)
"""A callback that is set while a state is decoded.

The callback gets each class, with the names of the stored attributes that are not fields.
"""
_others: Final = msgspec.msgpack.Decoder(dict[str, bytes])


class FieldSpec(NamedTuple):
    """A field as the class declares it.

    ``key`` is the field's name on the wire, and ``argument`` is the name of the parameter of
    ``__init__``, if any. ``default`` is called with the object, which has the earlier fields.
    """

    name: str
    annotation: Any
    key: str
    argument: str | None
    default: Callable[[Any], object] | None


class ObjectKind(ValueKind):
    """A dataclass or an attrs class, and the base of the other kinds of objects. Call
    :meth:`complete` before use: a field may hold the class itself."""

    assign: Callable[[Any, str, Any], None] = staticmethod(object.__setattr__)

    def __init__(
        self,
        cls: type,
        fields: Sequence[FieldSpec],
        *,
        is_frozen: bool,
        **options: Any,  # noqa: ANN401
    ) -> None:
        self.cls: Final[type[Any]] = cls
        self.name = cls.__name__
        self.classes = (cls,)
        self.fields = fields
        compares_by_identity = cls.__eq__ is object.__eq__  # type: ignore[comparison-overlap]
        self.is_mutable = not is_frozen or compares_by_identity
        self.is_array: Final[bool] = options.get("array_like", False)
        self.tag = options.get("tag")
        self._order = tuple(field.name for field in fields)
        self._names = frozenset(self._order)

        # How the fields are read and set.
        members = _members_of(cls)
        self._has_setters = any(_has_setter(members.get(name)) for name in self._order)
        self._read: Callable[..., Any] = field_of if self._has_setters else getattr
        self._caches_hash = _caches_hash(cls)

        # What an object may hold besides the fields.
        self._has_dict = bool(cls.__dictoffset__)
        self._caches = _names_of(cached_property, members)
        slots = set(_names_of(MemberDescriptorType, members)) - self._names - _NOT_STATE
        self._slots = {name for name in slots if not name.startswith("__")}
        """The names in ``__slots__`` that are not fields."""
        is_open = (self._has_dict or self._slots) and not options.get("forbid_unknown_fields")
        hook = members.get("__post_init__") or members.get("__attrs_post_init__")
        self._hook = hook if is_open and not self.is_array else None
        """The class's post-init hook, which may set attributes that are not fields."""
        self._no_others = b"" if self._hook else UNSET
        """The value under ``HIDDEN`` for an object that has only fields."""

        # The shadow numbers its fields, because a key need not be an identifier. Their type is
        # a stand-in until complete() is called.
        keys = {f"f{at}": field.key for at, field in enumerate(fields)}
        self._getters = list(map(attrgetter, keys))
        if not self.is_array:
            keys["hidden"] = HIDDEN
        places = [(name, bytes, UNSET) for name in keys]
        self.wire = msgspec.defstruct(self.name, places, rename=keys, eq=False, gc=False, **options)
        self.wire_classes = (self.wire,)

    def complete(self, parts: Sequence[ValueKind]) -> None:
        """Set the types of the fields. msgspec reads them only when the class is first used."""
        self.parts = parts
        for at, part in enumerate(parts):
            self.wire.__annotations__[f"f{at}"] = part.wire

    @cached_property
    def row(self) -> type:
        """A named tuple to decode into, in place of a struct, if the fields are stored by position.

        msgspec refuses a union of structs of which only some are arrays.
        """
        names = list(self.wire.__struct_fields__)
        if self.tag is not None:
            names.insert(0, "tag")
        row: type = namedtuple("Row", names, defaults=[UNSET] * len(self.fields))  # type: ignore[misc]  # noqa: PYI024
        row.__annotations__ = self.wire.__annotations__  # the same dict, which may be incomplete
        row.__annotations__["tag"] = Literal[self.tag]
        self.wire_classes += (row,)
        return row

    def adopt_defaults(self) -> None:
        """Let each dict field learn the real class, such as defaultdict, from the default."""
        for field, part in zip(self.fields, self.parts, strict=True):
            if field.default and any(issubclass(cls, dict) for cls in part.classes):
                with suppress(Exception):  # the default may need the object
                    part.adopt(field.default(None))

    def pack(self, column: Column, walk: Walk) -> Column:
        """Check the objects, and convert each to a msgspec struct with the same fields."""
        is_one_argument = len(column) == 1 and not walk.is_state
        if is_one_argument and (shadow := self._packed_alone(column[0])):
            return [shadow]
        self.check(column, walk)
        if not column:
            return column
        packed = []
        for field, part in zip(self.fields, self.parts, strict=True):
            try:
                values = self._values_of(field.name, column)
                if msgspec.UnsetType in part.classes:
                    _check_unset(field, values)
                packed.append(part.pack(values, walk))
            except Unfaithful as fault:
                fault.move(fault.at, f".{field.name}")
                raise

        if self._have_only_fields(column):
            hidden: Iterable[object] = repeat(self._no_others, len(column))
        else:  # also for arrays, which raise if an object has more than fields
            hidden = [self._hidden_at(at, value, walk) for at, value in enumerate(column)]
        if not self.is_array:
            return list(map(self.wire, *packed, hidden, strict=False))
        if packed:
            return list(map(self.wire, *packed, strict=False))
        return [self.wire() for _ in column]

    def unpack(self, column: Column) -> Column:
        """Build the objects from decoded structs. A field that is missing gets the default.

        Raises ``ValueError`` if such a field has no default. ``deque(calls, 0)`` runs the calls of
        a ``map`` in C, and keeps none of their results.
        """
        if not column:
            return column
        objects = self._blanks(len(column))
        assign = self.assign
        if self._has_setters and not RUNS_SETTERS.get():
            assign = set_stored
            self._add_others_early(objects, column)

        is_alone = len(column) == 1 and self._as_is
        row = astuple(column[0])[: len(self.fields)] if is_alone else None
        if row and not any(map(is_, row, repeat(UNSET))):
            deque(map(assign, repeat(objects[0]), self._order, row), 0)
        else:
            columns = self._unpacked_fields(column, objects)
            for name, values in zip(self._order, columns, strict=True):
                _run_in_pieces(map(assign, objects, repeat(name), values))

        if not self.is_array:
            hidden = list(map(attrgetter("hidden"), column))
            if self._needs_more(hidden):
                deque(map(self._add_hidden, objects, hidden, strict=False), 0)
        return objects

    def made(self, loose: Any, *, is_json: bool) -> object:  # noqa: ANN401
        """Convert a mapping, or an object of another class with the same fields."""
        pairs = zip(self.fields, self.parts, strict=True)
        if type(loose) is self.cls:  # the hooks have run; only fields may need converting
            values = []
            for field, part in pairs:
                value = self._read(loose, field.name)
                values.append(part.made(value, is_json=False))
            return self._copy_with(loose, values)

        given = self._given(loose)
        if unknown := given.keys() - {field.key for field in self.fields}:
            raise ValueError(f"there is no field {shown(min(unknown, key=str))}")
        arguments = {}
        set_afterwards = {}  # the fields that __init__ does not take
        for field, part in pairs:
            if field.key not in given:
                continue
            value = made_at(field.key, part, given[field.key], is_json=is_json)
            if field.argument:
                arguments[field.argument] = value
            else:
                set_afterwards[field.name] = value
        new = self.cls(**arguments)
        for name, value in set_afterwards.items():
            self.assign(new, name, value)
        return new

    def forms(self) -> list[StoredForm]:
        """Describe this class for a snapshot: one entry, with the type of each field.

        The entry has the class's tag, and says whether the fields are stored by name or by
        position.
        """
        sort = "array" if self.is_array else "object"
        if self.tag is not None:
            sort = f"{sort} {self.tag}"
        pairs = zip(self.fields, self.parts, strict=True)
        parts = {f".{field.key}": part for field, part in pairs}
        return [StoredForm(sort, self.name, parts)]

    def inner(self, column: Column) -> Iterable[tuple[ValueKind, Iterable[Any]]]:
        """The kind of each field, with that field's values in ``column``."""
        return [
            (part, map(self._read, column, repeat(field.name), repeat(None)))
            for field, part in zip(self.fields, self.parts, strict=True)
        ]

    def has_varying_default(self, key: str) -> bool:
        """True if the default of a field differs from one use to the next, as a new UUID does."""
        for field, part in zip(self.fields, self.parts, strict=True):
            if field.key == key and field.default:
                with suppress(Exception):  # the default needs the object, or does not fit
                    first = _encoded_alone(part, field.default(None))
                    second = _encoded_alone(part, field.default(None))
                    return first != second
        return False

    def takes_others(self, names: Iterable[str]) -> bool:
        """True if an object can have these attributes besides the fields."""
        without_slot = set(names) - self._slots
        if not self._has_dict:
            return not without_slot
        return without_slot.isdisjoint(self._names)

    # --- what other kinds of objects do otherwise -------------------------------------------

    def _blanks(self, count: int) -> Column:
        """Objects whose fields are yet to be set. No code of the user's has run for them."""
        blanks = list(map(object.__new__, repeat(self.cls, count)))
        if self._caches_hash:  # attrs expects what its __init__ would have set
            deque(map(self.assign, blanks, repeat(_CACHED_HASH), repeat(None)), 0)
        return blanks

    def _copy_with(self, original: object, values: Sequence[object]) -> object:
        """A copy of ``original`` with ``values`` in the fields.

        The caller's object must not change.
        """
        new = copy.copy(original)
        for field, value in zip(self.fields, values, strict=True):
            self.assign(new, field.name, value)
        return new

    def _have_only_fields(self, column: Column) -> bool:
        """True if it is certain that the objects have only fields, so none needs a check."""
        if self._slots:
            return False
        if not self._has_dict:
            return True
        attributes = set().union(*map(vars, column))
        return self._names.issuperset(attributes)

    def _hidden_of(self, value: object, walk: Walk) -> object:
        """Encode the attributes of ``value`` that are not fields, for the key ``HIDDEN``.

        Raises :class:`Unfaithful` if there are such attributes and the class is stored by position,
        which leaves no room for them.
        """
        others = self._encoded_others(value, walk)
        if not others:
            return self._no_others
        if self.is_array:
            fault = "is no field, so it would be lost. Make it one"
            raise Unfaithful(0, fault, f".{min(others)}")
        return encode_unsorted(others)

    def _needs_more(self, hidden: Column) -> bool:
        """True if :meth:`_add_hidden` has anything to do for any of these entries."""
        nothing_to_add = {b"", self._no_others}
        return not nothing_to_add.issuperset(hidden)

    def _add_hidden(self, new: object, hidden: Any) -> None:  # noqa: ANN401
        """Set on ``new`` the attributes that :meth:`_hidden_of` has encoded as ``hidden``.

        If ``hidden`` is UNSET, the writer stored only fields, and the class's post-init hook, if
        any, computes the other attributes from them.
        """
        if hidden:
            encoded = _others.decode(hidden)
            if check := CHECK_OTHERS.get():
                check(self.cls, encoded)
            self._add_others(new, decode_attributes(encoded))
        elif hidden is UNSET and self._hook:
            self._add_others(new, self._others_by_hook(new, self._hook))

    # --- helpers ----------------------------------------------------------------------------

    @cached_property
    def _as_is(self) -> list[frozenset[type]]:
        """For each field, the classes that need no packing.

        Empty unless all fields hold single values. Most arguments are one such object, which is
        quicker to handle as a row than as columns.
        """
        scalars = [part for part in self.parts if isinstance(part, ScalarKind)]
        if self.is_array or len(scalars) < len(self.parts):
            return []
        return [scalar.as_is - {type(UNSET)} for scalar in scalars]

    def _values_of(self, name: str, column: Column) -> Column:
        """The column of one field.

        Raises :class:`Unfaithful` for an object that lacks the field.
        """
        if not self._has_setters:
            with suppress(AttributeError):  # then the slow way finds the faulty object
                return list(map(attrgetter(name), column))
        values = list(map(self._read, column, repeat(name), repeat(_NOTHING)))
        for at, value in enumerate(values):
            if value is _NOTHING:
                raise Unfaithful(at, "has no value. Give the field a default")
        return values

    def _packed_alone(self, value: object) -> object:
        """The struct to encode for ``value`` if no field needs a conversion, else None."""
        if type(value) is not self.cls or not self._as_is:
            return None
        # A missing field reads as this kind itself, whose class no field takes.
        row = list(map(self._read, repeat(value), self._order, repeat(self)))
        is_as_is = all(map(contains, self._as_is, map(type, row), strict=False))
        if is_as_is and self._have_only_fields([value]):
            return self.wire(*row, self._no_others)
        return None

    def _add_others_early(self, objects: Column, column: Column) -> None:
        """Restore the attributes that are not fields before the fields.

        A descriptor may keep a field in another attribute, and need not run once that attribute is
        restored.
        """
        for new, shadow in zip(objects, column, strict=True):
            if hidden := getattr(shadow, "hidden", None):
                self._add_hidden(new, hidden)

    def _unpacked_fields(self, column: Column, objects: Column) -> Iterable[Column]:
        """Yield a column of values for each field, from the decoded structs in ``column``.

        A missing value gets the field's default, or raises ``ValueError`` if there is none. A
        default is created for its object in ``objects``, and only after the earlier fields are set.
        """
        for field, part, getter in zip(self.fields, self.parts, self._getters, strict=True):
            values = list(map(getter, column))
            if not any(map(is_, values, repeat(UNSET))):
                yield part.unpack(values)
                continue
            if field.default is None:
                raise ValueError(f"{self.name} lacks its field {field.key!r}, which has no default")
            written = [value for value in values if value is not UNSET]
            given = iter(part.unpack(written))
            pairs = zip(objects, values, strict=True)
            yield [field.default(new) if each is UNSET else next(given) for new, each in pairs]

    def _given(self, loose: Any) -> Mapping[Any, Any]:  # noqa: ANN401
        """The field values that ``loose``, an object of another class, provides, by key.

        Raises if ``loose`` has no fields, is of a subclass, or has another tag.
        """
        is_row = self.is_array and self.tag is None and type(loose) in (list, tuple)
        if is_row and len(loose) <= len(self.fields):
            keys = [field.key for field in self.fields]
            return dict(zip(keys, loose, strict=False))
        if isinstance(loose, self.cls):  # an object of a subclass would come back as the base class
            raise self.misfit(0, loose)
        if not isinstance(loose, Mapping):
            names = field_names(loose)
            if not names:
                raise self.misfit(0, loose)
            return {name: getattr(loose, name) for name in names}

        if self.tag is None:
            return loose
        tag_field = self.wire.__struct_config__.tag_field
        if loose.get(tag_field, self.tag) != self.tag:
            raise ValueError(f"the tag {shown(loose[tag_field])} is unknown")
        return {key: value for key, value in loose.items() if key != tag_field}

    def _hidden_at(self, at: int, value: object, walk: Walk) -> object:
        try:
            return self._hidden_of(value, walk)
        except Unfaithful as fault:
            fault.move(at, "")
            raise

    def _others_of(self, value: object) -> dict[str, object]:
        """The attributes of ``value`` that are not fields."""
        found = dict(getattr(value, "__dict__", ()))
        for name in self._slots:
            with suppress(AttributeError):  # not by getattr, which may fill a cache of attrs
                found[name] = object.__getattribute__(value, name)
        names = found.keys() - self._names - _NOT_STATE
        return {name: found[name] for name in sorted(names)}

    def _encoded_others(self, value: object, walk: Walk) -> dict[str, bytes]:
        others = self._others_of(value)
        for name in self._caches:  # a query may have filled the cache at only one replica
            others.pop(name, None)
        return encode_attributes(others, walk)

    def _add_others(self, new: object, others: Mapping[str, object]) -> None:
        """Set the attributes that are not fields.

        An attribute for which the class has no place is left out.
        """
        for name, value in others.items():
            if name in self._slots:
                self.assign(new, name, value)
            elif self._has_dict and name not in self._names:
                vars(new)[name] = value

    def _others_by_hook(self, new: object, hook: Callable[[object], object]) -> dict[str, object]:
        """The attributes besides the fields, as the post-init ``hook`` sets them.

        An older program or class wrote only the fields, and left the other attributes to the hook.
        The hook runs on a copy, so that no field can change.
        """
        twin = copy.copy(new) if self._has_flat_fields else _deep_copy(new)
        try:
            hook(twin)
        except MemoryError:
            raise
        except Exception:  # noqa: BLE001, S110 - the hook may refuse a field's later value
            pass
        return self._others_of(twin)

    @cached_property
    def _has_flat_fields(self) -> bool:
        """True if nothing within the fields can change, so that a shallow copy protects them."""
        kinds = chain.from_iterable(part.within() for part in self.parts)
        return not any(kind.is_mutable for kind in kinds)


def set_stored(instance: object, name: str, value: object) -> None:
    """Restore an attribute to ``value``, which a snapshot has read from that attribute.

    A descriptor or ``__setattr__`` would convert the value a second time, so these run only as a
    last resort.
    """
    member = _member_of(type(instance), name)
    entries = getattr(instance, "__dict__", {})  # without a __dict__, writes have no effect
    if isinstance(instance, msgspec.Struct) and name in instance.__struct_fields__:
        msgspec.structs.force_setattr(instance, name, value)
        return
    if is_model_field(instance, name):
        entries[name] = value
        return
    if isinstance(member, MemberDescriptorType):
        member.__set__(instance, value)
        return
    if member is _NOTHING and name not in entries and hasattr(instance, name):
        setattr(instance, name, value)  # an entry would hide the value that __getattr__ finds
        return
    if _set_without_setter(instance, entries, name, value):
        return
    if _has_setter(member):
        member.__set__(instance, value)
    else:
        setattr(instance, name, value)


def _set_without_setter(
    instance: object, entries: dict[str, object], name: str, value: object
) -> bool:
    """Try to make an attribute read as ``value`` through ``entries``, the instance's dict.

    Returns True if the attribute now reads as ``value``, and else leaves ``entries`` as they were.
    A getter cannot be inspected, so the getter is called twice: first with a useless entry, then
    with the right entry. The entry stays only if the getter's result depends on the entry.
    """
    before = entries.get(name, _NOTHING)
    entries[name] = _NOTHING
    is_kept_elsewhere = _reads_as(instance, name, value)  # as in self._price
    entries[name] = value
    if not is_kept_elsewhere and _reads_as(instance, name, value):
        return True
    if before is _NOTHING:
        del entries[name]
    else:
        entries[name] = before
    return is_kept_elsewhere


def _members_of(cls: type) -> dict[str, Any]:
    """All that a class and its bases define. Unlike ``getattr``, this runs no descriptor."""
    members: dict[str, Any] = {}
    for base in reversed(cls.__mro__):
        members.update(vars(base))
    return members


def _names_of(sort: type, members: Mapping[str, object]) -> list[str]:
    return [name for name, member in members.items() if isinstance(member, sort)]


def _caches_hash(cls: type) -> bool:
    """True if attrs has made the class with ``cache_hash=True``, as ``__hash__`` shows."""
    code = getattr(cls.__hash__, "__code__", None)
    return code is not None and _CACHED_HASH in code.co_names


def _member_of(cls: type, name: str) -> Any:  # noqa: ANN401
    """What ``cls`` or a base defines as ``name``, or ``_NOTHING``. No descriptor runs."""
    for base in cls.__mro__:
        if name in vars(base):
            return vars(base)[name]
    return _NOTHING


def _has_setter(member: object) -> bool:
    """True if setting this attribute runs code. An entry of ``__slots__`` only stores."""
    return hasattr(type(member), "__set__") and not isinstance(member, MemberDescriptorType)


def _reads_as(instance: object, name: str, value: object) -> bool:
    """True if the attribute reads as ``value``.

    An equal value is enough only if that value is immutable: an empty list may be a getter's
    default.
    """
    try:
        found = getattr(instance, name)
        if found is value:
            return True
        return hash(found) == hash(value) and found == value and repr(found) == repr(value)
    except MemoryError:
        raise
    except Exception:  # noqa: BLE001 - whatever a getter raises, or a value that has no hash
        return False


def _deep_copy(value: object) -> object:
    try:
        return copy.deepcopy(value)
    except TypeError:  # a lock cannot be copied, so the copy shares the lock
        return copy.deepcopy(value, locks_in(value))


def _encoded_alone(kind: ValueKind, value: object) -> bytes:
    return encode_unsorted(kind.pack([value], Walk(is_state=False)))


def _run_in_pieces(calls: Iterator[None]) -> None:
    """Run ``calls``, and pause every few milliseconds: a loop in C holds up all other threads."""
    while deque(islice(calls, 10_000), 1):
        pass


def _check_unset(field: FieldSpec, values: Column) -> None:
    """Raise :class:`Unfaithful` if a value is UNSET and the field's default is not.

    An UNSET field is not written, and so comes back as the default.
    """
    if UNSET not in values:
        return
    comes_back = field.default and field.default(None) is UNSET
    if not comes_back:
        raise Unfaithful(
            values.index(UNSET), "is UNSET, and would not come back so. Make that its default"
        )


def blank_struct(cls: type[Any]) -> Any:  # noqa: ANN401 - of the user's class
    """A msgspec struct whose fields are yet to be set.

    Creating a struct runs ``__post_init__``, so a subclass without that hook creates the struct.
    That is slow: create one blank, and copy the blank with ``cls.__copy__``.
    """
    maker = cls
    if hasattr(cls, "__post_init__"):
        metaclass: Any = type(cls)
        maker = metaclass(cls.__name__, (cls,), {"__post_init__": lambda _: None})
    blank = maker(**{name: [] for name in cls.__struct_fields__})  # lists, for the GC
    msgspec.structs.force_setattr(blank, "__class__", cls)
    return blank


class StructKind(ObjectKind):
    """A msgspec struct."""

    assign = staticmethod(msgspec.structs.force_setattr)

    def _blanks(self, count: int) -> Column:
        return list(map(self.cls.__copy__, repeat(self._blank, count)))

    @cached_property
    def _blank(self) -> Any:  # noqa: ANN401 - of the user's class
        return blank_struct(self.cls)


class NamedTupleKind(ObjectKind):
    """A named tuple."""

    def unpack(self, column: Column) -> Column:
        """Build the tuples from decoded structs.

        A tuple is immutable, so all values are unpacked first.
        """
        if not column or not self.fields:
            return [tuple.__new__(self.cls) for _ in column]
        rows = zip(*self._unpacked_fields(column, column), strict=True)
        return list(map(tuple.__new__, repeat(self.cls), rows))

    def _copy_with(self, original: object, values: Sequence[object]) -> object:
        new = tuple.__new__(self.cls, values)
        self._add_others(new, self._others_of(original))
        return new
