"""Batches: the events that go to watchers together, and their encoding."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from trex_paxos.core.metadata.commands import KEY_BYTES_MAX
from trex_paxos.etcd.rpc import Readable
from trex_paxos.etcd.store.events import KeyEvent, Revision
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.etcd.store.ranges import field_start
from trex_paxos.etcd.watch.pace import TurnBudget
from trex_paxos.etcd.wire import messages

BATCH_BYTES_MAX: Final = 1 << 20
"""Maximum size of a response with the events of several revisions."""
FRAGMENT_BYTES: Final = 2 << 20
"""From this size on, a revision is split for a watcher that allows it. etcd uses the same size."""

_HEAD_BYTES: Final = 64
"""An upper bound on the size of a response without the events."""
_EVENT_BYTES: Final = KEY_BYTES_MAX + 64
"""An upper bound on what an encoded event has beyond the event's ``size_bytes``: a deletion has the
key twice."""
_EVENTS_FIELD: Final = 11
_FRAGMENT: Final[bytes] = messages.WatchResponse(fragment=True).SerializeToString()
_ENCODE_STEPS: Final = 8


class WatchView(NamedTuple):
    """Which events of the range a watcher wants, in which form, and which keys the watcher may
    see."""

    puts: bool = True
    deletes: bool = True
    prev_kv: bool = False
    fragment: bool = False
    readable: Readable = None


class EventBatch(NamedTuple):
    """The events of a range up to the revision ``through``, as ``view`` wants them."""

    events: list[KeyEvent]
    through: int
    view: WatchView

    async def encoded(self, keyspace: Keyspace, pace: TurnBudget) -> list[bytes]:
        """The batch as a ``WatchResponse`` without the watch id, or as the fragments of such a
        response. The fields of a message may come in any order, so each watcher only appends its
        id. ``pace`` spreads the work over iterations of the event loop."""
        head = messages.WatchResponse(header=keyspace.header(self.through)).SerializeToString()
        view, encoded = self.view, keyspace.history.encoded
        responses: list[bytes] = []
        parts, size = [head], _HEAD_BYTES
        for event in self.events:
            if not pace.allows(_ENCODE_STEPS):
                await pace.take(_ENCODE_STEPS)
            data = encoded(event, view.prev_kv)
            tag = field_start(_EVENTS_FIELD, len(data))
            size += len(tag) + len(data)
            if view.fragment and size >= FRAGMENT_BYTES and len(parts) > 1:
                responses.append(b"".join((*parts, _FRAGMENT)))
                parts, size = [head], _HEAD_BYTES + len(tag) + len(data)
            parts += tag, data
        return [*responses, b"".join(parts)]


def batch_of(events: list[KeyEvent], start: int, through: int, view: WatchView) -> EventBatch:
    """A batch of the ``events`` from the revision ``start`` on that pass the filters of ``view``.
    ``through`` is the revision up to which ``events`` is complete."""
    if start > events[0].revision or not (view.puts and view.deletes):
        events = [
            event
            for event in events
            if event.revision >= start and (view.puts if event.new else view.deletes)
        ]
    if view.readable is not None:
        events = [event for event in events if event.key.startswith(view.readable)]
    return EventBatch(events, through, view)


def first_slice(revisions: Iterable[Revision], last: int) -> tuple[list[Revision], int]:
    """As many of ``revisions`` up to ``last`` as surely fit one response, but at least one. Also
    returns the revision up to which the result is complete."""
    taken: list[Revision] = []
    size = _HEAD_BYTES
    for each in revisions:
        if each.revision > last:
            break
        size += each.size_bytes + _EVENT_BYTES * len(each.events)
        if taken and size > BATCH_BYTES_MAX:
            return taken, taken[-1].revision
        taken.append(each)
    return taken, last
