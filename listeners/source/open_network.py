"""Gives a replica one interface to its network, whether that is TRex's own or supplied by a user.

TRex's implementation, ``Sockets``, has more features than the public ``Network`` interface
requires. This is the only module that checks which of those optional features are present.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeAlias

from trex_paxos.core.monitoring.certificates import Standing
from trex_paxos.core.stream.freshness import ListenerFreshness
from trex_paxos.core.wire.keys import KeyRing
from trex_paxos.listeners.source.catchup import (
    CatchupAnswer,
    CatchupClient,
    CatchupConnection,
)
from trex_paxos.listeners.source.network import Archives, Network
from trex_paxos.listeners.source.quiet import Quiet
from trex_paxos.listeners.source.receiver import Sockets, Source
from trex_paxos.listeners.source.relay import Revoked
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.identity.certificate_expiry import own_standing
from trex_paxos.runtime.system.portable import clock_ms

Ask: TypeAlias = Callable[[int, int], Awaitable[CatchupAnswer]]


def has_history(network: Network) -> bool:
    """True if ``network`` offers a catch-up client for old slots."""
    return hasattr(network, "past")


class OpenNetwork:
    """Opens ``network`` for one replica. Raises :class:`SourceError`."""

    def __init__(
        self,
        network: Network,
        voters: Voters,
        counters: Counter[str],
        revoked: Revoked,
        *,
        is_monitor: bool,
    ) -> None:
        self.voters = voters
        self.counters: Final = counters
        self._revoked = revoked
        self.stream: Final = network.stream(counters)
        self.archives: Final = network.archives(counters, revoked)
        self.serve: Final = partial(network.help, revoked)
        # These are methods of CatchupClient and Sockets, or None if a user's network lacks them.
        self.newest: Ask | None = getattr(self.archives, "newest", None)
        self.by_files: Callable[[], Archives] | None = getattr(self.archives, "by_files", None)
        self._use: Callable[[Voters], None] | None = getattr(network, "use", None)
        self._past: Callable[..., CatchupClient] | None = getattr(network, "past", None)
        self._talk: Callable[..., CatchupConnection] | None = getattr(network, "conversation", None)
        self.asks_voters: Final = self._talk is not None
        self._credentials = network.credentials if isinstance(network, Sockets) else None
        own = self.stream if isinstance(self.stream, Source) else None
        self.gate: Final = own.trust.gate if own else None
        self.upstream: Final = own.forwarding.upstream if own else lambda: 0
        timing = voters.cluster.timing
        self.freshness: Final = own.freshness if own else ListenerFreshness(timing, clock_ms())
        self.quiet: Final = own.quiet if own else Quiet(instance=0)
        self.quiet.is_monitor = is_monitor
        if own and is_monitor:
            own.act_as_tool()

    @property
    def way(self) -> str:
        """How the stream reaches this listener now, and why, as text for users."""
        return getattr(self.stream, "way", "")

    @property
    def is_unfed(self) -> bool:
        """True if no stream arrives, and the search for one takes a while."""
        return getattr(self.stream, "is_unfed", False)

    @property
    def only_polls(self) -> bool:
        """True if no stream has arrived for long, although the listener searches for one."""
        return getattr(self.stream, "only_polls", False)

    def use(self, voters: Voters) -> None:
        """Receive from, ask and trust ``voters`` from the next slot on."""
        self.voters = voters
        if self._use is not None:
            self._use(voters)

    def conversation(self) -> CatchupConnection:
        """A new connection to voters, for the read barrier. Requires :attr:`asks_voters`."""
        assert self._talk is not None
        return self._talk(self.counters, self._revoked)

    def past(self) -> CatchupClient | None:
        """A new catch-up client for old slots, if there is one. The caller must close it."""
        return self._past(Counter(), self._revoked) if self._past else None

    def certificate(self) -> Standing:
        """When the listener's certificate expires, and whether it is due for renewal."""
        return own_standing(self._credentials) if self._credentials else Standing()

    def stream_keys(self) -> KeyRing | None:
        """The current keys of the stream, or None if the network uses no keys."""
        return self._credentials.keys.stream if self._credentials else None
