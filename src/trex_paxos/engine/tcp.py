"""``TcpNetwork``, which connects engines over TCP, using TLS with a shared key.

Two voters use one connection for both directions, so TCP's acknowledgements travel with the
replies. A voter connects when it has something to send and no connection. If two connections exist,
the voter with the lower id uses the newer one, and the other voter follows that choice.

Two machines may be running with the same voter id, for example if a replaced machine has booted
again, or if its replacement has not been added yet. Only the engine knows which of them votes. The
network therefore keeps a separate *link* for each storage of a voter. A new connection replaces
only connections to the same storage, and each message is sent on all links of its voter.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, Self

from trex_paxos.core.addresses import split_port, why_no_host, with_port
from trex_paxos.core.engine.messages import MESSAGE_BYTES_MAX
from trex_paxos.core.engine.records import voter_ids
from trex_paxos.core.pacing import Doubling
from trex_paxos.engine.connection import GREETING_S, Connection
from trex_paxos.engine.network import Mailbox, ManagedNetwork
from trex_paxos.engine.shared_key import certificates, contexts
from trex_paxos.runtime.net.acceptor import Acceptor
from trex_paxos.runtime.net.connecting import connect_to_any, unknown_name
from trex_paxos.runtime.net.own_network import means_loopback
from trex_paxos.runtime.net.resolver import address_to_bind, resolved
from trex_paxos.runtime.net.sockets import server_socket

UNAUTHENTICATED_MAX: Final = 64
"""Maximum number of unauthenticated connections. Beyond it, the oldest is closed."""
ACCEPT_S: Final = 0.005
"""The pause after each accepted connection, which bounds the time that handshakes take."""
BACKLOG: Final = 128
"""Connections that may wait to be accepted. In a much longer queue, a voter's connection would
time out before its turn, so anyone who kept the queue full could lock that voter out."""
REDIAL_S_MIN: Final = 0.05
REDIAL_S_MAX: Final = 1.0

_Address = tuple[str, int]


def _address(text: object) -> _Address:
    found = split_port(text.strip()) if isinstance(text, str) else None
    if found is None or "/" in found[0]:
        raise ValueError(f'An address must be "HOST:PORT" or "[IPv6]:PORT", not {text!r}')
    if reason := why_no_host(found[0]):
        raise ValueError(f"The host in {text!r} {reason}")
    return found


class _Acceptor(Acceptor):
    async def pause(self) -> None:
        await asyncio.sleep(ACCEPT_S)


class TcpNetwork(ManagedNetwork):
    """An :class:`EngineNetwork` that connects the voters over TCP, with TLS 1.3 for all traffic.

    Create one for each voter, and pass it to :func:`open_engine`. That opens and closes the port,
    and raises ``OSError`` if the port is taken. To use the network without ``open_engine``, enter
    it with ``async with``. For example:

        import secrets

        key = secrets.token_hex()  # create it once, and use it for every voter
        addresses = {1: "10.0.0.1:7000", 2: "10.0.0.2:7000", 3: "10.0.0.3:7000"}
        network = TcpNetwork(1, addresses, key)

    - ``voter``: this voter's id.
    - ``addresses``: each voter's ``"HOST:PORT"``, by id.
    - ``key``: a shared secret of at least 32 random characters. Anyone who has it can act as any
      voter. If you pass a list of keys, the first is used and all are accepted.
    - ``listen``: the ``"HOST:PORT"`` to listen on. Defaults to this voter's own address.

    To change the key without downtime, do three rolling restarts. Pass ``[old, new]`` in the first
    round, ``[new, old]`` in the second, and only ``new`` in the third.
    """

    def __init__(
        self,
        voter: int,
        addresses: Mapping[int, str],
        key: str | bytes | Sequence[str | bytes],
        *,
        listen: str | None = None,
    ) -> None:
        self.voter = voter_ids([voter])[0]
        """This voter's id. :func:`open_engine` refuses the storage of another."""
        self._addresses: dict[int, _Address] = {}
        for each, address in addresses.items():
            self.set_address(each, address)
        if listen is None and voter not in addresses:
            raise ValueError(f"`addresses` has no entry for voter {voter} itself")
        self._has_listen = listen is not None
        self._listen = self._addresses[voter] if listen is None else _address(listen)
        keys = [key] if isinstance(key, str | bytes) else key
        self._client, self._server = contexts(keys)
        self._trusted = certificates(keys)
        self._acceptor: Acceptor | None = None
        self._connections: dict[Connection, None] = {}
        """The oldest first."""
        self._links: dict[int, dict[int | None, Connection]] = {}
        """The connections that each voter's messages take, by their incarnation. Never empty."""
        self._failures: dict[int, tuple[str, Doubling[float], float]] = {}
        """By voter: why dialling has failed, the pause after that, and the pause's end."""
        self._entered = 0

    def set_address(self, voter: int, address: str) -> None:
        """Add or change a voter's address, from any thread. The next connection uses it."""
        self._addresses[voter_ids([voter])[0]] = _address(address)

    async def __aenter__(self) -> Self:
        if not self._entered:
            host, port = self._listen
            try:
                address = address_to_bind(await resolved(host))
                listening = server_socket(address, port, BACKLOG)
            except OSError as error:
                reason = (
                    f"Voter {self.voter} cannot listen at {with_port(host, port)}: "
                    f"{error.strerror or error}. The address must be this machine's, and no other "
                    f'program may use the port. Behind NAT, also pass listen="0.0.0.0:{port}"'
                )
                raise (OSError(error.errno, reason) if error.errno else OSError(reason)) from None
            self.warnings = self._loopback_warnings(address)
            self._mailbox = Mailbox()
            self._links_changed = asyncio.Event()
            self._deliver: Callable[[bytes], None] = self._mailbox.put
            self._acceptor = _Acceptor(listening, partial(self._connection, 0))
        self._entered += 1
        return self

    def _loopback_warnings(self, address: str) -> tuple[str, ...]:
        """Debian gives a machine's own name 127.0.1.1. Only the user may choose to listen wider."""
        host, port = self._listen
        hosts = [host] if self._has_listen else [each for each, _ in list(self._addresses.values())]
        if not means_loopback(address) or all(map(means_loopback, hosts)):
            return ()
        warning = (
            f"Voter {self.voter} cannot be reached from other machines: its host {host} is the "
            f"loopback address {address} on this machine. Use the machine's network address "
            f'instead, or pass listen="0.0.0.0:{port}"'
        )
        return (warning,)

    async def __aexit__(self, *_: object) -> None:
        self._entered -= 1
        if not self._entered and self._acceptor is not None:
            acceptor, self._acceptor = self._acceptor, None
            for connection in list(self._connections):
                connection.close("the network is closed")
            await acceptor.aclose()

    def deliver_to(self, deliver: Callable[[bytes], None]) -> None:
        """From now on, pass messages to ``deliver``, and not to :meth:`receive`."""
        self._deliver = deliver

    async def receive(self) -> bytes:
        """Wait for the next message from any voter."""
        self._check_open()
        return await self._mailbox.get()

    def send_now(self, voter: int, data: bytes) -> bool:
        """Send a message if that is possible without waiting. Returns whether it was sent."""
        if len(data) > MESSAGE_BYTES_MAX:
            raise ValueError(f"A message may have at most {MESSAGE_BYTES_MAX:,} bytes")
        is_sent = False
        for link in tuple(self._links.get(voter, {}).values()):  # a send may end its link
            if link.is_writable:
                link.send(data)
                is_sent = True
        return is_sent

    async def send(self, voter: int, data: bytes) -> None:
        """Send a message. Raises ``ConnectionError``, with the cause, if that fails."""
        self._check_open()
        if voter not in self._links:
            await self._dial(voter)
        while not self.send_now(voter, data):
            if voter not in self._links:
                raise ConnectionError(f"The connection to voter {voter} has ended")
            self._links_changed.clear()
            await self._links_changed.wait()

    def _check_open(self) -> None:
        if self._acceptor is None:
            raise RuntimeError("The network is not open. Use it in open_engine, or `async with`")

    async def _dial(self, voter: int) -> None:
        if voter not in self._addresses:
            raise ConnectionError(f"The address of voter {voter} is unknown. Call set_address")
        now_s = asyncio.get_running_loop().time
        no_failure = "", Doubling(REDIAL_S_MIN, REDIAL_S_MAX), -math.inf
        reason, pause, until_s = self._failures.get(voter, no_failure)
        if now_s() >= until_s:
            host, port = self._addresses[voter]
            if not (cause := await self._connect(voter, host, port)) or voter in self._links:
                return
            reason = f"Voter {voter} is unreachable at {with_port(host, port)}: {cause}"
            self._failures[voter] = reason, pause, now_s() + pause.take()
        raise ConnectionError(reason)

    async def _connect(self, voter: int, host: str, port: int) -> str:
        """Make a connection. Returns why that has failed, or ""."""

        async def connect(address: str) -> Connection:
            loop, factory = asyncio.get_running_loop(), partial(self._connection, voter)
            return (await loop.create_connection(factory, address, port))[1]

        try:
            async with asyncio.timeout(GREETING_S):
                connection = await connect_to_any(host, connect, lambda each: each.close("unused"))
        except ConnectionRefusedError:
            return (
                "nothing is listening there. Start that voter, or check the address and that "
                "voter's warnings"
            )
        except TimeoutError:
            causes = "Its machine may be down, its address wrong, or a firewall in the way"
            return str(unknown_name(host) or f"nothing answers. {causes}")
        except OSError as error:
            return str(error)
        await connection.settled.wait()
        return connection.close_reason

    def _connection(self, peer: int) -> Connection:
        context = self._client if peer else self._server
        return Connection(
            context, self._trusted, self.voter, peer, self._on_change, self._on_message
        )

    def _on_message(self, connection: Connection, data: bytes) -> None:
        if connection.peer < self.voter:
            self._use(connection)
        self._deliver(data)

    def _use(self, connection: Connection) -> None:
        """Make ``connection`` the link to its storage. One whose storage is unknown serves only
        while there is no other link, since most often it leads to the same machine."""
        links = self._links.setdefault(connection.peer, {})
        if links.get(connection.incarnation) is not connection:
            links.pop(None, None)
            if connection.incarnation is not None or not links:
                links[connection.incarnation] = connection
            self._links_changed.set()  # a send that waits for a dead connection takes this one

    def _drop(self, connection: Connection, others: list[Connection]) -> None:
        links = self._links.get(connection.peer, {})
        if links.get(connection.incarnation) is connection:
            del links[connection.incarnation]
            for other in others:
                if other.is_ready and other.incarnation not in links:
                    self._use(other)
            if not links:
                del self._links[connection.peer]

    def _on_change(self, connection: Connection) -> None:
        peer, connections = connection.peer, self._connections
        others = [it for it in connections if it.peer == peer and it is not connection]
        self._links_changed.set()
        if connection.close_reason:
            connections.pop(connection, None)
            self._drop(connection, others)
        elif connection.is_ready:
            self._use(connection)
            self._failures.pop(peer, None)
            for other in others:
                is_same_storage = other.incarnation == connection.incarnation
                if is_same_storage and other.is_dialled == connection.is_dialled:
                    other.close("a newer connection has replaced it")
        elif self._acceptor is None:
            connection.close("the network is closed")
        else:
            connections[connection] = None
            if not peer and len(others) >= UNAUTHENTICATED_MAX:
                others[0].close("too many connections are waiting to authenticate")
