"""Limits on reading over HTTP: what the certificate of a request lets it see.

A thing that a request names must be readable, whether it exists or not. Lists and changes are cut.
A lease has no name, so a caller with a limit sees it only in the rows that are attached to it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import takewhile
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
        self._limits: Final[list[Grant]] = [each for each in grants if each and each.read_prefixes]

    def _hiding(self, name: str) -> Grant | None:
        """A grant that may not read ``name``."""
        for grant in self._limits:
            if not may_read(grant, name):
                return grant
        return None

    def has(self, name: str) -> bool:
        """Whether it may read ``name``, and so all that begins with it. "" stands for all."""
        return self._hiding(name) is None

    def need(self, name: str, what: str) -> None:
        """Raise :class:`RefusedError` unless it :meth:`has` ``name``. The error names ``what``."""
        if limited := self._hiding(name):
            raise RefusedError(403, "forbidden", why_unreadable(limited, what))

    def names(self, names: Ordered[str], prefix: str = "") -> Iterator[str]:
        """The readable ones of ``names`` that begin with ``prefix``. It visits no others."""
        if (hiding := self._hiding(prefix)) is None:
            yield from takewhile(lambda name: name.startswith(prefix), names.since(prefix))
            return
        for readable in hiding.readable or ():
            if readable.startswith(prefix):
                yield from self.names(names, readable)

    def has_row(self, kind: str, name: str) -> bool:
        """Whether it may read a row. The ``name`` of a claim is that of its lock or election."""
        return self.has(name if kind in ("config", "member", "claim") else "")

    def shows(self, change: Change) -> bool:
        """Whether it may read ``change``."""
        row = change.new or change.old
        return self.has_row(change.kind, row.name if isinstance(row, Claim) else change.key)

    def cut(self, touches: Callable[[Change], bool]) -> Callable[[Change], bool]:
        """The filter ``touches``, for the changes that it :meth:`shows` only."""
        if not self._limits:
            return touches
        return lambda change: touches(change) and self.shows(change)
