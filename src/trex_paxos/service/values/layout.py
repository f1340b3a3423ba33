"""What the numbers and positions in a snapshot mean, and whether another class reads them alike.

A snapshot has an enum's member as its value, a named tuple's fields by position, a date as text.
So it also holds its *layout*: a table with the forms of each part of each annotation. A class that
would give other meanings to the same bytes must not load it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from trex_paxos.service.values.kinds import StoredForm, ValueKind
from trex_paxos.service.values.objects import ObjectKind
from trex_paxos.service.values.packing import decode_untyped, encode_unsorted

_Table = list[list[StoredForm]]
"""The forms of each kind, by its number. Number 0 is the service, and 1 a SQLite connection."""

_NUMBERS: Final = ("int", "float")
"""Some other types take these, too."""


class StateLayout:
    """The layout of a class whose attributes have these kinds; None for a SQLite connection."""

    def __init__(self, attributes: Mapping[str, ValueKind | None]) -> None:
        self._kinds: list[ValueKind | None] = [None, None]

        def number_of(kind: ValueKind | None) -> int:
            if kind not in self._kinds:
                self._kinds.append(kind)
            return self._kinds.index(kind) or 1

        def numbered(form: StoredForm) -> StoredForm:
            parts = {step: number_of(part) for step, part in form.parts.items()}
            return StoredForm(form.sort, form.name, parts, form.members)

        root = StoredForm("service", parts={f".{name}": kind for name, kind in attributes.items()})
        self._table: _Table = [[numbered(root)], [StoredForm("sqlite", "sqlite3.Connection")]]
        for kind in self._kinds:  # the list grows meanwhile
            if kind is not None:
                self._table.append(list(map(numbered, kind.forms())))
        self.data: Final = encode_unsorted(self._table)
        """The bytes for a snapshot."""

    def shape(self, level: int) -> bytes:
        """A hash that is equal for classes of this ``level`` that write states as equal bytes."""
        return hashlib.blake2b(b"%d %b" % (level, self.data), digest_size=8).digest()

    def faults(self, title: str, written: bytes, *, is_newer: bool) -> list[str]:
        """How the class ``title`` would misread a state with the layout ``written``. The writer
        ``is_newer`` if it may have added what this class does not know. Raises ``ValueError``."""
        if not written or written == self.data:
            return []
        theirs = msgspec.convert(decode_untyped(written), _Table)
        older, newer = (self._table, theirs) if is_newer else (theirs, self._table)
        faults: list[str] = []
        paths = {(0, 0): title}
        pairs = list(paths)
        for pair in pairs:  # the list grows meanwhile
            olds, news, path = older[pair[0]], {it.sort: it for it in newer[pair[1]]}, paths[pair]
            is_narrowed = news.keys() <= {old.sort for old in olds}  # then decoding finds a misfit
            for old in olds:
                if (new := news.get(old.sort)) is None:
                    if old.sort != "NoneType" and (old.sort in _NUMBERS or not is_narrowed):
                        now = " | ".join(each.name for each in news.values())
                        faults.append(f"{path} was {old.name}, and would be read as {now}")
                    continue
                faults += _changes(path, old, new)
                faults += () if is_newer else self._varying(pair[1], old, new)
                for step in old.parts:
                    inner = old.parts[step], new.parts.get(step, 0)
                    if step in new.parts and inner not in paths:
                        paths[inner] = path + step
                        pairs.append(inner)
        return list(dict.fromkeys(faults))

    def _varying(self, number: int, old: StoredForm, new: StoredForm) -> Iterator[str]:
        added = [step[1:] for step in new.parts if step not in old.parts]
        kind = self._kinds[number]
        for each in kind.within() if kind and added else ():
            if isinstance(each, ObjectKind) and each.name == new.name:
                for key in filter(each.has_varying_default, added):
                    yield (
                        f"the new field {new.name}.{key} has a default that differs each time, so "
                        "each replica would give it another value. Use None, or a constant"
                    )


def _changes(path: str, old: StoredForm, new: StoredForm) -> Iterator[str]:
    if old.sort.startswith("enum"):
        yield from _changed_members(old, new)
        return
    if (old.members or new.members) and old.name != new.name:
        yield f"{path} was {old.name}, and would be read as {new.name}. Keep the first of a union"
    before, now = ([step[1:] for step in each.parts] for each in (old, new))
    if old.sort.startswith("array") and now[: len(before)] != before:
        yield (
            f"{new.name} had the fields {', '.join(before)}, and now has {', '.join(now)}. They "
            "are stored by position: keep their order, and add new ones at the end"
        )
    elif old.sort != "service" and (lost := [name for name in before if name not in now]):
        yield f"{path} has no field {lost[0]!r} any more"


def _changed_members(old: StoredForm, new: StoredForm) -> Iterator[str]:
    before: dict[Any, list[str]] = {}
    for name, value in old.members.items():
        before.setdefault(value, []).append(name)
    now = {value: name for name, value in reversed(new.members.items())}
    for value, names in before.items():
        kept = {new.members[name] for name in names if name in new.members}
        # A text says what it means, so its member may be renamed.
        is_taken = value in now and (not isinstance(value, str) or now[value] in old.members)
        if kept != {value} and (kept or is_taken):
            read = f"{new.name}.{now[value]}" if value in now else "no member"
            yield (
                f"{old.name}.{names[0]} is stored as {value!r}, which would be read as {read}. "
                "Give each member its old value, and keep an old name as an alias: "
                f"{names[0]} = {value!r}"
            )
            return
