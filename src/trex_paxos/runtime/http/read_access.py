"""Restricts what an HTTP request can read to the prefixes that its caller is allowed to see.

A request for a name outside those prefixes is rejected, whether or not the name exists. Lists and
changes are filtered, but a list with no readable part is rejected. A lease has no name, so a
restricted caller sees a lease only through the rows that are attached to it.

A caller with a token or without a login may not know that the listener's write credentials limit
it, and would take a filtered list for a whole one. So its lists must be wholly readable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import takewhile
from operator import methodcaller
from typing import Final

from starlette.types import Scope

from trex_paxos.core.access import Grant, may_read, why_unreadable
from trex_paxos.core.metadata.commands import Change, Claim
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.runtime.http.auth import CEILING, grant_in
from trex_paxos.runtime.http.errors import RefusedError


class ReadAccess:
    """What the request of ``scope`` may read."""

    def __init__(self, scope: Scope) -> None:
        grants = grant_in(scope), scope.get("state", {}).get(CEILING)
        self._may_filter: Final = grants[0] is not None
        self._limits: Final[list[Grant]] = [each for each in grants if each and each.read_prefixes]

    def _hiding(self, name: str) -> Grant | None:
        """The first of the grants (sets of rights) that limit this request which forbids reading
        ``name``; None if all allow that."""
        for grant in self._limits:
            if not may_read(grant, name):
                return grant
        return None

    def has(self, name: str) -> bool:
        """True if the request may read ``name``, and so all names with that prefix. "" stands for
        all names."""
        return self._hiding(name) is None

    def need(self, name: str, what: str) -> None:
        """Raise :class:`RefusedError` unless the request may read ``name``. The error names
        ``what``."""
        if limited := self._hiding(name):
            raise RefusedError(403, "forbidden", why_unreadable(limited, what))

    def need_part(self, prefix: str) -> None:
        """Raise :class:`RefusedError` unless the request may list the names with ``prefix``."""
        # A watch waits for the listener by listing its own prefix plus the last character.
        prefix = prefix.rstrip("\U0010ffff")
        if not (self._may_filter and any(self._parts(prefix))):
            self.need(prefix, f"the prefix {prefix[:200]!r}" if prefix else "the whole list")

    def _parts(self, prefix: str) -> Iterator[str]:
        """The prefixes of the readable names that begin with ``prefix``, ascending."""
        if (hiding := self._hiding(prefix)) is None:
            yield prefix
            return
        for readable in hiding.readable or ():
            if readable.startswith(prefix):
                yield from self._parts(readable)

    def names(self, names: Ordered[str], prefix: str = "") -> Iterator[str]:
        """The readable ``names`` that begin with ``prefix``. No other names are visited."""
        for part in self._parts(prefix):
            yield from takewhile(methodcaller("startswith", part), names.since(part))

    def has_row(self, kind: str, name: str) -> bool:
        """True if the request may read a row. The ``name`` of a claim is the name of the lock or
        election. A row of another ``kind`` than key, member or claim needs the right to read all
        names."""
        return self.has(name if kind in ("config", "member", "claim") else "")

    def shows(self, change: Change) -> bool:
        """True if the request may read ``change``."""
        row = change.new or change.old
        return self.has_row(change.kind, row.name if isinstance(row, Claim) else change.key)

    def cut(self, touches: Callable[[Change], bool]) -> Callable[[Change], bool]:
        """The filter ``touches``, limited to the changes that the request may read."""
        if not self._limits:
            return touches
        return lambda change: touches(change) and self.shows(change)
