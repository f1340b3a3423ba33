"""Migrating a state that is encoded by its annotations (the typed form).

The stored bytes are read by their own layout, as plain data with a :class:`StoredObject` for each
object and member. That data is encoded again by the current annotations, and the hook is called for
whatever does not fit them. The result is decoded like any state.
"""

from __future__ import annotations

import datetime as dt
import enum
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from decimal import Decimal
from itertools import chain
from typing import Any, Final
from uuid import UUID

import msgspec

from trex_paxos.service.definition.class_info import class_info_of
from trex_paxos.service.definition.migration import StoredObject, renamed_in
from trex_paxos.service.snapshots.changes.hook import Migrator
from trex_paxos.service.snapshots.changes.record import (
    Change,
    DeclinedError,
    MisreadError,
    example_for,
)
from trex_paxos.service.snapshots.objects.class_changes import ClassChange, StoredNames
from trex_paxos.service.values.containers import (
    DequeKind,
    DictKind,
    ItemsKind,
    TupleKind,
    TypedDictKind,
)
from trex_paxos.service.values.kinds import StoredForm, TextKind, Unfaithful, ValueKind, Walk
from trex_paxos.service.values.layout import StoredLayout, is_read_alike
from trex_paxos.service.values.objects import ObjectKind
from trex_paxos.service.values.packing import (
    CONTENT,
    HIDDEN,
    decode_state_as,
    decode_untyped,
    encode_unsorted,
    extension_value,
    split,
    unpacking_state,
)
from trex_paxos.service.values.unions import ClassUnionKind, UnionKind
from trex_paxos.service.values.untyped import decode_attributes, encode_attributes
from trex_paxos.service.values.widening import state_wire
from trex_paxos.service.values.zones import ZONED_CODE, decode_zoned

_SEQUENCES: Final = {cls.__name__: cls for cls in (list, tuple, set, frozenset)}
_TEXTS: Final = {
    cls.__name__: cls for cls in (Decimal, UUID, dt.datetime, dt.date, dt.time, dt.timedelta)
}
_ARRAY, _MAP = b"\xdd", b"\xdf"
"""MessagePack's first bytes, before a length of four bytes."""


def _extension(code: int, data: memoryview) -> object:
    return decode_zoned(bytes(data)) if code == ZONED_CODE else extension_value(code, data)


_single: Final = msgspec.msgpack.Decoder(ext_hook=_extension)


class _Stored(StoredObject):
    """A stored object, with what the bytes say besides the fields."""

    form: StoredForm
    hidden: bytes | None = None
    """The encoded data that the object holds besides its fields, unless moved to ``attributes``."""
    value: object = None
    """The stored value, if this is an enum's member."""


class _Misfit(MisreadError):  # noqa: N818
    """A value is not of the current type. The object that holds the value may still be migrated."""


