"""The events (*deliveries*) that a listener's subscription or a client's watch yields."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Generic, TypeAlias, TypeVar, get_args, get_type_hints

import msgspec

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.commands import Change, Row

KINDS: Final[tuple[str, ...]] = get_args(get_type_hints(Change)["kind"])
"""The kinds of row that can change."""


class SlotChanges(msgspec.Struct, frozen=True):
    """The changes that one slot of the log has made, as yielded by a subscription or a watch.

    ``writer`` is the name in the certificate that wrote the changes, and ``caller`` is the name on
    whose behalf a listener's port wrote them. Each is None if there is no such name, or the name is
    not known.
    """

    slot: int
    changes: tuple[Change, ...]
    writer: str | None = None
    caller: str | None = None


class Reset(msgspec.Struct, frozen=True):
    """A notice that the slots from ``from_slot + 1`` to ``to_slot`` were skipped. ``changes`` is
    the exact difference between the states at ``from_slot`` and ``to_slot``, without the steps
    between."""

    from_slot: int
    to_slot: int
    changes: tuple[Change, ...]


class Lagged(msgspec.Struct, frozen=True):
    """A notice that the subscriber was too slow: the changes of the slots ``from_slot`` ..
    ``to_slot`` are no longer kept. The subscription continues after ``to_slot``. To get the state,
    read ``listener.state``, or subscribe again with ``since=0``."""

    from_slot: int
    to_slot: int


class Progress(msgspec.Struct, frozen=True):
    """A bookmark: everything up to ``slot``, the newest slot known to be committed, was
    delivered."""

    slot: int


Delivery: TypeAlias = SlotChanges | Reset | Lagged | Progress
"""What a subscription or a watch yields."""

if TYPE_CHECKING:  # the deliveries of one kind of row; at run time they have the classes above
    R_co = TypeVar("R_co", bound=Row, covariant=True)

    class ChangeOf(Change, Generic[R_co], frozen=True):
        """A :class:`Change` of a known kind."""

        old: R_co | None
        new: R_co | None

    class SlotChangesOf(SlotChanges, Generic[R_co], frozen=True):
        """:class:`SlotChanges` of a known kind."""

        changes: tuple[ChangeOf[R_co], ...]

    class ResetOf(Reset, Generic[R_co], frozen=True):
        """A :class:`Reset` of a known kind."""

        changes: tuple[ChangeOf[R_co], ...]

    DeliveryOf: TypeAlias = SlotChangesOf[R_co] | ResetOf[R_co] | Lagged | Progress


class CompactedError(LookupError, BaseTrexError):
    """The changes since the requested slot are no longer kept. ``first_slot`` is the oldest slot
    that is available."""

    def __init__(self, since: int, first_slot: int) -> None:
        super().__init__(
            f"changes since slot {since} are not kept; the first slot available is {first_slot}. "
            "Read listener.state and subscribe from its slot, or subscribe with since=0"
        )
        self.first_slot = first_slot
        self._since = since

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self._since, self.first_slot), vars(self)


def check_kind(kind: str | None) -> None:
    """Raise ``ValueError`` unless ``kind`` is one of KINDS, or None for all of them."""
    if kind is not None and kind not in KINDS:
        raise ValueError(f"there are no changes of kind {kind!r}. Use one of {', '.join(KINDS)}")


def why_ahead(since: int, newest: int) -> str:
    """The warning for a watch that begins after ``since``, which is beyond the ``newest`` slot."""
    return (
        f"Slot {since} is beyond the newest known slot, {newest}. Nothing will be shown until the "
        "cluster has passed it. If the slot number comes from another cluster, start again from "
        "slot 0"
    )
