"""The actions of a node's background work, and their outcomes.

Each action says what its outcome is. Any action may have the outcome :class:`Failed` instead.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from trex_paxos.core.metadata.commands import Member, Txn
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.view import NodeRing

Pairs: TypeAlias = tuple[tuple[int, int], ...]
"""The pairs of a ``TokenRanges``."""


class Wait(msgspec.Struct, frozen=True):
    """Nothing is to be done until the ring or the process changes, ``ms`` have passed (None: no
    limit), or the view reaches ``slot`` (0: none). It has no outcome. ``why`` is for people."""

    ms: int | None = None
    slot: int = 0
    why: str = ""


class Send(msgspec.Struct, frozen=True):
    """Send ``txn`` to the voters. Outcome: :class:`Sent`. If it holds, log ``event``, if any."""

    txn: Txn
    event: str = ""
    why: str = ""


class Sent(msgspec.Struct, frozen=True):
    """A transaction ran in ``slot``. It ``held`` if its comparisons did."""

    slot: int
    held: bool


class Grant(msgspec.Struct, frozen=True):
    """Grant a lease, and renew it from now on in place of any earlier one. Outcome: its id."""


class AskVoters(msgspec.Struct, frozen=True):
    """Wait until the view has all that was committed before. Outcome: None."""


class ReadRing(msgspec.Struct, frozen=True):
    """Read the ring from the voters, without the listener. Outcome: that view."""


class AskApplied(msgspec.Struct, frozen=True):
    """Ask a voter whether ``members`` have applied ``slot``, and give them about a second. Outcome:
    the names of those that have not."""

    slot: int
    members: tuple[Member, ...]


class SourceCopy(msgspec.Struct, frozen=True, array_like=True):
    """A copy of ``ranges`` from the node ``source`` while it is on ``lease``. The request carries
    ``stamp``, unless that is empty."""

    source: str
    lease: int
    ranges: Pairs
    stamp: str = ""


class Copy(msgspec.Struct, frozen=True):
    """Have the program make ``copies``. Outcome: :class:`Copied`."""

    copies: tuple[SourceCopy, ...]


class Copied(msgspec.Struct, frozen=True):
    """By source: the stamp of the answer to each copy that is stored ("" if it had none), and the
    error of each that has failed. A copy that was given up is in neither."""

    answers: dict[str, str]
    errors: dict[str, str]


class AskPeer(msgspec.Struct, frozen=True):
    """Have the program make the copy ``question``. Outcome, only after the call's real end: the
    stamp of the answer."""

    question: SourceCopy


class Delete(msgspec.Struct, frozen=True):
    """Have the program delete ``ranges``. Outcome, only after its real end: None."""

    ranges: TokenRanges


class LoadLabel(msgspec.Struct, frozen=True):
    """Have the program read the label from its data. Outcome: the text; "" if there is none."""


class SaveLabel(msgspec.Struct, frozen=True):
    """Have the program store the label ``text`` with its data. Outcome: None."""

    text: str


class Refuse(msgspec.Struct, frozen=True):
    """This process cannot be the node. ``reason`` is one of ``Reason``. At its start it ends with
    that error. Later, the outcome is :class:`Failed`, and it tries again."""

    reason: str
    why: str


class Failed(msgspec.Struct, frozen=True):
    """An action has failed, or its outcome is unknown."""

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