class TypedMigration:
    """One migration of a state to the current annotations. Raises :class:`MisreadError`.

    ``layout`` describes the types with which the state was written.
    """

    def __init__(self, migrator: Migrator, layout: StoredLayout) -> None:
        self._migrator, self._service, self._layout = migrator, migrator.service, layout
        self._decoders: dict[ValueKind, msgspec.msgpack.Decoder[Any]] = {}
        self._checked: set[tuple[type, tuple[str, ...]]] = set()

    # --- reading by the stored layout -------------------------------------------------------

    def attribute(self, name: str, data: bytes) -> object:
        """A piece of the service's attribute ``name``, as plain data. A database stays as bytes."""
        number = self._layout.classes[""][name]
        return data if self._layout.table[number][0].sort == "sqlite" else self.plain(number, data)

    def plain(self, number: int, data: bytes) -> Any:  # noqa: ANN401
        """Decode ``data`` without the user's classes. ``number`` is its stored type's index."""
        forms = {form.sort: form for form in self._layout.table[number]}
        if (found := split(data)) is None:
            return _plain_single(forms, _single.decode(data))
        if found.is_map:
            pairs = list(zip(found.items[::2], found.items[1::2], strict=True))
            return self._plain_map(forms, pairs)
        items = found.items
        form = _first(forms, (*_SEQUENCES, "array"))
        if "[]" in form.parts:
            return _SEQUENCES[form.sort](self.plain(form.parts["[]"], each) for each in items)
        if form.sort.startswith("tuple"):
            return tuple(map(self.plain, form.parts.values(), items, strict=False))
        if form.sort != "array":  # the first item is a tag, which selects the class
            form = forms[f"array {decode_untyped(items.pop(0))}"]
        return self._plain_object(form, zip((step[1:] for step in form.parts), items, strict=False))

    def _plain_map(self, forms: dict[str, StoredForm], pairs: list[tuple[bytes, bytes]]) -> object:
        form = _first(forms, ("dict", "typed dict", "deque", "object"))
        if form.sort == "dict":
            key, item = form.parts["{key}"], form.parts["[]"]
            return {self.plain(key, one): self.plain(item, other) for one, other in pairs}
        entries: dict[Any, bytes] = {decode_untyped(key): data for key, data in pairs}
        if form.sort == "deque":
            items = (self.plain(form.parts["[]"], each) for each in _items_in(entries[CONTENT]))
            return deque(items, _single.decode(entries[HIDDEN]))
        first = next(iter(entries), "")
        if form.sort.startswith("object "):  # the first entry is a tag, which selects the class
            form = forms[f"object {decode_untyped(entries.pop(first))}"]
        elif first.startswith("as_") and first in forms:  # a later class of a union is wrapped
            form, inner = forms[first], iter(_items_in(entries[first]))
            entries = {decode_untyped(key): data for key, data in zip(inner, inner, strict=True)}
        return self._plain_object(form, entries.items())

    def _plain_object(self, form: StoredForm, entries: Iterable[tuple[str, bytes]]) -> _Stored:
        old = _Stored(form.name)
        old.form = form
        for key, data in entries:
            if key != HIDDEN:
                old.attributes[_name_of(key)] = self.plain(form.parts[f".{key}"], data)
                continue
            hidden = _single.decode(data)
            others: Any = decode_untyped(hidden) if hidden else None
            if isinstance(others, dict):  # a model of pydantic has an array
                with unpacking_state():
                    old.attributes |= decode_attributes(others)
                hidden = b""
            old.hidden = hidden
        return old

    # --- writing by today's annotations -----------------------------------------------------

    def of_service(self, ready: dict[str, Any], plain: dict[str, Any]) -> dict[str, Any]:
        """The migrated values of all the service's attributes.

        The ``ready`` attributes fit the current class already. The ``plain`` ones were decoded
        without the user's classes, and are yet to be converted. Raises :class:`MisreadError` if the
        attributes do not fit the class even after the ``@migration`` function.
        """
        service = self._service
        old = _Stored(service.cls.__qualname__, attributes=ready | plain, cls=service.cls)
        old.form = self._layout.table[0][0]
        kinds = {name: codec.kind for name, codec in service.attributes.items() if codec}
        done, fault = self._fields(old, kinds, plain)
        self._make_new(old, kinds, done)
        known = {*service.attributes, *service.initial.databases}
        new = [name for name in service.attributes if name not in old.attributes]
        fault = _lost(old, known, new) or fault
        if fault or self._migrator.is_always_asked:
            self._migrator.ask_for_service(old, fault)
        if not self._migrator.calls[old.name]:  # the hook was not asked, or has declined
            return dict(old.attributes)
        if left := _lost(old, known, new):
            raise left.but("leaves it so")
        changed = [name for name in kinds if name in old.attributes]
        self._make_new(old, kinds, self._fields_after_hook(old, kinds, changed))
        return dict(old.attributes)

    def _fields(
        self, old: _Stored, kinds: Mapping[str, ValueKind], names: Iterable[str]
    ) -> tuple[dict[str, bytes], MisreadError | None]:
        """Encode the attributes ``names`` of ``old`` by their current types, ``kinds``.

        Returns the bytes of those that fit, and the error for the first that does not, if any.
        """
        done, fault = {}, None
        numbers = {_name_of(step[1:]): number for step, number in old.form.parts.items()}
        for name in (name for name in names if name in kinds):
            try:
                if name in numbers and self._layout.is_retyped(numbers[name], kinds[name]):
                    was = self._layout.name_of(numbers[name])
                    raise _Misfit(f"was {was}, and would be read as {kinds[name].name}")
                done[name] = self._encoded(kinds[name], old.attributes[name])
            except _Misfit as misfit:
                fault = fault or _retyped(old, name, misfit)
        return done, fault

    def _fields_after_hook(
        self, old: StoredObject, kinds: Mapping[str, ValueKind], names: Iterable[str]
    ) -> dict[str, bytes]:
        done = {}
        for name in names:
            try:
                done[name] = self._encoded(kinds[name], old.attributes[name])
            except _Misfit as misfit:
                raise _retyped(old, name, misfit).but("leaves it so") from None
        return done

    def _make_new(
        self, old: StoredObject, kinds: Mapping[str, ValueKind], done: Mapping[str, bytes]
    ) -> None:
        """Replace the plain data of the attributes in ``done`` by objects of current classes.

        ``done`` has the bytes of attributes of ``old``, encoded by their types in ``kinds``. Raises
        :class:`MisreadError` if such bytes cannot be decoded.
        """
        for name, data in done.items():
            kind = kinds[name]
            if kind not in self._decoders:
                self._decoders[kind] = msgspec.msgpack.Decoder(state_wire(kind))
            try:
                with unpacking_state():
                    (value,) = kind.unpack([decode_state_as(self._decoders[kind], data)])
            except ValueError as error:  # such as a limit, which only decoding checks
                raise MisreadError(f"{old.name}.{name} does not fit its type: {error}") from error
            old.attributes[name] = value

    def _encoded(self, kind: ValueKind, value: Any) -> bytes:  # noqa: ANN401
        """Encode ``value``, which may hold stored objects, as the type ``kind``.

        Raises :class:`_Misfit` if the value does not fit that type.
        """
        if isinstance(value, _Stored):
            return self._member(kind, value) if value.member else self._object(kind, value)
        try:
            return encode_unsorted(*kind.pack([value], _walk()))
        except Unfaithful as fault:
            misfit = _Misfit(f"{fault.path} {fault.fault}".strip().partition(". ")[0])
        for member, wrapper in _members_of(kind):
            if (data := self._by_parts(member, wrapper, value)) is not None:
                return data
        raise misfit

    def _by_parts(self, kind: ValueKind, wrapper: str, value: Any) -> bytes | None:  # noqa: ANN401
        """As :meth:`_encoded`, for a kind that is not a union.

        None if ``value`` is of another kind. ``wrapper`` is the key under which a union stores
        objects of ``kind``, or "".
        """
        if isinstance(kind, TextKind) and type(value) is str:
            return encode_unsorted(value)
        if isinstance(kind, DictKind) and isinstance(value, dict):
            entries = {self._encoded(kind.key, key): each for key, each in value.items()}
            if len(entries) < len(value):
                raise _Misfit("has two keys that are equal now, so an entry would be lost")
            return _map({key: self._encoded(kind.value, each) for key, each in entries.items()})
        if type(value) not in kind.classes:
            return None
        if isinstance(kind, TupleKind) and len(value) == len(kind.parts):
            return _array(list(map(self._encoded, kind.parts, value, strict=False)))
        if isinstance(kind, ItemsKind):
            items = _array([self._encoded(kind.item, each) for each in value])
            if isinstance(kind, DequeKind):
                return _named({CONTENT: items, HIDDEN: encode_unsorted(value.maxlen)})
            return items
        if isinstance(kind, ObjectKind | TypedDictKind):  # the hook has put stored objects inside
            own = value if type(value) is dict else class_info_of(type(value)).attributes(value)
            found = {name: it for name, it in own.items() if not name.startswith("__")}
            for field in kind.fields if isinstance(kind, ObjectKind) else ():
                found.pop(field.name, None)
                found[_name_of(field.key)] = getattr(value, field.name)
            new = _Stored(kind.name, attributes=found)
            return self._migrated(kind, wrapper, new)
        return None

    def _member(self, kind: ValueKind, old: _Stored) -> bytes:
        forms = {form.sort: form for form in kind.forms()}
        new = forms.get(old.form.sort)
        if new is not None and is_read_alike(old.form, new, old.value):
            return encode_unsorted(old.value)
        enums = [cls for cls in kind.classes if issubclass(cls, enum.Enum)]
        old.cls = next(iter(enums), None)
        example = f'return {{"{old.member}": {old.name}.OTHER}}[old.member]'
        text = f"{old.name}.{old.member} is stored as {old.value!r}, which is not that member now"
        return self._replaced(kind, old, MisreadError(text, old.name, example), is_alone=not enums)

    def _object(self, kind: ValueKind, old: _Stored) -> bytes:
        members = [it for it in _members_of(kind) if isinstance(it[0], ObjectKind | TypedDictKind)]
        found = _successor(old, members)
        if found is None:
            example = "old.cls = NewClass; return old"
            fault = MisreadError(f"{old.name} is not of the type {kind.name}", old.name, example)
            return self._replaced(kind, old, fault, is_alone=not members)
        member, wrapper = found
        old.cls, kinds = member.classes[0], _kinds_of(member)
        done, misfit = self._fields(old, kinds, old.attributes)
        if (change := self._fault_of(member, old) or misfit) is None:
            return self._written(member, wrapper, old, done)
        self._make_new(old, kinds, done)
        return self._replaced(kind, old, change, is_alone=False)

    def _replaced(
        self, kind: ValueKind, stored: _Stored, fault: MisreadError, *, is_alone: bool
    ) -> bytes:
        """Let the ``@migration`` function convert ``stored``, and encode the result as ``kind``.

        ``fault`` says why ``stored`` cannot be loaded as it is. Raises :class:`MisreadError` if the
        result does not fit. ``is_alone`` means that the type ``kind`` has nothing like the stored
        object any more. The function may then return None, which raises :class:`_Misfit`, and
        convert the enclosing object instead.
        """
        old = _Stored(stored.name)
        vars(old).update(vars(stored), attributes=dict(stored.attributes), _renamed={})
        try:
            new = self._migrator.asked(old, fault)
        except DeclinedError:
            if is_alone:
                raise _Misfit(f"holds a {old.name}, which is not of the type {kind.name}") from None
            raise
        if new is old and old.member:
            new = getattr(old.cls, old.member, old)
        if new is not old:
            try:
                return self._encoded(kind, new)
            except _Misfit as misfit:
                raise fault.but(f"returns something that {misfit.fault}") from None
        for member, wrapper in _members_of(kind):
            if isinstance(member, ObjectKind | TypedDictKind) and member.classes == (old.cls,):
                return self._migrated(member, wrapper, old)
        raise fault.but(f"returns nothing of the type {kind.name}")

    def _migrated(self, kind: ObjectKind | TypedDictKind, wrapper: str, old: _Stored) -> bytes:
        """Encode ``old``, which the ``@migration`` function has edited, as the class ``kind``.

        ``wrapper`` is the key under which a union stores that class, or "". Raises
        :class:`MisreadError` if ``old`` still does not fit.
        """
        if fault := self._fault_of(kind, old):
            raise fault.but("leaves it so")
        kinds = _kinds_of(kind)
        done = self._fields_after_hook(old, kinds, [it for it in old.attributes if it in kinds])
        return self._written(kind, wrapper, old, done)

    def _fault_of(self, kind: ValueKind, old: _Stored) -> MisreadError | None:
        """Why the class ``kind`` cannot take the attribute names of ``old``, or None if it can."""
        kinds = _kinds_of(kind)
        new = [name for name in kinds if name not in old.attributes]
        others = [name for name in old.attributes if name not in kinds]
        fields = {_name_of(step[1:]) for step in old.form.parts} if hasattr(old, "form") else ()
        if not isinstance(kind, ObjectKind):
            needed = [name for name in new if name in getattr(kind, "required", ())]
            return _lost(old, kinds, new) or _lacking(old, needed)
        may_stay = [name for name in others if name not in fields and not old.hidden]
        if fault := _lost(old, [*kinds, *(() if kind.is_array else may_stay)], new):
            return fault
        try:
            if others and (kind.cls, tuple(others)) not in self._checked:
                check_others(self._migrator, kind.cls, others)
                self._checked.add((kind.cls, tuple(others)))
        except MisreadError as error:
            return MisreadError(error.fault, old.name, error.example)
        lacking = [field for field in kind.fields if _name_of(field.key) in new]
        needed = [it.key for it in lacking if not it.default or kind.has_varying_default(it.key)]
        return _lacking(old, needed)

    def _written(
        self, kind: ValueKind, wrapper: str, old: _Stored, done: dict[str, bytes]
    ) -> bytes:
        if not isinstance(kind, ObjectKind):
            return _named(done)
        entries = {}
        if kind.tag is not None:
            entries[kind.wire.__struct_config__.tag_field] = encode_unsorted(kind.tag)
        for field, part in zip(kind.fields, kind.parts, strict=True):
            if (name := _name_of(field.key)) in done:
                entries[field.key] = done[name]
                continue
            self._migrator.changes[Change("added", kind.name, name)] += 1
            if kind.is_array and field.default:  # else the decoder supplies the default
                entries[field.key] = self._encoded(part, field.default(None))
        if others := {name: it for name, it in sorted(old.attributes.items()) if name not in done}:
            entries[HIDDEN] = encode_unsorted(encode_unsorted(encode_attributes(others, _walk())))
        elif old.hidden is not None and not kind.is_array:
            entries[HIDDEN] = encode_unsorted(_with_new_names(old, done))
        data = _array(list(entries.values())) if kind.is_array else _named(entries)
        return _named({wrapper: data}) if wrapper else data


