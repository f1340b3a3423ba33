"""The states of the part ``holding``, and the tables of their transitions.

``Holding`` is two small machines. Views and outcomes become events, and a state changes
only by :func:`after`. An event that has no row for the present state is a bug, and raises.

:class:`Phase` is the way to a lease. A node goes round once for each return::

    NEW
     | STARTED
     v
    CATCHING_UP <-----------+---------------------------------------+
     | CAUGHT_UP            | HOLD_FAILED                           |
     v                      |                                       |
    TRYING -----------------+                                       |
     |  |  ^                                                        |
     |  |  +---- WAIT_ENDED ----+                                   |
     |  +------- WAIT_BEGAN --> WAITING                             |
     | HOLD_APPLIED                                                 |
     v                                                              |
    HELD -------------------------------------------- LEASE_LOST ---+
        |  ^                                                        |
        |  +---- SAVE_BEGAN --------+                               |
        +------- DISK_CONFIRMED --> MAY_LABEL ------- LEASE_LOST ---+

:class:`Standing` remembers what the process has been, across leases. It never goes back::

    Standing:   STARTING -- FAULT_FOUND --> KEPT_OUT -- HOLD_APPLIED --> JOINED
                    +------------------- HOLD_APPLIED ---------------------^

``metadata.nodes`` lists the rules that the rows cite.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final, TypeAlias, TypeVar

from trex_paxos.core.errors import BaseTrexError


class TransitionError(BaseTrexError):
    """An event has come in a state without a transition for that event. This is a bug in TRex."""


class Phase(Enum):
    """How far the process is on the way to a lease."""

    NEW = auto()
    """The process has decided nothing yet."""
    CATCHING_UP = auto()
    """An attempt has begun. The view may still lack what the voters have committed."""
    TRYING = auto()
    """The process checks the disk and its label, grants a lease, and sends the transaction that
    puts the node on that lease.
    """
    WAITING = auto()
    """The attempt waits: for another process to end, after a fault, or for a deletion. A node that
    a plan has removed waits for ever."""
    HELD = auto()
    """The log has put the node on the lease."""
    MAY_LABEL = auto()
    """The node is on the lease, and has just seen that the disk is still the expected one. So a new
    label, which identifies the disk, may be stored.
    """


class Standing(Enum):
    """How the start of the process has ended."""

    STARTING = auto()
    """The start has not ended. A refusal now ends the process."""
    KEPT_OUT = auto()
    """The process could be the node, but the node was taken out of the writes."""
    JOINED = auto()
    """The log has put the node on a lease of this process at least once."""


class Event(Enum):
    """What ``Holding`` has seen or decided."""

    STARTED = auto()
    """``Holding`` is asked for its first action."""
    CAUGHT_UP = auto()
    """The view has all that the voters had committed when the attempt began."""
    WAIT_BEGAN = auto()
    WAIT_ENDED = auto()
    HOLD_APPLIED = auto()
    HOLD_FAILED = auto()
    """The transaction that puts the node on the lease has failed its comparisons, or its outcome is
    unknown.
    """
    DISK_CONFIRMED = auto()
    """The disk needs a new label, and still has the old label that the process expects."""
    SAVE_BEGAN = auto()
    """The program is asked to store the new label."""
    LEASE_LOST = auto()
    """The node was put on the lease, and a later view of the ring no longer shows it there."""
    FAULT_FOUND = auto()
    """A fault report or an operator keeps the node out of the writes for now."""


State = TypeVar("State", Phase, Standing)
Table: TypeAlias = Mapping[tuple[State, Event], State]

PHASES: Final[Table[Phase]] = {
    # ST14 and ST15: an old view may lack a report, or the disk on which the node ran last.
    (Phase.NEW, Event.STARTED): Phase.CATCHING_UP,
    (Phase.CATCHING_UP, Event.CAUGHT_UP): Phase.TRYING,
    # ST15: another disk may be mounted during a wait, so the label is read again afterwards.
    (Phase.TRYING, Event.WAIT_BEGAN): Phase.WAITING,
    (Phase.WAITING, Event.WAIT_ENDED): Phase.TRYING,
    # ST4: a hold begins an epoch. An unanswered hold may have begun an epoch too, which only a
    # new view can show.
    (Phase.TRYING, Event.HOLD_APPLIED): Phase.HELD,
    (Phase.TRYING, Event.HOLD_FAILED): Phase.CATCHING_UP,
    # ST15: one look at the disk allows one try to store the label.
    (Phase.HELD, Event.DISK_CONFIRMED): Phase.MAY_LABEL,
    (Phase.MAY_LABEL, Event.SAVE_BEGAN): Phase.HELD,
    # ST1: a node without a lease is down but keeps its ranges, and so begins a return.
    (Phase.HELD, Event.LEASE_LOST): Phase.CATCHING_UP,
    (Phase.MAY_LABEL, Event.LEASE_LOST): Phase.CATCHING_UP,
}

STANDINGS: Final[Table[Standing]] = {
    # ST14: a node may be kept out for long, and the program's start must not fail for that.
    (Standing.STARTING, Event.FAULT_FOUND): Standing.KEPT_OUT,
    (Standing.KEPT_OUT, Event.FAULT_FOUND): Standing.KEPT_OUT,
    (Standing.JOINED, Event.FAULT_FOUND): Standing.JOINED,
    # ST15: from the first hold on, the process knows which disk the log has for the node.
    (Standing.STARTING, Event.HOLD_APPLIED): Standing.JOINED,
    (Standing.KEPT_OUT, Event.HOLD_APPLIED): Standing.JOINED,
    (Standing.JOINED, Event.HOLD_APPLIED): Standing.JOINED,
}


def after(table: Table[State], state: State, event: Event) -> State:
    """The state to which ``event`` leads from ``state``. Raises :class:`TransitionError` if
    ``table`` has no such transition.
    """
    if (state, event) not in table:
        raise TransitionError(
            f"A node in the state {state.name} cannot take the event {event.name}. "
            "This is a bug in TRex. Please report it"
        )
    return table[state, event]
