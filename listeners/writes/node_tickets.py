"""The ticket of a node that works over HTTP: how far its work has come.

The program carries it from each answer to its next request. So the service keeps nothing for a
node, and any listener can go on with its work. A ticket needs no signature: whoever may send it
could as well claim a copy that it has not made.
"""

from __future__ import annotations

import base64
import hashlib
from typing import TypeAlias

import msgspec

from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.listeners.http.parameters import Slot
from trex_paxos.listeners.writes.parameters import WorkReport
from trex_paxos.runtime.http.errors import RefusedError

Pairs: TypeAlias = tuple[tuple[int, int], ...]
"""The pairs of ``TokenRanges``."""


class SourceCopy(msgspec.Struct, frozen=True, array_like=True):
    """A copy of ``ranges`` from the node ``source`` while it is on ``lease``."""

    source: str
    lease: int
    ranges: Pairs


class CopyProgress(msgspec.Struct, omit_defaults=True):
    """How far a node has come with the task that has the ``CopyTask.ticket`` ``task``."""

    task: tuple[Slot, Slot] = (0, 0)
    is_seen: bool = False
    """Whether all live nodes have applied the epoch of that task."""
    offered: tuple[SourceCopy, ...] = ()
    """What the last answer has asked for."""
    made: tuple[SourceCopy, ...] = ()
    """What the program has copied. It counts once its source is known to have outlived the copy."""
    probe_slot: Slot = 0
    """A slot after the end of those copies; 0 if none is written yet."""
    have: Pairs = ()
    """The ranges that count."""
    failed: frozenset[str] = frozenset()
    """The sources from which the last copy has failed."""


class WorkTicket(msgspec.Struct, omit_defaults=True):
    """The ticket of the node ``name`` on ``lease``."""

    name: str
    lease: int
    status: str = ""
    """The status that the program was told last."""
    progress: CopyProgress = msgspec.field(default_factory=CopyProgress)
    deleted: bytes = b""
    """The :func:`digest_of` what it has deleted, unless it may have got writes for that since."""

    def text(self) -> str:
        """As the program gets it."""
        return base64.b64encode(msgspec.msgpack.encode(self)).decode()


def digest_of(ranges: TokenRanges) -> bytes:
    """A short name for ``ranges``."""
    return hashlib.blake2b(msgspec.msgpack.encode(list(ranges)), digest_size=16).digest()


def ticket_after(name: str, report: WorkReport) -> WorkTicket:
    """The ticket of ``report``, with the copies that it names. Raises :class:`RefusedError`."""
    ticket = _decoded(report.ticket) if report.ticket else WorkTicket(name, report.lease)
    if (ticket.name, ticket.lease) != (name, report.lease):
        raise _invalid("The ticket is of another node or lease. After each hold, begin without one")
    progress, copied = ticket.progress, set(report.copied)
    offered = {each.source for each in progress.offered}
    if not copied <= offered:
        raise _invalid("`copied` may only have ids from the `copies` that came with this ticket")
    if offered:
        progress.made = tuple(each for each in progress.offered if each.source in copied)
        progress.failed = (progress.failed | offered) - copied
        progress.offered, progress.probe_slot = (), 0
    return ticket


def _decoded(text: str) -> WorkTicket:
    try:
        return msgspec.msgpack.decode(base64.b64decode(text, validate=True), type=WorkTicket)
    except (ValueError, RecursionError) as error:
        raise _invalid("The ticket cannot be read. Send it as it came, or send none") from error


def _invalid(why: str) -> RefusedError:
    return RefusedError(400, "invalid", why)