def check_others(migrator: Migrator, cls: type, names: Iterable[str]) -> None:
    """Raise :class:`MisreadError` unless ``cls`` would see these attributes besides the fields."""
    info = class_info_of(cls)
    stored = StoredNames((*info.fields, *names), tuple(info.fields))
    ClassChange(migrator.service, info, stored, is_newer=False)


def _with_new_names(old: _Stored, fields: Collection[str]) -> bytes:
    """Encode what a pydantic model holds besides its fields, after a migration renamed fields.

    That data begins with the list of unset fields, which get their new names. Only names among
    ``fields`` are kept.
    """
    if not old.hidden:
        return b""
    stored, *rest = _items_in(old.hidden)
    names: Any = decode_untyped(stored)
    unset = {renamed_in(old).get(name, name) for name in names}.intersection(fields)
    return _array([encode_unsorted(sorted(unset)), *rest])


def _walk() -> Walk:
    return Walk(is_state=False, keeps_more=True)


def _plain_single(forms: dict[str, StoredForm], value: Any) -> object:  # noqa: ANN401
    sort = type(value).__name__
    if sort in forms:
        return value
    if form := forms.get(f"enum of {sort}"):
        names = (name for name, each in form.members.items() if each == value)
        old = _Stored(form.name, member=next(names, str(value)), kind="member")
        old.form, old.value = form, value
        return old
    if sort == "bytes" and "bytearray" in forms:
        return bytearray(value)
    texts = [_TEXTS[each] for each in forms if each in _TEXTS]
    return msgspec.convert(value, texts[0]) if texts and sort == "str" else value


