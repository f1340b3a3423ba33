"""Reaching the leader through a follower, which relays the connection (``voters.net.relay``).

A client prefers a direct connection. It asks for a relay only if a follower has just heard from the
leader, and its own TCP connection to the leader either cannot be opened or is closed during the
handshake. So a leader that is merely busy gets no relayed connections, unless even its queue of
pending connections is full.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress
from typing import Final, cast

import anyio

from trex_paxos.client.driver.connection import _ask_at, _Link, _link_to, _LinkLost, _why_not_of
from trex_paxos.core.cluster import ClusterConfig, VoterEntry
from trex_paxos.core.request_errors import Unauthorized
from trex_paxos.core.wire.messages import (
    Answer,
    ClientRequest,
    Outcome,
    Refusal,
    RelayRequest,
    Status,
    StatusRequest,
)
from trex_paxos.runtime.identity.credentials import Credentials, tls_trouble
from trex_paxos.runtime.net.inner_tls import InnerTls
from trex_paxos.runtime.net.reachability import has_hung_up, is_cut_off

NEXT_S: Final = 0.25
"""How long a single request waits for one voter, before it tries another way beside that."""
OFFER_S: Final = 2.0
"""How long a single request waits for a voter to say whether it can relay."""


class NoRelay(_LinkLost):
    """No relay was opened. This says nothing about the leader."""


async def link_through(
    follower: _Link, leader: VoterEntry, cluster_id: bytes, credentials: Credentials
) -> _Link:
    """A connection to ``leader`` inside the connection ``follower``. After :class:`NoRelay`,
    ``follower`` is still the caller's. After any other ``_LinkLost`` it is closed."""
    link = _Link(cluster_id, follower.shown)
    link.is_relayed = True
    try:
        is_open = isinstance(await follower.ask(RelayRequest(1, leader.id)), Answer)
        if is_open:
            protocol = cast("asyncio.Protocol", link)  # it has data_received too
            inner = InnerTls(follower.transport, protocol, credentials.client, leader.host)
            if error := await inner.greeted:
                raise _LinkLost(tls_trouble(error) or str(error)) from error
            if why := _why_not_of(link, leader, credentials):
                raise _LinkLost(why)
            return link
    except BaseException:
        # Also after a cancellation: the follower may be copying already, and then reads no frames.
        follower.close()
        raise
    # Outside the `try`, since a refusal leaves the connection usable.
    raise NoRelay("the follower has refused")


async def ask_any_way(
    cluster: ClusterConfig,
    credentials: Credentials,
    place: VoterEntry,
    request: ClientRequest,
    deadline_s: float,
) -> Answer | Status | Outcome:
    """As ``connection.ask_voter``, for the voter at ``place``. A leader that is cut off is asked
    through another voter of ``cluster``. The request is sent only once."""
    connect = _AnyWay(place, cluster, credentials).open
    return await _ask_at(place, cluster.cluster_id_bytes, credentials, request, deadline_s, connect)


class _AnyWay:
    """Opens one connection to the voter at ``place``: directly, or through another voter if that
    one leads and is cut off.

    The direct attempt goes on beside the relays. ``_link`` is set once, by the first to succeed,
    and all other connections are closed. Only the connections race: the caller's request is sent
    afterwards, so it cannot be carried out twice.
    """

    def __init__(self, place: VoterEntry, cluster: ClusterConfig, credentials: Credentials) -> None:
        self._place = place
        # Id 0 stands for whichever voter has that address, and a relay needs the leader's id.
        self._others = [each for each in cluster.voters if place.id not in (0, each.id)]
        random.SystemRandom().shuffle(self._others)
        self._cluster_id = cluster.cluster_id_bytes
        self._credentials = credentials
        self._link: _Link | None = None
        self._lost: _LinkLost | None = None
        self._denied: Unauthorized | None = None
        self._has_failed = anyio.Event()

    async def open(self, timeout_s: float) -> _Link:
        """The connection, which the caller must close. Raises the error of the direct way."""
        try:
            with anyio.move_on_after(timeout_s):
                async with anyio.create_task_group() as self._group:
                    self._group.start_soon(self._go_directly, timeout_s)
                    await self._go_round()
        except BaseException:
            # The caller may be cancelled after a way has won, and then never gets the link.
            if self._link is not None:
                self._link.close()
            raise
        if self._link is None:
            raise self._denied or self._lost or TimeoutError()
        return self._link

    def _found(self, link: _Link) -> None:
        if self._link is None:
            self._link = link
            self._group.cancel_scope.cancel()
        else:
            # Two ways can succeed before the cancellation reaches the second.
            link.close()

    async def _go_directly(self, timeout_s: float) -> None:
        try:
            self._found(await _link_to(self._place, self._cluster_id, self._credentials, timeout_s))
        except _LinkLost as lost:
            self._lost = lost
            self._has_failed.set()

    async def _go_round(self) -> None:
        with anyio.move_on_after(NEXT_S):
            await self._has_failed.wait()
        if not self._others:
            return
        if not await is_cut_off(self._place.host, self._place.client_port):
            # The port is open: either the voter is busy, or a proxy answers in its place. Only the
            # end of the direct attempt tells which.
            await self._has_failed.wait()
            if not (self._lost and has_hung_up(self._lost.__cause__)):
                return
        async with anyio.create_task_group() as asking:
            # One after the other, since each costs a handshake. A silent one delays the next only
            # by NEXT_S, and may still succeed.
            for other in self._others:
                ended = anyio.Event()
                asking.start_soon(self._ask, other, asking.cancel_scope, ended)
                with anyio.move_on_after(NEXT_S):
                    await ended.wait()

    async def _ask(self, other: VoterEntry, asking: anyio.CancelScope, ended: anyio.Event) -> None:
        follower = None
        try:
            with suppress(_LinkLost, TimeoutError):
                with anyio.fail_after(OFFER_S):
                    follower = await _link_to(other, self._cluster_id, self._credentials, OFFER_S)
                    status = await follower.ask(StatusRequest(1))
                # A follower that refuses the certificate names the leader only if it keeps up with
                # it. No relay would open, so report the refusal and not a timeout.
                if isinstance(status, Refusal) and status.leader == self._place.id:
                    self._denied = Unauthorized(status.detail)  # by the rules of that leader
                    self._group.cancel_scope.cancel()
                # This voter cannot help, but the next one may hear the leader.
                if not isinstance(status, Status) or not status.leader:
                    return
                if status.leader != self._place.id:
                    # Relays go only to the leader, so no other voter can help. The direct attempt
                    # goes on.
                    asking.cancel()
                elif status.offers_relay:
                    place, cluster_id = self._place, self._cluster_id
                    self._found(await link_through(follower, place, cluster_id, self._credentials))
                    # The relayed link runs inside this connection, which must not be closed below.
                    follower = None
        finally:
            ended.set()
            if follower is not None:
                follower.close()
