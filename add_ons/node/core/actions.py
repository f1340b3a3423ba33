"""The actions of a node's background work, and their outcomes.

Each action names its outcome. Any action may have the outcome :class:`Failed` instead.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from trex_paxos.core.metadata.commands import Member, Txn
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.view import NodeRing

Pairs: TypeAlias = tuple[tuple[int, int], ...]
"""Token ranges as plain pairs of numbers, as a ``TokenRanges`` yields them."""


class Wait(msgspec.Struct, frozen=True):
    """Do nothing until the ring or the process changes, or a time or a slot is reached.

    The wait ends after ``ms`` (None: no limit), or when the view reaches ``slot`` (0: none). This
    action has no outcome. ``why`` is an explanation for people.
    """

    ms: int | None = None
    slot: int = 0
    why: str = ""


class Send(msgspec.Struct, frozen=True):
    """Send ``txn`` to the voters.

    Outcome: :class:`Sent`. If the transaction's comparisons hold, log ``event``, if any.
    """

    txn: Txn
    event: str = ""
    why: str = ""


class Sent(msgspec.Struct, frozen=True):
    """A transaction ran in ``slot``. ``held`` is True if the transaction's comparisons held."""

    slot: int
    held: bool


class Grant(msgspec.Struct, frozen=True):
    """Grant a lease, and from now on renew that lease in place of any earlier lease.

    Outcome: the id of the new lease.
    """


class AskVoters(msgspec.Struct, frozen=True):
    """Wait until the view has all that was committed before this action. Outcome: None."""


class ReadRing(msgspec.Struct, frozen=True):
    """Read the ring from the voters, without the listener.

    Outcome: the voters' view of the ring.
    """


class AskApplied(msgspec.Struct, frozen=True):
    """Ask a voter whether ``members`` have applied ``slot``, and give them about a second.

    Outcome: the names of the members that have not applied the slot.
    """

    slot: int
    members: tuple[Member, ...]


class SourceCopy(msgspec.Struct, frozen=True, array_like=True):
    """A request to copy ``ranges`` from the node ``source``, which must be on ``lease``.

    The text ``stamp``, unless empty, is sent along for TRex at the source to check.
    """

    source: str
    lease: int
    ranges: Pairs
    stamp: str = ""


class Copy(msgspec.Struct, frozen=True):
    """Have the user's program copy token ranges from other nodes, as ``copies`` says.

    Outcome: :class:`Copied`.
    """

    copies: tuple[SourceCopy, ...]


class Copied(msgspec.Struct, frozen=True):
    """The outcome of :class:`Copy`, by the name of each source.

    For each copy that is stored, ``answers`` has the stamp: the text that the source sent back for
    TRex ("" if there was none). ``errors`` has the error of each copy that has failed. A copy that
    was given up is in neither.
    """

    answers: dict[str, str]
    errors: dict[str, str]


class AskPeer(msgspec.Struct, frozen=True):
    """Have the program send the copy request ``question``, only to learn how new a peer's view of
    the ring is.

    Outcome, only after the program's call has really ended: the answer's stamp, a text that says
    so.
    """

    question: SourceCopy


class Delete(msgspec.Struct, frozen=True):
    """Have the program delete ``ranges``.

    Outcome, only after the deletion has really ended: None.
    """

    ranges: TokenRanges


class LoadLabel(msgspec.Struct, frozen=True):
    """Have the program read the label, the text stored with the data that identifies the disk.

    Outcome: the label; "" if missing.
    """


class SaveLabel(msgspec.Struct, frozen=True):
    """Have the program store ``text``, which identifies the disk, with the data. Outcome: None."""

    text: str


class Refuse(msgspec.Struct, frozen=True):
    """This process cannot be the node. ``reason`` is one of ``Reason``.

    A process that is starting ends with that error. Later, the outcome is :class:`Failed`, and the
    process tries again.
    """

    reason: str
    why: str


class Failed(msgspec.Struct, frozen=True):
    """An action has failed, or the action's outcome is unknown."""

    why: str


Action: TypeAlias = (
    Wait
    | Send
    | Grant
    | AskVoters
    | ReadRing
    | AskApplied
    | AskPeer
    | Copy
    | Delete
    | LoadLabel
    | SaveLabel
    | Refuse
)
Outcome: TypeAlias = Sent | Copied | Failed | NodeRing | tuple[str, ...] | int | str | None
