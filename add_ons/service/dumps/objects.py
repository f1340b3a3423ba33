"""Shows a state that is kept as objects as JSON, without the class. Such JSON cannot be loaded.

An object that occurs in several places is shown at the first place, with ``$id``. The other places
have ``$ref``.

The state is a table of *rows*: see ``service.snapshots.objects.table``. A row is the number of a
shape, followed by the row's *parts*. A part is a single value, an inline row, or the *key* of
another row. A key consists of the row's kind, which is negative, and the row's number.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Any, Final

from trex_paxos.service.dumps.showing import escaped, single
from trex_paxos.service.snapshots.objects.table import OBJECT, VALUE, ObjectTable, Shape

DEPTH_MAX: Final = 40
"""Objects nested deeper than this are listed under ``$deeper``, because JSON parsers recurse."""


class ObjectView:
    """Shows a stored graph of objects as JSON. ``pieces`` are the bytes of its table of objects.

    Raises ``ValueError``, ``LookupError`` or ``TypeError`` if the table is damaged.
    """

    def __init__(self, pieces: Iterable[bytes]) -> None:
        table = ObjectTable()
        for piece in pieces:
            table.add(piece)
        self._shapes = table.shapes
        self._rows = table.rows
        self.attributes: Final[dict[str, Any]] = self._parts_of_service()
        """The part for each attribute."""
        self._uses = Counter(self._all_references())
        """How often each row is referred to. A row with one reference needs no ``$id``."""
        self._shown: set[tuple[int, int]] = set()
        """The rows that the current attribute has shown so far."""
        self._deeper: deque[list[Any]] = deque()
        """The keys of rows that were nested too deeply, and are still to be shown."""

    def attribute(self, name: str) -> object:
        """The value of an attribute, including every object that the value refers to.

        The result is ready for JSON. If objects are nested too deep, the result has the value under
        ``$value`` and those objects under ``$deeper``.
        """
        self._shown = {(OBJECT, 0)}  # a reference to the service must not show the whole state
        value = self._part(self.attributes[name], 0)
        deeper = []
        while self._deeper:
            part = self._deeper.popleft()
            kind, number = part
            if (kind, number) not in self._shown:
                self._uses[kind, number] += 1  # so that the row gets an $id for the $ref
                deeper.append(self._part(part, 0))
        if deeper:
            return {"$value": value, "$deeper": deeper}
        return value

    def _parts_of_service(self) -> dict[str, Any]:
        """The attributes of the first object, which is the service."""
        root = self._rows[OBJECT][0]
        shape = self._shapes[root[0]]
        parts = root[1:]
        attributes = dict(zip(shape.attributes, parts, strict=False))
        if shape.base:
            # The service itself is a container. The items are shown as one more attribute, for
            # which we make up the row of a plain list, set or dict.
            plain = Shape("memory", "inline", f"builtins:{shape.base}", shape.base)
            items = parts[len(shape.attributes) :]
            attributes["$items"] = [len(self._shapes), *items]
            self._shapes.append(plain)
        return attributes

    def _all_references(self) -> Iterator[tuple[int, int]]:
        for rows in self._rows.values():
            for row in rows:
                yield from _keys_in(row)

    def _part(self, part: Any, depth: int) -> object:  # noqa: ANN401
        """A value within a stored object as JSON: a scalar, a nested object, or a ``$ref``.

        ``depth`` is the nesting so far. An object gets a ``$ref`` if it was shown before, or if
        ``depth`` has reached DEPTH_MAX.
        """
        if type(part) is str:  # JSON cannot hold a lone surrogate
            return part.encode(errors="backslashreplace").decode()
        if type(part) is not list:
            return single(part)
        if part[0] >= 0:  # a shape's number, so the row is inline
            return self._row(part, depth)

        kind, number = part[0], part[1]
        key = (kind, number)
        row = self._rows[kind][number]
        if kind == VALUE and not any(_keys_in(row)):
            # The value is immutable and refers to no row, so a copy is clearer than a $ref.
            return self._row(row, depth)

        label = str(number) if kind == OBJECT else f"value {number}"
        if key in self._shown:
            return {"$ref": label}
        if depth >= DEPTH_MAX:
            self._deeper.append(part)
            return {"$ref": label}

        self._shown.add(key)  # before the row's parts, which may refer back to the row
        shown = self._row(row, depth)
        if self._uses[key] == 1:
            return shown
        if type(shown) is dict:
            return {"$id": label} | shown
        return {"$id": label, "$items": shown}

    def _row(self, row: list[Any], depth: int) -> Any:  # noqa: ANN401
        """The stored object ``row`` as JSON.

        The row's first item is the number of a ``Shape``, which says what the other items mean.
        """
        shape = self._shapes[row[0]]
        parts = [self._part(part, depth + 1) for part in row[1:]]
        class_name = shape.name.rpartition(":")[2]
        recipe = shape.recipe
        if recipe == "memory":
            return _from_memory(shape, class_name, parts)
        if recipe == "call":
            return _from_call(class_name, parts)
        is_plain_time = recipe == "time" and not any(parts[1:])
        if is_plain_time or recipe in ("text", "member"):
            return parts[0]
        content = parts[0] if len(parts) == 1 else parts
        return {f"${recipe}": content}


def _keys_in(row: list[Any]) -> Iterator[tuple[int, int]]:
    """The references to other objects in the stored object ``row``, also in its nested rows."""
    for part in row:
        if type(part) is not list:
            continue
        if part[0] < 0:
            yield part[0], part[1]
        else:
            yield from _keys_in(part)


def _from_memory(shape: Shape, class_name: str, parts: list[Any]) -> object:
    """Show an object whose parts are the attributes, followed by the items of a container."""
    names = map(escaped, shape.attributes)
    shown: dict[str, Any] = {"$class": class_name}
    shown.update(zip(names, parts, strict=False))

    items: Any = parts[len(shape.attributes) :]
    if shape.base == "deque":
        shown["$maxlen"] = items.pop(0)
    elif shape.base == "defaultdict":
        shown["$factory"] = items.pop(0)
    if shape.base.lower().endswith("dict"):
        items = _entries(items)

    if shape.name in ("builtins:dict", "builtins:list", "builtins:tuple"):
        return items  # JSON's own brackets say enough
    if shape.base:
        shown["$items"] = items
    return shown


def _from_call(class_name: str, parts: list[Any]) -> object:
    """Show an object that is restored by a call, as with ``__reduce__``.

    The parts are: the callable, the number of arguments, the arguments, the state, the number of
    items, the items, and then alternating keys and values.
    """
    arguments_end = 2 + parts[1]
    state, item_count, *rest = parts[arguments_end:]
    groups = {
        "$arguments": parts[2:arguments_end],
        "$state": state,
        "$items": rest[:item_count],
        "$entries": _entries(rest[item_count:]),
    }
    filled = {mark: group for mark, group in groups.items() if group not in (None, [], {})}
    return {"$class": class_name} | filled


def _entries(items: list[Any]) -> dict[str, object]:
    """Show a dict, given as alternating keys and values.

    The result is a plain JSON object if the keys are distinct, and are all strings or all integers.
    Otherwise two keys could have the same text, as 1 and "1" do.
    """
    keys, values = items[::2], items[1::2]
    pairs = list(zip(keys, values, strict=True))
    if not pairs:
        return {}
    key_classes = set(map(type, keys))
    if key_classes in ({str}, {int}) and len(set(keys)) == len(keys):
        return {escaped(str(key)): value for key, value in pairs}
    return {"$pairs": pairs}