def _first(forms: dict[str, StoredForm], sorts: tuple[str, ...]) -> StoredForm:
    return [form for sort, form in forms.items() if sort.startswith(sorts)][0]  # noqa: RUF015


def _items_in(data: bytes) -> list[bytes]:
    if (found := split(data)) is None:
        raise ValueError("a container is stored as a single value")
    return found.items


def _name_of(key: str) -> str:
    return "root" if key == CONTENT else key  # the only field of a RootModel


def _members_of(kind: ValueKind) -> Iterator[tuple[ValueKind, str]]:
    """Each member of the union ``kind``, or ``kind`` itself if it is no union.

    Each comes with the key under which its values are wrapped when stored, or with "".
    """
    if isinstance(kind, ClassUnionKind):
        keys: dict[Any, str] = kind.keys
        yield from ((member, keys.get(member, "")) for member in kind.parts)
    elif isinstance(kind, UnionKind):
        yield from chain.from_iterable(map(_members_of, kind.parts))
    else:
        yield kind, ""


def _successor(old: _Stored, members: list[tuple[ValueKind, str]]) -> tuple[ValueKind, str] | None:
    """The one of the current types ``members`` that takes the place of the class of ``old``.

    None if there is none. Class names matter only in a union. Each member is paired with the key
    under which its values are wrapped, or with "".
    """
    for member, wrapper in members:
        is_tagged = getattr(member, "tag", None) is not None
        if member.name == old.name or (is_tagged and member.forms()[0].sort == old.form.sort):
            return member, wrapper
    was_alone = old.form.sort in ("object", "array", "typed dict") and not old.form.members
    return members[0] if was_alone and len(members) == 1 else None


