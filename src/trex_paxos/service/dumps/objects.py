"""A state that is kept as objects, as JSON and without its class. It is only for reading.

An object in several places is shown at the first, with ``$id``. The others have ``$ref``.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from typing import Any, Final

from trex_paxos.service.dumps.showing import escaped, single
from trex_paxos.service.objects.table import OBJECT, VALUE, ObjectTable, Shape

DEPTH_MAX: Final = 40
"""Objects that lie deeper are listed under ``$deeper``, because readers of JSON recurse."""


class ObjectView:
    """Shows the table in ``pieces``. Raises ``ValueError``, ``LookupError`` or ``TypeError`` if it
    is damaged."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        table = ObjectTable()
        for piece in pieces:
            table.add(piece)
        self._shapes, self._rows = table.shapes, table.rows
        root = table.rows[OBJECT][0]
        shape = table.shapes[root[0]]
        self.attributes: Final[dict[str, Any]] = dict(zip(shape.attributes, root[1:], strict=False))
        if shape.base:  # the service itself is a container
            self._shapes.append(Shape("memory", "inline", f"builtins:{shape.base}", shape.base))
            self.attributes["$items"] = [len(self._shapes) - 1, *root[1 + len(shape.attributes) :]]
        rows = (row for each in table.rows.values() for row in each)
        self._uses = Counter(key for row in rows for key in _keys_in(row))
        self._shown: set[tuple[int, int]] = set()
        self._deeper: deque[list[Any]] = deque()

    def attribute(self, name: str) -> object:
        """The value of an attribute. It has every object that it refers to."""
        self._shown = {(OBJECT, 0)}
        value, deeper = self._part(self.attributes[name], 0), []
        while self._deeper:
            kind, number = part = self._deeper.popleft()
            if (kind, number) not in self._shown:
                self._uses[kind, number] += 1
                deeper.append(self._part(part, 0))
        return {"$value": value, "$deeper": deeper} if deeper else value

    def _part(self, part: Any, depth: int) -> object:  # noqa: ANN401
        if type(part) is str:  # JSON cannot hold a lone surrogate
            return part.encode(errors="backslashreplace").decode()
        if type(part) is not list:
            return single(part)
        if part[0] >= 0:
            return self._row(part, depth)
        key, row = (part[0], part[1]), self._rows[part[0]][part[1]]
        if key[0] == VALUE and not any(_keys_in(row)):
            return self._row(row, depth)
        label = str(key[1]) if key[0] == OBJECT else f"value {key[1]}"
        if key in self._shown:
            return {"$ref": label}
        if depth >= DEPTH_MAX:
            self._deeper.append(part)
            return {"$ref": label}
        self._shown.add(key)
        shown = self._row(row, depth)
        if self._uses[key] == 1:
            return shown
        return {"$id": label} | (shown if type(shown) is dict else {"$items": shown})

    def _row(self, row: list[Any], depth: int) -> Any:  # noqa: ANN401
        shape, parts = self._shapes[row[0]], [self._part(each, depth + 1) for each in row[1:]]
        title = shape.name.rpartition(":")[2]
        if shape.recipe == "memory":
            return _from_memory(shape, title, parts)
        if shape.recipe == "call":
            return _from_call(title, parts)
        if shape.recipe in ("text", "member") or (shape.recipe == "time" and not any(parts[1:])):
            return parts[0]
        return {f"${shape.recipe}": parts[0] if len(parts) == 1 else parts}


def _keys_in(row: list[Any]) -> Iterator[tuple[int, int]]:
    for part in row:
        if type(part) is list:
            yield from [(part[0], part[1])] if part[0] < 0 else _keys_in(part)


def _from_memory(shape: Shape, title: str, parts: list[Any]) -> object:
    count = len(shape.attributes)
    shown = {"$class": title} | dict(zip(map(escaped, shape.attributes), parts, strict=False))
    items: Any = parts[count:]
    if shape.base in ("defaultdict", "deque"):
        shown["$maxlen" if shape.base == "deque" else "$factory"] = items.pop(0)
    if shape.base.lower().endswith("dict"):
        items = _entries(items)
    if shape.name in ("builtins:dict", "builtins:list", "builtins:tuple"):
        return items
    return shown | {"$items": items} if shape.base else shown


def _from_call(title: str, parts: list[Any]) -> object:
    end = 2 + parts[1]
    state, count, *rest = parts[end:]
    found = {
        "$arguments": parts[2:end],
        "$state": state,
        "$items": rest[:count],
        "$entries": _entries(rest[count:]),
    }
    return {"$class": title} | {key: it for key, it in found.items() if it not in (None, [], {})}


def _entries(items: list[Any]) -> dict[str, object]:
    pairs = list(zip(items[::2], items[1::2], strict=True))
    keys = [key for key, _ in pairs]
    if {type(key) for key in keys} in ({str}, {int}) and len(set(keys)) == len(keys):
        return {escaped(str(key)): value for key, value in pairs}
    return {"$pairs": pairs} if pairs else {}
