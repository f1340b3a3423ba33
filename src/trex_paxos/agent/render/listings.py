"""Remembers the lists of keys and members that a template has asked for, so that a call inside a
loop does not scan all keys or members again."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable
from functools import cached_property
from typing import Final

from trex_paxos.agent.render.empty_rings import EmptyRing
from trex_paxos.agent.render.members import Roster, TemplateMember
from trex_paxos.core.metadata.commands import Member, prefix_end

SCANS_MAX: Final = 4
"""Sorting all keys costs about as much as this many scans."""
REFRESHES_MAX: Final = 16


class KeyIndex:
    """Finds ``keys`` by their prefix."""

    def __init__(self, keys: Collection[str]) -> None:
        self._keys = keys
        self._found: dict[str, list[str]] = {}

    def under(self, prefix: str) -> list[str]:
        """The keys that begin with ``prefix``, ascending."""
        if prefix not in self._found:
            self._found[prefix] = self._find(prefix)
        return self._found[prefix]

    def _find(self, prefix: str) -> list[str]:
        if len(self._found) < SCANS_MAX:
            return sorted(key for key in self._keys if key.startswith(prefix))
        keys, end = self._sorted, prefix_end(prefix)
        return keys[bisect_left(keys, prefix) : bisect_left(keys, end) if end else None]

    @cached_property
    def _sorted(self) -> list[str]:
        return sorted(self._keys)


class Prefixes:
    """A set of prefixes. The cost of a match depends only on how many lengths they have."""

    def __init__(self) -> None:
        self._prefixes: set[str] = set()
        self._lengths: set[int] = set()

    def add(self, prefix: str) -> None:
        """Add ``prefix`` to the set."""
        self._prefixes.add(prefix)
        self._lengths.add(len(prefix))

    def match(self, name: str) -> bool:
        """True if ``name`` begins with one of the prefixes."""
        return any(name[:length] in self._prefixes for length in self._lengths)


class Listing:
    """The result of a call such as ``serving("web")``. ``empty`` is set if ``members`` stand in for
    those of an empty ring."""

    def __init__(self, members: Iterable[Member], roster: Roster, empty: EmptyRing | None) -> None:
        self.empty: Final = empty
        self._left_out = roster.left_out
        self._members = {
            member.id: TemplateMember(member, roster)
            for member in sorted(members, key=lambda member: member.id)
        }
        self.has_members: Final = bool(self._members)
        self._listed = list(self._members.values())
        self._known = self._refreshes = 0

    def begin_run(self) -> None:
        """The template starts again."""
        self._refreshes = 0

    def listed(self) -> list[TemplateMember]:
        """The members that are not left out, by id. Calls share this list.

        The list may be outdated if a run keeps leaving members out between calls. The output of
        such a run is never used.
        """
        if self._known != len(self._left_out) and self._refreshes < REFRESHES_MAX:
            self._known, self._refreshes = len(self._left_out), self._refreshes + 1
            self._listed = [
                each for id_, each in self._members.items() if id_ not in self._left_out
            ]
        return self._listed
