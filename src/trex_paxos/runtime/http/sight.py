"""Limits on reading over HTTP: what the certificate of a request lets it see.

A thing that a request names must be readable, whether it exists or not. Lists and changes are cut.
A lease has no name, so a caller with a limit sees it only in the rows that are attached to it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import takewhile
from typing import Final

from starlette.types import Scope

from trex_paxos.core.access import may_read, why_unreadable
from trex_paxos.core.metadata.commands import Change, Claim
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.errors import RefusedError


class Sight:
    """What the request of ``scope`` may read."""

    def __init__(self, scope: Scope) -> None:
        grant = grant_in(scope)
        self._limited: Final = grant if grant is not None and grant.read_prefixes else None

    def has(self, name: str) -> bool:
        """Whether it may read ``name``, and so all that begins with it. "" stands for all."""
        return self._limited is None or may_read(self._limited, name)

    def need(self, name: str, what: str) -> None:
        """Raise :class:`RefusedError` unless it :meth:`has` ``name``. The error names ``what``."""
        if self._limited is not None and not self.has(name):
            raise RefusedError(403, "forbidden", why_unreadable(self._limited, what))

    def names(self, names: Ordered[str], prefix: str = "") -> Iterator[str]:
        """The readable ones of ``names`` that begin with ``prefix``. It visits no others."""
        if self._limited is None or self.has(prefix):
            yield from takewhile(lambda name: name.startswith(prefix), names.since(prefix))
            return
        for readable in self._limited.readable or ():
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
        if self._limited is None:
            return touches
        return lambda change: touches(change) and self.shows(change)
