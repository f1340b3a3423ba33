"""Changes of the state as server-sent events, without a gap.

The id of an event is its slot, from which a client resumes. If the changes after that slot are no
longer kept, or if the client asks for it at the start, it gets the whole state in one ``reset``
event and continues from there. While nothing changes, heartbeats advance its id.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final

import anyio
import anyio.lowlevel

from trex_paxos.core.metadata.commands import Change, Row, RowKind
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.changes import CompactedError, Lagged, Reset, SlotChanges, Subscription
from trex_paxos.listeners.http import responses
from trex_paxos.listeners.http.resources import beginning
from trex_paxos.listeners.http.watch import LOOKED_MAX, Watch

HEARTBEAT_S: Final = 15.0
"""The longest silence on a stream, in seconds."""
PACE_S: Final = 0.02
"""Pause after a stream has sent all available changes, in seconds. Under load it lets many changes
go out together."""
RETRY_MS: Final = 1000
"""How long a browser waits before it connects again."""


async def events(
    watch: Watch, since: int | None, kind: str | None, prefix: str
) -> AsyncIterator[bytes]:
    """An endless event stream of the changes of ``kind`` (None: any) to keys that begin with
    ``prefix``, after slot ``since`` (0: the whole state first; None: from now on). Raises the error
    that stopped the listener.

    If the listener has just started, the stream itself waits for it, because a browser does not
    reconnect after an error response.
    """

    def wanted(change: Change) -> bool:
        return (kind is None or change.kind == kind) and change.key.startswith(prefix)

    yield b"retry: %d\n\n" % RETRY_MS
    listener = watch.listener
    while not await watch.is_ready():
        yield b": no voter was heard yet\n\n"
    since = listener.applied if since is None else since
    changes: Subscription | None = None
    if since and await watch.is_ours(since):
        with suppress(CompactedError):
            changes = listener.changes(since)
    sent_s, looked, held = anyio.current_time(), 0, bytearray()
    while True:
        if changes is None:
            changes = listener.changes(listener.applied)
            parts = event("reset", listener.applied, _whole(listener.state, kind, prefix))
        else:
            match changes.take():
                case SlotChanges(changes=changed) | Reset(changes=changed):
                    looked += 1
                    if looked % LOOKED_MAX == 0:
                        await anyio.lowlevel.checkpoint()
                    if not any(map(wanted, changed)):
                        continue
                    parts = event("change", changes.slot, filter(wanted, changed))
                case Lagged():
                    changes = None
                    continue
                case _ if held:  # that is all there is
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
                    parts = iter((b": heartbeat\nid: %d\n\n" % changes.slot,))
        for part in parts:
            held += part
            if len(held) >= responses.PIECE_BYTES:
                yield bytes(held)
                held.clear()
                await anyio.lowlevel.checkpoint()


def event(name: str, slot: int, changes: Iterable[Change]) -> Iterator[bytes]:
    """One event, in pieces. The JSON has no line breaks, so no string in it can end the event."""
    head = b'event: %s\nid: %d\ndata: {"slot":%d,"changes":[' % (name.encode(), slot, slot)
    return responses.pieces(head, map(responses.change, changes), b"]}\n\n")


def _whole(state: MetadataState, kind: str | None, prefix: str) -> Iterator[Change]:
    """All rows of ``state``, as insertions."""
    rows: tuple[tuple[RowKind, Callable[[], Iterable[tuple[str, Row]]]], ...] = (
        ("config", lambda: ((key, state.config[key]) for key in beginning(state.keys, prefix))),
        ("member", lambda: ((each, state.members[each]) for each in beginning(state.ids, prefix))),
        ("lease", lambda: ((str(each), state.leases[each]) for each in sorted(state.leases))),
        (
            "claim",
            lambda: ((str(each), state.claims.rows[each]) for each in sorted(state.claims.rows)),
        ),
    )
    for name, all_of in rows:
        if kind in (None, name):
            for key, row in all_of():
                if key.startswith(prefix):
                    yield Change(name, key, None, row)