def _kinds_of(kind: ValueKind) -> dict[str, ValueKind]:
    return {_name_of(step[1:]): part for step, part in kind.forms()[0].parts.items()}


def _lost(old: StoredObject, known: Iterable[str], new: list[str]) -> MisreadError | None:
    if not (lost := sorted(old.attributes.keys() - known)):
        return None
    fault = f"{old.name} has no field {lost[0]!r} any more"
    return MisreadError(fault, old.name, example_for(lost, new))


def _lacking(old: StoredObject, needed: list[str]) -> MisreadError | None:
    if not needed:
        return None
    fault = f"stored objects lack the new field {old.name}.{needed[0]}, which has no fixed default"
    return MisreadError(fault, old.name, example_for([], needed))


def _retyped(old: StoredObject, name: str, misfit: _Misfit) -> MisreadError:
    gap = "" if misfit.fault.startswith(("[", ".", "{")) else " "
    example = f'old.attributes["{name}"] = ...; return old'
    return MisreadError(f"{old.name}.{name}{gap}{misfit.fault}", old.name, example)


def _array(items: list[bytes]) -> bytes:
    return b"".join((_ARRAY, len(items).to_bytes(4), *items))


def _map(entries: Mapping[bytes, bytes]) -> bytes:
    return b"".join((_MAP, len(entries).to_bytes(4), *chain.from_iterable(entries.items())))


def _named(entries: Mapping[str, bytes]) -> bytes:
    return _map({encode_unsorted(name): data for name, data in entries.items()})
