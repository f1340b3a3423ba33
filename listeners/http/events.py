"""Streams changes to the state as server-sent events, so that a client can follow without gaps.

An event's id is its slot, which a client uses to resume. Every stream begins with an id. Recent
changes come from memory, and older ones from the listener's store. While nothing is changing,
heartbeats advance the client's last event id, and say how old the listener's data may be.

The client receives the whole state in one ``reset`` event, and continues from there, in three
cases: neither memory nor the store has the changes, the listener jumps to a snapshot, or the client
asks to start with the whole state.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from typing import Final

import anyio
import anyio.lowlevel

from trex_paxos.core.metadata.commands import Change, Row, RowKind
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.changes import CompactedError, Lagged, Reset, SlotChanges, Subscription
from trex_paxos.listeners.http import responses
from trex_paxos.listeners.http.age import own_age
from trex_paxos.listeners.http.history import NotStoredError, StoredChanges
from trex_paxos.listeners.http.parameters import Since
from trex_paxos.listeners.http.watch import LOOKED_MAX, Watch
from trex_paxos.listeners.listener import Listener, ListenerStoppedError, replica_of
from trex_paxos.listeners.reads import NotReadyError
from trex_paxos.runtime.http.read_access import ReadAccess

EVENTS: Final = "text/event-stream"
HEARTBEAT_S: Final = 15.0
"""The longest silence on a stream, in seconds."""
PACE_S: Final = 0.02
"""Pause after a stream has sent all available changes, in seconds. Under load the pause lets many
changes go out together."""
RETRY_MS: Final = 1000
"""How long a browser waits before it connects again."""
_LINE_BREAKS: Final = {chr(code).encode(): b"\\u%04x" % code for code in (0x85, 0x2028, 0x2029)}
"""Characters that JSON allows in a string, but at which some clients split lines; and their
escapes."""


async def events(
    watch: Watch, stored: StoredChanges, since: int, about: Since, access: ReadAccess
) -> AsyncIterator[bytes]:
    """An event stream of the changes after slot ``since`` (0: the whole state first) that match
    ``about`` and are readable with ``access``. The stream ends when the listener is closed or
    has failed. The client then connects again, and is told why.

    If the listener has just started, the stream itself waits until the listener is ready, because a
    browser does not reconnect after an error response.
    """
    yield b"retry: %d\nid: %d\n\n" % (RETRY_MS, since)
    try:
        while not await watch.is_ready(about.read):
            yield b": no voter was heard yet\n\n"
        while (is_ours := await watch.is_ours(since)) is None:
            yield b": the voters have not confirmed this slot yet\n\n"
        async for piece in _following(watch, stored, since if is_ours else 0, about, access):
            yield piece
    except ListenerStoppedError, NotReadyError:
        pass
    except Exception as error:
        if error is not replica_of(watch.listener).failure:
            raise


async def _following(
    watch: Watch, stored: StoredChanges, since: int, about: Since, access: ReadAccess
) -> AsyncIterator[bytes]:
    """The events and heartbeats after ``since``, a slot that the listener has reached."""
    listener, kind, prefix = watch.listener, about.kind, about.prefix

    def wanted(change: Change) -> bool:
        return (
            kind in (None, change.kind) and change.key.startswith(prefix) and access.shows(change)
        )

    changes, gap = _resumed(listener, since) if since else (None, None)
    sent_s, looked, held = anyio.current_time(), 0, bytearray()
    while True:
        if changes is None:
            changes = listener.changes(listener.applied)
            whole = map(responses.change, _whole(listener.state, kind, prefix, access))
            parts = event("reset", listener.applied, whole)
        else:
            delivery, gap = gap or changes.take(), None
            match delivery:
                case SlotChanges(slot, changed, writer, caller):
                    looked += 1
                    if looked % LOOKED_MAX == 0:
                        await anyio.lowlevel.checkpoint()
                    if not any(map(wanted, changed)):
                        continue
                    shown = map(responses.change, filter(wanted, changed))
                    parts = event("change", slot, shown, (writer, caller))
                case Reset():
                    changes = None
                    continue
                case Lagged():
                    try:
                        async for page in stored.pages(delivery, about, access):
                            held += b"".join(p for each in page for p in event("change", *each))
                            yield bytes(held)
                            held.clear()
                    except NotStoredError:
                        changes = None
                    continue
                case _ if held:  # no further change is available now
                    yield bytes(held)
                    held.clear()
                    sent_s = anyio.current_time()
                    await anyio.sleep(PACE_S)
                    continue
                case _:
                    if await watch.wait_for_change(
                        wanted, sent_s + HEARTBEAT_S - anyio.current_time()
                    ):
                        continue
                    age = own_age(listener).encode()  # browsers ignore this field
                    parts = iter((b": heartbeat\nid: %d\nage: %s\n\n" % (changes.slot, age),))
        for part in parts:
            held += part
            if len(held) >= responses.PIECE_BYTES:
                yield bytes(held)
                held.clear()
                await anyio.lowlevel.checkpoint()


def _resumed(listener: Listener, since: int) -> tuple[Subscription, Lagged | None]:
    """A subscription from as near to ``since`` as memory allows, and the gap between ``since`` and
    the subscription's start (None if there is no gap)."""
    try:
        return listener.changes(since), None
    except CompactedError as error:
        return listener.changes(error.first_slot - 1), Lagged(since + 1, error.first_slot - 1)


def event(
    name: str, slot: int, changes: Iterable[responses.ChangeShown], names: Sequence[str | None] = ()
) -> Iterator[bytes]:
    """The server-sent event ``name`` with the ``changes`` of ``slot``, in pieces. ``names`` are
    those of the writer (the client that sent the command) and of the caller for whom the writer
    acted, if known. The JSON has no line breaks, so no string in the JSON can end the event."""
    named = zip((b',"writer":', b',"caller":'), names, strict=False)
    who = b"".join(field + responses.encode(each) for field, each in named if each)
    head = b'event: %s\nid: %d\ndata: {"slot":%d,"changes":[' % (name.encode(), slot, slot)
    return map(_in_one_line, responses.pieces(head, changes, b"]%s}\n\n" % who))


def _in_one_line(piece: bytes) -> bytes:
    if not piece.isascii():
        for line_break, escaped in _LINE_BREAKS.items():
            piece = piece.replace(line_break, escaped)
    return piece


def _whole(
    state: MetadataState, kind: str | None, prefix: str, access: ReadAccess
) -> Iterator[Change]:
    """All rows of ``state`` that are readable with ``access`` and match ``kind`` (None: any) and
    ``prefix``, as insertions."""
    keys, ids = access.names(state.keys, prefix), access.names(state.ids, prefix)
    rows: tuple[tuple[RowKind, Callable[[], Iterable[tuple[str, Row]]]], ...] = (
        ("config", lambda: ((key, state.config[key]) for key in keys)),
        ("member", lambda: ((each, state.members[each]) for each in ids)),
        ("lease", lambda: ((str(each), state.leases[each]) for each in sorted(state.leases))),
        (
            "claim",
            lambda: ((str(each), state.claims.rows[each]) for each in sorted(state.claims.rows)),
        ),
    )
    for name, all_of in rows:
        if kind in (None, name):
            for key, row in all_of():
                if key.startswith(prefix) and access.shows(change := Change(name, key, None, row)):
                    yield change
