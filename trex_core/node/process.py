"""What one process knows of itself as a node, and how it answers requests.

``sure_lease`` is always the lease that the process surely holds by its own clock, or 0. Whoever
calls must look at that clock after taking the view: while the lease is held, the others wait for
this node, so nothing that matters had happened which the view does not show.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.faults import is_on_probation
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.nodes.status import NodeStatus, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.core.node.freshness import Freshness
from trex_paxos.core.node.stamps import (
    Complaint,
    StampedAnswer,
    StampedRequest,
    StampError,
    answer_text,
    request_in,
)

NO_LEASE: Final = "this node does not surely hold its lease. It may be cut off from the voters"
DATA_GONE: Final = "its data is gone"
OTHER_LABEL: Final = "its disk has another label now"


class RefusalError(BaseTrexError):
    """This process must not answer a request. The message says why."""


class Begun(msgspec.Struct, frozen=True, array_like=True):
    """A ``request`` with the stamp ``text`` that is being answered, and what held at its start."""

    request: StampedRequest
    text: str
    is_sure: bool
    deletions: int


class BegunRead(msgspec.Struct, frozen=True):
    """A read without a stamp, and what held at its start. If it ``asks_voters``, the process must
    wait until its view has all that they have committed, and then begin it once more."""

    lease: int
    deletions: int
    asks_voters: bool


class NodeProcess(msgspec.Struct):
    """The process that is the node ``name`` in ``cluster``. Its program ``carries_stamps`` and
    keeps a label, or does neither. With ``confirms_reads``, no read of it relies on a clock.
    ``salt`` is a random text. One thread at a time may change it."""

    name: str
    cluster: bytes
    salt: str
    carries_stamps: bool = False
    confirms_reads: bool = False
    lease: int = 0
    """The lease on which it is the node, or is about to be; 0 between two."""
    label: str = ""
    """The label of its disk; "" until that is stored, and for a program without labels."""
    heard: int = 0
    """The newest stamp that a request has told it (rule 10)."""
    fault: str = ""
    """Why it has given up :attr:`lease`, on which it answers nothing any more."""
    has_lost_data: bool = False
    """Whether its program has said so since it last took a lease."""
    is_stepping_down: bool = False
    """Whether it has asked to be taken off its lease, so that others may not wait for it."""
    is_removed: bool = False
    stuck_ms: int = 0
    """For how long its listener has not followed the log, although its lease was renewed."""
    complaints: dict[str, Complaint] = {}
    """What writers have told it, and it has not passed on yet; by node."""
    accused: set[str] = set()
    """The nodes of which writers have ever complained to this process."""
    stored: int = 0
    """The newest stamp of a write that its program has stored."""
    giving: str = ""
    """The id of the last request for a copy, until its program has answered that request."""
    deletions: int = 0
    """How often its program has begun to delete ranges."""
    is_deleting: bool = False
    copies: int = 0
    """How many calls of its program's ``copy`` have not ended, also those that were given up."""
    layout: tuple[RingLayout, int] | None = None
    """The ring's layout, and the slot at which it first saw that."""
    tidied: RingLayout | None = None
    """The layout for which it has nothing more to delete."""
    freshness: Freshness = msgspec.field(default_factory=Freshness)

    @property
    def is_working(self) -> bool:
        """Whether it answers requests, and copies, on :attr:`lease`."""
        return bool(self.lease and not self.fault and (self.label or not self.carries_stamps))

    def row_in(self, view: NodeRing) -> Member | None:
        """Its row in ``view``, if that is on :attr:`lease`."""
        row = view.members.get(self.name)
        return row if row is not None and self.lease and row.lease == self.lease else None

    def is_awaited(self, view: NodeRing, sure_lease: int) -> bool:
        """Whether the log surely still has it as live."""
        if self.is_stepping_down or not self.is_working:
            return False
        row = self.row_in(view)
        return row is not None and row.lease == sure_lease

    def status_in(self, view: NodeRing, sure_lease: int) -> NodeStatus | Literal["removed"]:
        """The status that the program is told. A node whose view is stale is down (rule 16)."""
        row = self.row_in(view)
        serves = self.is_working if self.carries_stamps else self.is_awaited(view, sure_lease)
        if row is not None and serves and not self.freshness.is_stale(view.slot):
            return status_of(row)
        return "removed" if self.is_removed else "down"

    # --- events -----------------------------------------------------------------------------

    def give_up(self, why: str) -> None:
        """Stop answering on this lease. The node goes down, and then tries to return (rule 14)."""
        self.fault = self.fault or why

    def lose_data(self) -> None:
        """Take note that the data is gone. The node returns with a new disk (rule 15)."""
        self.has_lost_data = True
        self.give_up(DATA_GONE)

    def show_label(self, text: str, lease: int) -> None:
        """Take the label that the program has just found with its data, in work on ``lease``."""
        if lease == self.lease and self.is_working and text != self.label:
            self.give_up(OTHER_LABEL if text else DATA_GONE)

    def note_stream(self, passed_ms: int, *, is_following: bool, sure_lease: int) -> None:
        """Take note whether the listener follows the log, ``passed_ms`` after the last time.
        Without a lease the voters may be away, and then nobody can follow."""
        is_stuck = bool(sure_lease) and not is_following
        self.stuck_ms = self.stuck_ms + passed_ms if is_stuck else 0
        self.freshness.note_stream(passed_ms, has_stream=bool(sure_lease) and is_following)

    # --- requests with a stamp --------------------------------------------------------------

    def begin(self, view: NodeRing, text: str, sure_lease: int) -> Begun:
        """Begin to answer the request with the stamp ``text``, before the program touches its
        data (rules 10 and 12). Raises :class:`RefusalError`."""
        try:
            request = request_in(text, self.cluster)
        except StampError as error:
            raise RefusalError(str(error)) from error
        self._check_meant(request)
        self.heard = max(self.heard, request.stamp)
        self.freshness.hear(request.stamp, view.slot)
        if request.complaint is not None:
            self.complaints[request.complaint.node] = request.complaint
            self.accused.add(request.complaint.node)
        if request.kind == "copy":
            self.giving = request.id
        is_sure = (
            request.kind == "read"
            and not self._why_no_read(view, request.token, sure_lease)
            and not self._must_confirm(view, request.token)
        )
        return Begun(request, text, is_sure, self.deletions)

    def end(self, view: NodeRing, begun: Begun, label: str) -> str:
        """The stamp of the answer. The program has stored or read, and has then found ``label``
        with its data. Raises :class:`RefusalError`."""
        self.show_label(label, begun.request.lease)
        self._check_meant(begun.request)
        if begun.request.kind == "write":
            self.stored = max(self.stored, begun.request.stamp)
        elif begun.request.id == self.giving:
            self.giving = ""
        is_sure = begun.is_sure and begun.deletions == self.deletions
        return answer_text(StampedAnswer(max(self.heard, view.stamp), is_sure), begun.text)

    def _check_meant(self, request: StampedRequest) -> None:
        if request.to != self.name:
            raise RefusalError(f"This is {self.name}, and the request is for {request.to!r}")
        if request.lease != self.lease:
            raise RefusalError(f"{self.name} is no longer on the lease that the request names")
        if not self.is_working:
            raise RefusalError(f"{self.name} does not answer: {self.fault or 'it is starting'}")

    # --- what rests on the lease ------------------------------------------------------------

    def begin_reading(self, view: NodeRing, token: int, sure_lease: int) -> BegunRead:
        """Begin a read without a stamp of the key with ``token``. Raises :class:`RefusalError`."""
        if why := self._why_no_read(view, token, sure_lease):
            raise RefusalError(why)
        return BegunRead(self.lease, self.deletions, self._must_confirm(view, token))

    def end_reading(self, begun: BegunRead, label: str) -> None:
        """Raise :class:`RefusalError` unless what the program has read may be answered. It has then
        found ``label`` with its data."""
        self.show_label(label, begun.lease)
        if begun.deletions != self.deletions:
            raise RefusalError(
                f"{self.name} has begun to delete ranges during this read. Ask again"
            )
        if begun.lease != self.lease or self.fault:
            raise RefusalError(f"{self.name} has gone down during this read. Ask another owner")

    def _why_no_read(self, view: NodeRing, token: int, sure_lease: int) -> str:
        """Why it may lack a write of the key with ``token`` (rule 3); "" if it has all."""
        if not self.is_awaited(view, sure_lease):
            return f"{self.name} does not answer: {self.fault or NO_LEASE}"
        if self.name not in view.layout.ring.replicas_at(token) or not view.is_current(self.name):
            return f"{self.name} is not a current owner of this key. Ask one that is"
        return ""

    def _must_confirm(self, view: NodeRing, token: int) -> bool:
        """Whether its lease is not enough for a read, because writes may have stopped coming to it
        unnoticed: by a plan (rule 9), after a fault (rule 14), or while its clock stood still."""
        if self.confirms_reads or view.is_losing(self.name, token):
            return True
        return is_on_probation(view, view.members[self.name])

    def must_ask_voters(self, view: NodeRing) -> bool:
        """Whether its lease is not enough to acknowledge a write without stamps, because copies
        may not wait for it (rules 4 and 9)."""
        return self.carries_stamps or view.is_leaving(self.name)

    def why_no_acknowledgment(
        self, view: NodeRing, key: str | bytes, written: Iterable[Member], sure_lease: int
    ) -> str:
        """Why a write without stamps, which the members ``written`` have, is not safe yet (rule
        2); "" if it is."""
        if not self.is_awaited(view, sure_lease):
            return NO_LEASE
        missing = [each.id for each in view.missing(key, written)]
        return view.why_too_few(key) or (f"it is not at {named(missing)}" if missing else "")
