"""What one process knows about itself as a node, and how the process answers requests.

``sure_lease`` is always the lease that the process surely holds by its own clock, or 0. The caller
must read that clock after taking the view. While the lease is held, the other nodes wait for this
node, so the view then lacks nothing that matters.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.faults import is_on_probation
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.nodes.status import NodeStatus, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node.core.freshness import Freshness
from trex_paxos.node.core.stamps import (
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
    """The state of a peer's ``request`` while this node answers it. ``text`` is the encoded
    request.

    ``is_sure`` is True for a read that needed no confirmation when the answer began. ``deletions``
    is how often the node had begun to delete ranges by then.
    """

    request: StampedRequest
    text: str
    is_sure: bool
    deletions: int


class BegunRead(msgspec.Struct, frozen=True):
    """The state of a running read that relies on the node's lease: that ``lease``, and how many
    ``deletions`` of ranges the node had begun before the read.

    With ``asks_voters``, the process must wait until the view has all that the voters have
    committed, and then begin the read once more.
    """

    lease: int
    deletions: int
    asks_voters: bool


class NodeProcess(msgspec.Struct):
    """The state of the process that runs as the node ``name`` in ``cluster``.

    With ``confirms_reads``, no read at this node relies on a clock. ``salt`` is a random text. Only
    one thread at a time may change this object.
    """

    name: str
    cluster: bytes
    salt: str
    confirms_reads: bool = False
    lease: int = 0
    """The lease on which this process is the node, or is about to be; 0 between two leases."""
    label: str = ""
    """The text that identifies the node's disk; "" until that text is stored with the data."""
    heard: int = 0
    """The newest slot with a change of the nodes that any request to this process has reported.
    Answers pass this slot on (ST10).
    """
    fault: str = ""
    """Why the process has given up :attr:`lease`, and answers nothing more on that lease; "" if the
    lease is not given up.
    """
    has_lost_data: bool = False
    """True if the program has reported a loss of data since the process last took a lease."""
    is_stepping_down: bool = False
    """True if the node has asked to be taken off the lease, so other nodes may no longer wait for
    this node.
    """
    down_slot: int = 0
    """A slot at which, by the voters' own answer, the node was off its lease. A stuck view never
    shows that.
    """
    is_removed: bool = False
    stuck_ms: int = 0
    """For how long the node's listener has not followed the log, although the lease was renewed."""
    complaints: dict[str, Complaint] = {}
    """Complaints from writers that this process has not passed on yet, by the accused node."""
    accused: set[str] = set()
    """The nodes of which writers have ever complained to this process."""
    stored: int = 0
    """The newest stamp (the slot of a change of the nodes that the writer knew) of any write that
    the program has stored.
    """
    giving: str = ""
    """The id of the last request for a copy, until the program has answered that request."""
    deletions: int = 0
    """How often the program has begun to delete ranges."""
    is_deleting: bool = False
    copies: int = 0
    """How many calls of the program's ``copy`` have not ended, including calls that
    were given up.
    """
    layout: tuple[RingLayout, int] | None = None
    """The ring's layout, and the slot at which this process first saw that layout."""
    tidied: RingLayout | None = None
    """The layout for which the node has nothing more to delete."""
    freshness: Freshness = msgspec.field(default_factory=Freshness)

    @property
    def is_working(self) -> bool:
        """True if the process answers requests and makes copies on :attr:`lease`."""
        return bool(self.lease and not self.fault and self.label)

    def row_in(self, view: NodeRing) -> Member | None:
        """The node's member record in ``view``, if the node is on :attr:`lease` there; otherwise
        None.
        """
        row = view.members.get(self.name)
        return row if row is not None and self.lease and row.lease == self.lease else None

    def is_awaited(self, view: NodeRing, sure_lease: int) -> bool:
        """True if the log surely still lists this node as live, so that other nodes wait for it.

        ``sure_lease`` is the lease that the process surely holds by its own clock, or 0.
        """
        if self.is_stepping_down or not self.is_working:
            return False
        row = self.row_in(view)
        return row is not None and row.lease == sure_lease

    def status_in(self, view: NodeRing) -> NodeStatus | Literal["removed"]:
        """The node's status, as reported to the user's program. A node that cannot catch up with a
        peer's newer view of the ring is "down" (ST16). So is one that knows that it was taken
        out of the writes after ``view`` (ST14).
        """
        row = self.row_in(view) if view.slot >= self.down_slot else None
        if row is not None and self.is_working and not self.freshness.is_stale(view.slot):
            return status_of(row)
        return "removed" if self.is_removed else "down"

    # --- events -----------------------------------------------------------------------------

    def give_up(self, why: str) -> None:
        """Stop answering on this lease. The node goes down, and then tries to return (ST14).
        Only the first reason ``why`` is kept.
        """
        self.fault = self.fault or why

    def lose_data(self) -> None:
        """Record that the data is gone. The node returns with a new disk (ST15)."""
        self.has_lost_data = True
        self.give_up(DATA_GONE)

    def show_label(self, text: str, lease: int) -> None:
        """Give up the lease if the disk's label has changed or is gone.

        ``text`` is the label that the program has just found with the data, while working under
        ``lease``. A result from an earlier lease is ignored.
        """
        if lease == self.lease and self.is_working and text != self.label:
            self.give_up(OTHER_LABEL if text else DATA_GONE)

    def note_stream(self, passed_ms: int, *, is_following: bool, sure_lease: int) -> None:
        """Record whether the listener follows the log, ``passed_ms`` after the last call.

        ``sure_lease`` is the lease that the process surely holds, or 0. A node without a lease does
        not count as stuck: the voters may be away, and then no listener can follow.
        """
        is_stuck = bool(sure_lease) and not is_following
        self.stuck_ms = self.stuck_ms + passed_ms if is_stuck else 0
        self.freshness.note_stream(passed_ms, has_stream=bool(sure_lease) and is_following)

    # --- requests with a stamp --------------------------------------------------------------

    def begin(self, view: NodeRing, text: str, sure_lease: int) -> Begun:
        """Check and record a peer's request, before the program touches the data (ST10 and ST12).

        ``text`` is the request's stamp, which names the receiver and says how new the sender's view
        of the ring is. ``sure_lease`` is the lease that the process surely holds, or 0. Returns the
        state to pass to :meth:`end`. Raises :class:`RefusalError` if the stamp is invalid or for
        another process, or if this node does not answer now.
        """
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
        """End a peer's request, and return the stamp: the text to send back with the answer.

        The program has stored or read, and has then found ``label``, which identifies the disk,
        with the data. Raises :class:`RefusalError` if the label or the lease has changed meanwhile.
        """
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
        """Begin a read, relying on the lease, of the key at the ring position ``token``.

        ``sure_lease`` is the lease that the process surely holds, or 0. Returns the state to pass
        to :meth:`end_reading`. Raises :class:`RefusalError` if this node may lack a write of the
        key.
        """
        if why := self._why_no_read(view, token, sure_lease):
            raise RefusalError(why)
        return BegunRead(self.lease, self.deletions, self._must_confirm(view, token))

    def end_reading(self, begun: BegunRead, label: str) -> None:
        """Raise :class:`RefusalError` unless the result of the program's read may be returned:
        since ``begun``, the node must not have gone down or begun to delete ranges.

        ``label`` is the text that identifies the disk, as the program found it after reading.
        """
        self.show_label(label, begun.lease)
        if begun.deletions != self.deletions:
            raise RefusalError(
                f"{self.name} has begun to delete ranges during this read. Ask again"
            )
        if begun.lease != self.lease or self.fault:
            raise RefusalError(f"{self.name} has gone down during this read. Ask another owner")

    def _why_no_read(self, view: NodeRing, token: int, sure_lease: int) -> str:
        """Why this node may lack a write of the key at the ring position ``token``; "" if none can
        be missing.

        A read needs an up-to-date owner that surely holds its lease (ST3). ``sure_lease`` is the
        lease that the process surely holds, or 0.
        """
        if not self.is_awaited(view, sure_lease):
            return f"{self.name} does not answer: {self.fault or NO_LEASE}"
        if self.name not in view.layout.ring.replicas_at(token) or not view.is_current(self.name):
            return f"{self.name} is not a current owner of this key. Ask one that is"
        return ""

    def _must_confirm(self, view: NodeRing, token: int) -> bool:
        """True if the lease is not enough for a read, so that the answer must be confirmed.

        Writes may have stopped coming to this node unnoticed: because a change of the ring takes
        the key away (ST9), after a fault (ST14), or while the node's clock stood still.
        """
        if self.confirms_reads or view.is_losing(self.name, token):
            return True
        return is_on_probation(view, view.members[self.name])
