"""Keeps a listener's unicast stream running while certificates from external CAs are renewed.

A connection is closed when such a certificate expires at either end. If a relay loses its *feed*,
the connection on which it receives the stream, it disconnects all the listeners that it serves. To
avoid this, a listener opens a second connection to the same node ahead of time, and only then
closes the first.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Final, TypeAlias

from trex_paxos.core.access import Holder
from trex_paxos.core.pacing import Doubling
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.fanout import FollowerFeed
from trex_paxos.runtime.net.gate import Gate

RELAY_ENDS_S: Final = 4.0
"""A follower connects again this long before its relay's certificate expires. The relay has surely
got a new one by then, and heartbeats wake the follower each second."""
AGAIN_S: Final = 1.0
"""The first pause between two attempts. It doubles up to AGAIN_S_MAX."""
AGAIN_S_MAX: Final = 16.0

Asked: TypeAlias = FollowerFeed | ConnectionError


def leave_unused(asked: asyncio.Task[Asked]) -> None:
    """Close the feed that ``asked`` has opened, if any, because the feed is not needed."""
    if not asked.cancelled() and isinstance(answer := asked.result(), FollowerFeed):
        answer.leave()


class FeedRenewal:
    """Replaces ``feed``, which was opened with the own certificate ``shown``, and its successors.
    ``gate`` ends a feed when its relay loses its rights."""

    def __init__(
        self, feed: FollowerFeed, shown: Holder, credentials: Credentials, gate: Gate
    ) -> None:
        self._feed = feed
        self._shown = self._showing = shown
        self._credentials = credentials
        self._gate = gate
        self._asked: asyncio.Task[Asked] | None = None
        self._again_s = 0.0
        self._pause = Doubling(AGAIN_S, AGAIN_S_MAX)
        gate.watch(feed.holder, feed.leave)

    def current(self, connect: Callable[[], Coroutine[None, None, Asked]]) -> FollowerFeed:
        """The feed to read now. ``connect`` opens another one at the same node."""
        if self._asked is None and self._is_due():
            self._showing = self._credentials.holder
            self._asked = asyncio.create_task(connect())
        if self._asked is not None and self._asked.done():
            answer, self._asked = self._asked.result(), None
            if isinstance(answer, FollowerFeed):
                self._replace(answer)
            self._again_s = time.monotonic() + self._pause.take()
        return self._feed

    def _is_due(self) -> bool:
        own, relay = self._credentials.holder, self._feed.holder
        is_renewed = own.is_outside and own != self._shown
        is_ending = relay.is_outside and time.time() >= relay.not_after_s - RELAY_ENDS_S
        return (is_renewed or is_ending) and time.monotonic() >= self._again_s

    def _replace(self, feed: FollowerFeed) -> None:
        self._gate.forget(self._feed.leave)
        self._feed.leave()
        self._feed, self._shown = feed, self._showing
        self._pause.reset()
        self._gate.watch(feed.holder, feed.leave)

    def close(self) -> None:
        """Stop renewing. The current feed stays open."""
        self._gate.forget(self._feed.leave)
        if self._asked is not None:
            self._asked.add_done_callback(leave_unused)
            self._asked.cancel()
