"""Lets a follower relay the connection of a client that cannot reach the leader directly.

The client sends its request to the follower's client port. The follower opens a connection to the
leader's peer port, and copies bytes between the two. The client and the leader then perform their
own TLS handshake through this tunnel. So the follower cannot read the traffic, and the leader
checks the client as it would on its client port.

A relay opens in this order, so that frames and the bytes of the inner session never mix:

- The client sends ``RelayRequest``, and the follower sends ``RelayOpen`` to the leader.
- The leader stops reading frames on that connection, and sends READY.
- The follower answers the client. From then on it only copies, and the client begins its handshake.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from trex_paxos.core.access import why_not_voter
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import Channel, Identity, encode_body, frame
from trex_paxos.core.wire.messages import Answer, Refusal, RefusalReason, RelayOpen, RelayRequest
from trex_paxos.runtime.aio.forks import keep_socket_from_children
from trex_paxos.runtime.identity.credentials import Credentials, other_end
from trex_paxos.runtime.net.acceptor import CROWD_HANDSHAKE_S, GOODBYE_S, HANDSHAKE_S
from trex_paxos.runtime.net.inner_tls import InnerTls
from trex_paxos.runtime.net.keepalive import keep_alive
from trex_paxos.voters.net.clients import HANDSHAKES_MAX, ClientConnection, ClientServer
from trex_paxos.voters.net.frame_server import FrameConnection
from trex_paxos.voters.net.links import Address

OPENINGS_MAX: Final = 8
"""Maximum number of connections that a follower is opening to the leader. Until its first frame,
each takes a place among the links between voters. Those of six followers leave enough places."""
READY: Final = b"\0"
"""The leader's sign that the client's handshake may begin."""


class _ToLeader(FrameConnection):
    """A follower's connection to the leader, for ``client``. It takes a file, so it counts as a
    second connection of that client.

    The relay has begun exactly if ``client.relayed_to`` is this object. From then on, the end of
    either connection ends the other. Before that, the client keeps its connection and gets a
    refusal.
    """

    def __init__(self, client: ClientConnection, request_id: int) -> None:
        super().__init__(client.server)
        self.holder = client.holder
        # No frame is ever decoded here. The server would close this as a connection that has not
        # sent its first request.
        self.known = True
        self.settled: Final = asyncio.Event()
        """Set when the relay has begun, or the connection has ended."""
        self._client = client
        self._request_id = request_id

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Not the base method, which would identify and admit the leader as if it were a client.
        self.transport = transport  # type: ignore[assignment]  # uvloop's has its own class
        self.open = True
        keep_alive(transport)
        if (sock := transport.get_extra_info("socket")) is not None:
            keep_socket_from_children(sock)

    def data_received(self, data: bytes) -> None:
        client = self._client
        # A full server closes its idlest connection, and a relay in use must not look idle.
        self.since = self.server.loop.time()
        if client.relayed_to is self:
            client.write(data)
        elif data == READY and self.open and client.open:
            # The leader sends nothing more until the client speaks, so READY comes alone. The
            # answer must leave first: once `relayed_to` is set, replies are dropped.
            client.reply(Answer(self._request_id, 0, b""))
            client.flush()
            client.relayed_to = self
            self.server.register(self)
            self.server.count("relay.opened")
            self.settled.set()
        else:
            # The leader has sent something else than READY, or one side has closed meanwhile.
            self.close("relay_failed")

    def pause_writing(self) -> None:
        # The leader reads slowly. The backlog must stay at the client, not in this voter's memory.
        self._client.set_reading(False)

    def resume_writing(self) -> None:
        self._client.set_reading(True)

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.settled.set()
        if self._client.relayed_to is self:
            self._client.hang_up()


class Relays:
    """Both ends of a voter's relays. ``leader`` returns the leader if this voter has just heard it,
    and else 0. ``address_of`` returns the peer port of a voter that takes relays.

    A client is in ``_openings`` from its request until its relay has begun, it is refused, or it
    has gone. An open relay needs no task and no entry here: the client server owns its connections.
    """

    def __init__(
        self,
        identity: Identity,
        credentials: Credentials,
        clients: ClientServer,
        leader: Callable[[], int],
        address_of: Callable[[int], Address | None],
    ) -> None:
        self._credentials = credentials
        self._clients = clients
        self._leader = leader
        self._address_of = address_of
        self._first_frame = frame(identity, Channel.PEER, encode_body(RelayOpen()))
        self._permits = asyncio.Semaphore(OPENINGS_MAX)
        self._openings: dict[ClientConnection, asyncio.Task[None]] = {}
        self._greetings: dict[InnerTls, asyncio.TimerHandle] = {}
        """The relayed clients whose handshake has not ended, oldest first."""

    # --- at the follower --------------------------------------------------------------------

    @property
    def is_offered(self) -> bool:
        """True if this voter can carry a client to the leader now."""
        return self._address_of(self._leader()) is not None

    @property
    def clients(self) -> int:
        """How many clients other voters carry to this one."""
        return len(self._clients.relayed)

    def open(self, client: ClientConnection, request: RelayRequest) -> None:
        """Begin to carry the connection of ``client`` to the leader, or refuse ``request``."""
        # A relayed connection is not relayed again, so relays form no chain or circle.
        if client.relayed_by or client.relayed_to or client in self._openings:
            why = "a connection can have only one relay"
            client.reply(Refusal(request.id, RefusalReason.MALFORMED, 0, why))
        else:
            self._openings[client] = asyncio.create_task(self._open(client, request))

    def gone(self, client: ClientConnection) -> None:
        """Open no relay for ``client``, whose connection has ended."""
        if (opening := self._openings.pop(client, None)) is not None:
            opening.cancel()

    async def _open(self, client: ClientConnection, request: RelayRequest) -> None:
        async with self._permits:
            # Checked only with the permit, since the leader and the load may change during the
            # wait.
            address = self._address_of(request.voter)
            if address is None or request.voter != self._leader():
                why = (
                    f"voter {request.voter} is not its leader or has no known address, so it "
                    "cannot relay"
                )
            elif self._clients.limit_reached(client.holder.serial)[1]:
                why = "it has too many client connections for a relay"
            else:
                await self._connect(client, request, address)
                # Used only if the relay has not begun, which `relayed_to` shows below.
                why = f"it cannot connect to voter {request.voter}"
        self._openings.pop(client, None)
        if client.relayed_to is None:
            self._clients.count("client.relay_refused")
            client.reply(Refusal(request.id, RefusalReason.NO_QUORUM, 0, why))
            client.flush()

    async def _connect(
        self, client: ClientConnection, request: RelayRequest, address: Address
    ) -> None:
        onward = _ToLeader(client, request.id)
        try:
            # This includes the timeout. `_open` answers each such failure with a refusal.
            with suppress(OSError, ConfigError):
                async with asyncio.timeout(HANDSHAKE_S):
                    await self._clients.loop.create_connection(
                        lambda: onward,
                        *address,
                        ssl=self._credentials.client,
                        ssl_shutdown_timeout=GOODBYE_S,
                    )
                    session = onward.transport.get_extra_info("ssl_object")
                    holder = other_end(session, self._credentials)
                    # TLS has proved only that the certificate is of this cluster, not whose it is.
                    if not why_not_voter(holder.grant, request.voter):
                        onward.write(self._first_frame)
                        await onward.settled.wait()
        finally:
            # Also after a timeout or a cancellation, so that a late READY begins no relay.
            if client.relayed_to is None:
                onward.close("relay_failed")

    # --- at the leader ----------------------------------------------------------------------

    def take(self, follower: int, outer: asyncio.Transport) -> None:
        """Serve the client whose connection ``follower`` carries on ``outer``."""
        clients = self._clients
        # These handshakes bypass the client port's limit, so they need their own. The oldest makes
        # way: otherwise clients that never finish would keep all others out.
        if len(self._greetings) >= HANDSHAKES_MAX:
            oldest = next(iter(self._greetings))
            self._greetings.pop(oldest).cancel()
            oldest.abort()
        inner = InnerTls(outer, ClientConnection(clients, follower), clients.context_now())
        self._greetings[inner] = clients.loop.call_later(CROWD_HANDSHAKE_S, inner.abort)
        inner.greeted.add_done_callback(partial(self._greeted, inner))
        outer.write(READY)

    def _greeted(self, inner: InnerTls, greeted: asyncio.Future[OSError | None]) -> None:
        # `take` has already removed a handshake that had to make way.
        if (timer := self._greetings.pop(inner, None)) is not None:
            timer.cancel()
        self._clients.count("relay.unfinished" if greeted.result() else "relay.taken")

    async def aclose(self) -> None:
        """End the relays that are being opened. The others end with the clients' connections."""
        for inner in self._greetings:
            inner.abort()
        openings = list(self._openings.values())
        for opening in openings:
            opening.cancel()
        await asyncio.gather(*openings, return_exceptions=True)
