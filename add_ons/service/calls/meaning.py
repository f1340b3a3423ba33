"""What the calls in a journal take for granted, and whether an edited class still agrees.

A logged call has an enum's member as the member's value, and lacks the arguments that the caller
left out. Without a snapshot, a replay also builds on what ``__init__`` made. A change to any of
these changes the state in a replay, even where every result stays the same.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final
from zlib import crc32

import msgspec

from trex_paxos.service.calls.origin import defaults_of, layout_of
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots import state
from trex_paxos.service.values.packing import encode_unsorted


class _Recorded(msgspec.Struct, frozen=True, array_like=True):
    level_known: int
    layouts: dict[str, bytes]
    """The encoded description of the types of each command's arguments, by command.

    The key "" has the description of the state's types.
    """
    defaults: dict[str, dict[str, bytes]]
    """The encoded default of each argument, by command and argument."""
    initial: dict[str, int]
    """A checksum of each attribute of a new instance."""


def _decoded(data: bytes) -> _Recorded | None:
    try:
        return msgspec.msgpack.decode(data, type=_Recorded)
    except ValueError:
        return None


class CallMeaning:
    """What decides the effect of a logged call in ``service``, apart from the method's code: the
    types, the default arguments, and the state that ``__init__`` makes.
    """

    def __init__(self, service: Service) -> None:
        self._service = service
        self._layouts = {"": service.layout}
        defaults: dict[str, dict[str, bytes]] = {}
        for name, method in service.methods.items():
            if method.is_command:
                self._layouts[name], defaults[name] = layout_of(method), defaults_of(method)
        initial: dict[str, int] = {}
        for name, data in state.parts_of(service, service.cls()):
            initial[name] = crc32(data, initial.get(name, 0))
        layouts = {name: layout.data for name, layout in self._layouts.items()}
        self._mine = _Recorded(service.level_known, layouts, defaults, initial)
        self.data: Final = encode_unsorted(self._mine)
        """The encoded meaning, which a voter stores."""

    def has_other_level(self, data: bytes) -> bool:
        """True if the class that recorded ``data`` had a different ``level_known``."""
        old = _decoded(data)
        return old is not None and old.level_known != self._mine.level_known

    def changes(
        self, data: bytes, given: Collection[tuple[str, tuple[str, ...]]], *, is_from_start: bool
    ) -> list[str]:
        """A message for each type, default or initial value that replayed calls depend on, and that
        has changed since an earlier class recorded ``data``.

        ``given`` has the calls' methods, with the names of their arguments. ``is_from_start`` means
        that the replay began without a snapshot. Damaged data gives an empty list.
        """
        if not given or data == self.data or (old := _decoded(data)) is None:
            return []
        found: list[str] = []
        title, new = self._service.cls.__name__, self._mine
        is_newer = old.level_known > new.level_known
        for name in dict.fromkeys(("", *(method for method, _ in given))):
            path, layout = f"{title}.{name}".rstrip("."), old.layouts.get(name, b"")
            with suppress(ValueError, LookupError):  # the call was declined, or the data is damaged
                found += self._layouts[name].faults(path, layout, is_newer=is_newer)
        for method, arguments in given:
            for name, default in old.defaults.get(method, {}).items():
                if name not in arguments and new.defaults.get(method, {}).get(name) != default:
                    found.append(f"the default of {name!r} in {title}.{method} has changed")
        for name, checksum in old.initial.items() if is_from_start else ():
            if new.initial.get(name, checksum) != checksum:
                found.append(f"__init__ gives {title}.{name} another value")
        return list(dict.fromkeys(found))
