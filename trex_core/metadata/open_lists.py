"""Keeps the states from which clients are reading long lists, so that each list shows one slot.

A list is read in pages, and the state changes between them. So a voter keeps the state of the first
page until the last page has been read. This is cheap, because a state is immutable and shares
everything that has not changed with its successors.

States are looked up by slot. All replicas have the same state in a slot, so a page is right even if
its request was repeated or went to another voter. If the state is gone, the client starts again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, get_args

import msgspec

from trex_paxos.core.metadata.commands import (
    CommandError,
    ListGone,
    ListQuestion,
    decode_question,
    encode_reply,
)
from trex_paxos.core.metadata.state import MetadataState

IDLE_S_MAX: Final = 30
"""A state is dropped if no page has been read from it for this many seconds."""
STATES_MAX: Final = 1024
"""Maximum number of kept states. Beyond that, the least recently read state is dropped."""

_TAGS: Final = frozenset(bytes([each.__struct_config__.tag]) for each in get_args(ListQuestion))
_page: Final = msgspec.msgpack.Decoder(tuple[int, msgspec.Raw, bool] | None)
"""Decodes any page as (tag, rows, more), without the cost of decoding its rows."""


def list_at(query: bytes) -> int | None:
    """The field ``at`` of an encoded question for a page; None for any other bytes."""
    if query[1:2] not in _TAGS:  # spares other reads the decoding
        return None
    try:
        question = decode_question(query)
    except CommandError:
        return None
    return question.at if isinstance(question, ListQuestion) else None


class _Kept(msgspec.Struct):
    """A state, and the number of unfinished ``lists`` that read it. Repeated requests can make that
    number wrong, which only delays the cleanup or restarts a list."""

    state: MetadataState
    lists: int = 0
    idle_s: int = 0


class OpenLists:
    """The states that one voter keeps for unfinished lists."""

    def __init__(self) -> None:
        self._kept: dict[int, _Kept] = {}
        """By slot, with the least recently read state first."""

    def __len__(self) -> int:
        return len(self._kept)

    def page(
        self, at: int, slot: int, state: MetadataState, read: Callable[[MetadataState], bytes]
    ) -> tuple[int, bytes]:
        """Answer a question for a page as of slot ``at``, or for a first page if ``at`` is 0.

        ``state`` is the replica's state in its newest ``slot``, and ``read`` returns the encoded
        page of a state. Returns the slot of the reply, and the encoded reply.
        """
        wanted = at or slot
        kept = self._kept.pop(wanted, None)
        if kept is None and wanted != slot:
            return slot, encode_reply(ListGone())
        if kept is None or not at:
            kept = _Kept(state, 1 if kept is None else kept.lists + 1)
        reply = read(kept.state)
        page = _page.decode(reply)
        is_last = page is None or not page[2]
        if lists := kept.lists - is_last:
            self._kept[wanted] = _Kept(kept.state, lists)
            if len(self._kept) > STATES_MAX:
                del self._kept[next(iter(self._kept))]
        return wanted, reply

    def each_second(self) -> None:
        """Drop the states of lists that their clients have abandoned."""
        for slot, kept in list(self._kept.items()):
            kept.idle_s += 1
            if kept.idle_s > IDLE_S_MAX:
                del self._kept[slot]
