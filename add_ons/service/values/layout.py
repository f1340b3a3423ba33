"""What the numbers and positions in a snapshot mean, and whether another class reads them alike.

A snapshot has an enum's member as its value, a named tuple's fields by position, a date as text. So
a snapshot also holds a *layout*: a table with the forms of each part of each annotation. A class
that would give other meanings to the same bytes must not load the snapshot.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

import msgspec

from trex_paxos.service.values.kinds import StoredForm, ValueKind
from trex_paxos.service.values.objects import ObjectKind
from trex_paxos.service.values.packing import decode_untyped, encode_unsorted

_Table = list[list[StoredForm]]
"""The forms of each kind, by the kind's number.

Number 0 is the service, and 1 a SQLite connection.
"""

_NUMBERS: Final = ("int", "float")
"""The stored types whose values some other types would accept too."""
_WITH_FIELDS: Final = ("object", "array", "as_", "typed dict")


class StateLayout:
    """The layout of a class whose ``attributes`` have these kinds. A SQLite connection has None."""

    def __init__(self, attributes: Mapping[str, ValueKind | None]) -> None:
        self._kinds: list[ValueKind | None] = [None, None]
        """The kinds, indexed by their numbers. The first two numbers have no kind."""

        def number_of(kind: ValueKind | None) -> int:
            if kind not in self._kinds:
                self._kinds.append(kind)
            return self._kinds.index(kind) or 1  # None is found at 0, but means a connection

        def numbered(form: StoredForm) -> StoredForm:
            parts = {step: number_of(part) for step, part in form.parts.items()}
            return StoredForm(form.sort, form.name, parts, form.members)

        steps = {f".{name}": kind for name, kind in attributes.items()}
        service = numbered(StoredForm("service", parts=steps))
        connection = StoredForm("sqlite", "sqlite3.Connection")
        self._table: _Table = [[service], [connection]]
        for kind in self._kinds:  # the list grows meanwhile
            if kind is not None:
                self._table.append(list(map(numbered, kind.forms())))
        self.data: Final = encode_unsorted(self._table)
        """The encoded layout, as a snapshot stores it."""

    def shape(self, level: int) -> bytes:
        """A hash that is equal for classes of this ``level`` that write states as equal bytes."""
        return hashlib.blake2b(b"%d %b" % (level, self.data), digest_size=8).digest()

    def faults(self, title: str, written: bytes, *, is_newer: bool, only: str = "") -> list[str]:
        """The ways in which the class ``title`` would misread a state with the layout ``written``.

        ``is_newer`` means that the writer may have added what this class does not know. ``only``
        limits the check to one attribute. Raises ``ValueError`` if ``written`` is damaged.
        """
        if not written or written == self.data:
            return []
        theirs = StoredLayout(written).table
        older, newer = (self._table, theirs) if is_newer else (theirs, self._table)

        # Both tables are walked side by side, from the service down. A pair has the number of a
        # kind in each table. Each pair is visited once, by the shortest path, because a type may be
        # recursive.
        faults: list[str] = []
        paths = {(0, 0): title}
        pairs = list(paths)
        for pair in pairs:  # the list grows meanwhile
            old_number, new_number = pair
            path = paths[pair]
            olds = older[old_number]
            news = {form.sort: form for form in newer[new_number]}
            for old in olds:
                new = news.get(old.sort)
                if new is None:
                    faults += _dropped_form(path, old, olds, news)
                    continue
                faults += _changes(path, old, new)
                if not is_newer:
                    faults += self._varying(new_number, old, new)
                for step, inner in _common_parts(old, new):
                    is_asked = not only or pair != (0, 0) or step == f".{only}"
                    if is_asked and inner not in paths:
                        paths[inner] = path + step
                        pairs.append(inner)
        return list(dict.fromkeys(faults))

    def classes(self) -> Iterator[tuple[str, dict[str, ValueKind]]]:
        """The name of each class with fields, and the fields' kinds.

        The service has the name "".
        """
        for name, numbers in _classes_in(self._table):
            kinds = {key: self._kinds[number] for key, number in numbers.items()}
            yield name, {key: kind for key, kind in kinds.items() if kind is not None}

    def _varying(self, number: int, old: StoredForm, new: StoredForm) -> Iterator[str]:
        """The faults of new fields whose defaults would make the replicas differ.

        The new fields are those that ``new`` has and ``old`` lacks. ``number`` is the index of the
        current type.
        """
        added = [step[1:] for step in new.parts if step not in old.parts]
        kind = self._kinds[number]
        if kind is None or not added:
            return
        for inner in kind.within():  # the kind may be a union with the class as a member
            if isinstance(inner, ObjectKind) and inner.name == new.name:
                for key in filter(inner.has_varying_default, added):
                    yield (
                        f"the new field {new.name}.{key} has a default that differs each time, so "
                        "each replica would give it another value"
                    )


class StoredLayout:
    """The layout ``written`` in a snapshot. Raises ``ValueError``."""

    def __init__(self, written: bytes) -> None:
        self.table: Final = msgspec.convert(decode_untyped(written), _Table)
        self.classes: Final = dict(_classes_in(self.table))
        """The number of each field's kind, by class name and field. The service has the name ""."""
        self._retyped: dict[tuple[int, ValueKind], bool] = {}

    def named(self) -> dict[str, StoredForm]:
        """The enums and the classes with fields, by their names."""
        forms = (form for forms in self.table for form in forms)
        return {it.name: it for it in forms if it.sort.startswith((*_WITH_FIELDS, "enum"))}

    def name_of(self, number: int) -> str:
        """The name of the stored type with the index ``number``, for a message."""
        return " | ".join(form.name for form in self.table[number])

    def is_retyped(self, number: int, kind: ValueKind) -> bool:
        """True if ``kind`` would misread stored values of the kind ``number``.

        Objects and enum members among the values do not count, since each is checked against its
        own class.
        """
        if (number, kind) not in self._retyped:
            self._retyped[number, kind] = False  # a type may be recursive
            self._retyped[number, kind] = self._is_retyped(self.table[number], kind)
        return self._retyped[number, kind]

    def _is_retyped(self, olds: list[StoredForm], kind: ValueKind) -> bool:
        news = {form.sort: form for form in kind.forms()}
        for old in olds:
            if old.sort.startswith((*_WITH_FIELDS, "enum")):
                continue
            if (new := news.get(old.sort)) is None:
                if any(_dropped_form("", old, olds, news)):
                    return True
            elif any(self.is_retyped(old.parts[step], new.parts[step]) for step in old.parts):
                return True
        return False


def _classes_in(table: _Table) -> Iterator[tuple[str, dict[str, int]]]:
    for forms in table:
        for form in forms:
            if form.sort.startswith(("service", *_WITH_FIELDS)):
                yield form.name, {step[1:]: number for step, number in form.parts.items()}


def is_read_alike(old: StoredForm, new: StoredForm, value: object) -> bool:
    """True if the stored ``value`` of an enum still means the same member, or the same flags."""
    if value not in old.members.values():
        return old.members.items() <= new.members.items()
    return value in new.members.values() and not any(_changed_members(old, new, [value]))


def _common_parts(old: StoredForm, new: StoredForm) -> Iterator[tuple[str, tuple[int, int]]]:
    """Each nested place, such as ``.field`` or ``[]``, that the old and the new type both have.

    Each comes with the numbers of the old and the new type at that place.
    """
    for step, old_number in old.parts.items():
        if step in new.parts:
            yield step, (old_number, new.parts[step])


def _dropped_form(
    path: str, old: StoredForm, olds: list[StoredForm], news: Mapping[str, StoredForm]
) -> Iterator[str]:
    """Yield a message if values at ``path`` of the stored type ``old`` could now be misread.

    ``old`` was among the types ``olds``, and is not among ``news``. A union may lose a member: if
    the state still has such a value, decoding fails. But a new member might take the value as its
    own, and so might any member if the value is a number.
    """
    is_narrowed = news.keys() <= {form.sort for form in olds}
    if old.sort != "NoneType" and (old.sort in _NUMBERS or not is_narrowed):
        now = " | ".join(form.name for form in news.values())
        if any(form.name == old.name for form in news.values()):
            yield f"{path} holds {old.name}, which has become another kind of class"
        else:
            yield f"{path} was {old.name}, and would be read as {now}"


def _changes(path: str, old: StoredForm, new: StoredForm) -> Iterator[str]:
    """A message for each way in which the type ``new`` would misread values stored as ``old``.

    Both are of the same sort, such as two enums. Their nested types are not compared here.
    """
    if old.sort.startswith("enum"):
        yield from _changed_members(old, new)
        return
    is_first_of_union = bool(old.members or new.members)  # see ClassUnionKind.forms
    if is_first_of_union and old.name != new.name:
        yield (
            f"{path} was {old.name}, and would be read as {new.name}. Unless you have renamed "
            f"{old.name}, keep it as the first class of its union"
        )

    before = [step[1:] for step in old.parts]
    now = [step[1:] for step in new.parts]
    lost = [name for name in before if name not in now]
    if old.sort.startswith("array") and now[: len(before)] != before:
        yield (
            f"{new.name} had the fields {', '.join(before)}, and now has {', '.join(now)}. They "
            "are stored by position: keep their order, and add new ones at the end"
        )
    elif lost and old.sort != "service":
        yield f"{path} has no field {lost[0]!r} any more, which {old.name} had"


def _changed_members(
    old: StoredForm, new: StoredForm, values: Collection[object] = ()
) -> Iterator[str]:
    """The fault of the first stored value of an enum that would be read as another member. If
    ``values`` are given, only these count."""
    old_names: dict[Any, list[str]] = {}  # with aliases, a value has several names
    for name, value in old.members.items():
        if not values or value in values:
            old_names.setdefault(value, []).append(name)
    # Backwards, so that a member's first name wins over its aliases.
    new_name = {value: name for name, value in reversed(new.members.items())}

    for value, names in old_names.items():
        kept = {new.members[name] for name in names if name in new.members}  # their values now
        is_taken = value in new_name
        if is_taken and isinstance(value, str):
            # A text explains itself, so the member may be renamed to a name that was not in use.
            is_taken = new_name[value] in old.members
        if kept != {value} and (kept or is_taken):
            read = f"{new.name}.{new_name[value]}" if value in new_name else "no member"
            yield (
                f"{old.name}.{names[0]} is stored as {value!r}, which would be read as {read}. "
                "Give each member its old value, and keep an old name as an alias: "
                f"{names[0]} = {value!r}"
            )
            return
