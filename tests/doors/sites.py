"""A cluster with all ports at which a certificate can arrive, and a visit to each of these doors.

A visit returns a :class:`Visit`. The visitor loads its files by OpenSSL alone, so that no check of
the product's client keeps a bad certificate from reaching the door.
"""

from __future__ import annotations

import asyncio
import base64
import itertools
import json
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import anyio
import msgspec

from tests.add_ons.etcd.here import endpoint_of
from tests.helpers.outside import Made, authority, rule_for
from tests.helpers.waiting import until_async
from tests.listeners.web import Web, listening
from trex_paxos.admin.authority import read_authority
from trex_paxos.core.access import Grant
from trex_paxos.core.access.outside import RULE_PREFIX, Rule, rule_keys_in, rule_text
from trex_paxos.core.credentials import AUTHORITY_FILE, NODE_FILES, OwnFiles
from trex_paxos.core.wire.frames import Channel, Identity, decode_catchup, decode_reply
from trex_paxos.core.wire.messages import (
    AskOther,
    CatchupRequest,
    GivenKeys,
    KeysRequest,
    Refusal,
    StatusRequest,
)
from trex_paxos.etcd.endpoint import EndpointOptions, open_endpoint
from trex_paxos.etcd.guard import admitting
from trex_paxos.etcd.wire.port import serving
from trex_paxos.listeners.children.launcher import HttpSetup
from trex_paxos.listeners.http.service import guarded
from trex_paxos.listeners.listener import Listener, open_listener, replica_of
from trex_paxos.listeners.writes.routes import open_writes
from trex_paxos.runtime.http import binding
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.http.logins import Logins
from trex_paxos.runtime.http.users import User, encode_users
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import Credentials, own_files
from trex_paxos.runtime.net.catchup_client import CatchupLink
from trex_paxos.testing.cluster import InProcessCluster, open_cluster

HOST = "127.0.0.1"
PATIENT_S = 30.0


class Visit(NamedTuple):
    """``why`` is the text of a refusal, or "" if the door has closed without a word."""

    is_in: bool
    why: str = ""


def context_of(folder: Path, protocol: int = ssl.PROTOCOL_TLS_CLIENT) -> ssl.SSLContext:
    """A context that shows the certificate in ``folder``, and checks nothing."""
    context, files = ssl.SSLContext(protocol), own_files(folder)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.load_cert_chain(folder / files.certificate, folder / files.key)
    return context


def unchecked(folder: Path, cluster_id: bytes):
    """In place of the ``Credentials`` in ``folder``: those of :func:`context_of`."""
    return SimpleNamespace(
        client=context_of(folder), cluster_id=cluster_id, has_issued=lambda *_: True
    )


def relay_port(listener: Listener) -> int:
    return int(replica_of(listener).source.relay.address.rpartition(":")[2])


class Site:
    """``ports`` has the HTTP and etcd ports by name. Those that end with "+ca" have the authority
    ``of_option`` as ``--client-ca``, and the admins "machine" and "Ann" as ``--users``."""

    def __init__(self, cluster: InProcessCluster) -> None:
        self.cluster = cluster
        self.config, self._base = read_cluster(cluster.config_path)
        self.id = self.config.cluster_id_bytes
        self.ca = (cluster.credentials() / AUTHORITY_FILE).read_bytes()
        self.of_option = authority("client-ca")
        self.ports: dict[str, int] = {}
        self._numbers = itertools.count(1)

    async def open(self, stack: AsyncExitStack) -> None:
        """Start the listener and its ports. The voters' doors need no call of this method."""
        self.admin = await self.cluster.client()
        here = await stack.enter_async_context(endpoint_of(self.cluster))
        await here.listener.barrier(PATIENT_S)
        await here.listener.wait_ready(PATIENT_S)
        await self._serve(stack, here.listener, here.handlers)

    async def reopen(self, stack: AsyncExitStack, directory: Path | None) -> None:
        """Serve the doors from a new listener, without waiting for the voters."""
        own = self.cluster.credentials("listener")
        opening = open_listener(self.config, own, name="again", directory=directory)
        listener = await stack.enter_async_context(opening)
        endpoint = await stack.enter_async_context(open_endpoint(listener, None, EndpointOptions()))
        await self._serve(stack, listener, endpoint.handlers)

    async def _serve(self, stack: AsyncExitStack, listener: Listener, handlers) -> None:
        self.listener = listener
        self.source = replica_of(listener).source
        own, client_ca = self.cluster.credentials("listener"), self._base / "client-ca.pem"
        client_ca.write_bytes(self.of_option.pem)
        users_file = self._base / "users.json"
        users_file.touch(0o600)
        users_file.write_bytes(encode_users(dict.fromkeys(("machine", "Ann"), User("admin"))))
        writer = self.issued(Grant("port", "writer"))
        setup = HttpSetup(self.config, own, "web", self._base, binding.Site(host=HOST), writer)
        writes = await stack.enter_async_context(open_writes(listener, setup))
        for name in ("http", "http+ca", "etcd", "etcd+ca"):
            file = str(client_ca) if name.endswith("+ca") else ""
            users = Logins(users_file, name) if file else None
            tls, sock = Tls(Credentials(own, self.id), None, client_ca=file), listening()
            self.ports[name] = sock.getsockname()[1]
            if name.startswith("http"):
                port = guarded(listener, setup, sock, None, tls, None, writes, users)
            else:
                trusted = tls.authorities
                admit = admitting(
                    listener, HOST, is_local=False, users=users, authorities=trusted, tls=tls
                )
                port = serving(handlers, sock, tls, admit)
            await stack.enter_async_context(port)

    # --- credentials and rules --------------------------------------------------------------

    def new_folder(self) -> Path:
        return self._base / f"visitor-{next(self._numbers)}"

    def folder(self, made: Made, files: OwnFiles = NODE_FILES) -> Path:
        return made.write(self.new_folder(), self.ca, files)

    def issued(self, grant: Grant) -> Path:
        """New credentials of the cluster's own authority."""
        folder = self.new_folder()
        read_authority(self._base, self.config).issue(grant, folder)
        return folder

    def rule(self, match: str, *bundle: Made, **options) -> Rule:
        """A rule for machines that follow, and write only their own keys."""
        return rule_for(self.id, match, *bundle, prefixes=("web/{name}/",), follows=True, **options)

    async def trust(self, **rules: Rule) -> None:
        for name, rule in rules.items():
            await self.admin.put(RULE_PREFIX + name, rule_text(rule))
        await self.settled()

    async def settled(self) -> None:
        """Wait until all doors have the newest rules."""
        await self.listener.barrier(PATIENT_S)
        keys = rule_keys_in(self.listener.state)
        gates = [self.source.trust.gate, *(each._clients.gate for each in self.voters.values())]
        await until_async(lambda: all(gate.rules.keys == keys for gate in gates), PATIENT_S)

    @property
    def voters(self):
        return self.cluster._group.running

    # --- doors ------------------------------------------------------------------------------

    @asynccontextmanager
    async def link(self, door: str, folder: Path, voter: int = 1) -> AsyncIterator[CatchupLink]:
        """A connection to the door "client", "archive" or "relay"."""
        entry = self.config.voter(voter)
        of_voter = {"client": entry.client_port, "archive": entry.archive_port}
        port = of_voter.get(door) or relay_port(self.listener)
        channel = Channel.CLIENT if door == "client" else Channel.CATCHUP
        link = await CatchupLink.open(
            [(HOST, port)], unchecked(folder, self.id), Identity(self.id), lambda _: "", channel
        )
        try:
            yield link
        finally:
            await link.aclose()

    async def visit(self, door: str, folder: Path) -> Visit:
        try:
            async with asyncio.timeout(PATIENT_S):
                if door == "peer":
                    return await self._peer(folder)
                if door in self.ports:
                    return await self.put(door, folder, "web/web-1/a")
                async with self.link("client" if door == "key" else door, folder) as link:
                    return await ask(door, link)
        except ConnectionError, ssl.SSLError:
            return Visit(False)

    async def _peer(self, folder: Path) -> Visit:
        """The peer port answers nothing, so look whether it keeps the connection."""
        server, port = self.voters[1]._transport._tls._server, self.config.voter(1).peer_port
        reader, writer = await asyncio.open_connection(HOST, port, ssl=context_of(folder))
        me = writer.get_extra_info("sockname")

        def is_kept() -> bool:
            peers = (each.transport.get_extra_info("peername") for each in server.connections)
            return me in peers

        try:
            await until_async(lambda: is_kept() or reader.at_eof() or reader.exception())
            return Visit(is_kept())
        finally:
            writer.transport.abort()

    def web(self, door: str, folder: Path) -> Web:
        return Web(self.ports[door], context_of(folder))

    async def put(self, door: str, folder: Path, key: str) -> Visit:
        """Write ``key`` through an HTTP or etcd port."""
        web = self.web(door, folder)
        with suppress(IndexError):  # the connection has ended without a status line
            if door.startswith("http"):
                answer = await web.ask(f"/v1/config/{key}?wait={PATIENT_S:g}s", "PUT", b"1")
            else:
                body = json.dumps({"key": base64.b64encode(key.encode()).decode()})
                answer = await web.ask("/v3/kv/put", "POST", body.encode())
            assert answer.status in (200, 403), answer
            return Visit(True) if answer.status == 200 else Visit(False, answer.json["message"])
        return Visit(False)


async def ask(door: str, link: CatchupLink) -> Visit:
    """Send the usual request of ``door``. At "key", that is the request for the stream key."""
    if door in ("archive", "relay"):
        answer = decode_catchup((await link.ask(CatchupRequest("visitor", 1), PATIENT_S)).body)
        return Visit(False, answer.reason) if isinstance(answer, AskOther) else Visit(True)
    request = KeysRequest(1, stream=True) if door == "key" else StatusRequest(1)
    reply = decode_reply((await link.ask(request, PATIENT_S)).body)
    if isinstance(reply, Refusal):
        return Visit(False, reply.detail)
    assert door != "key" or msgspec.msgpack.decode(reply.body, type=GivenKeys).stream
    return Visit(True)


async def has_ended(reader: asyncio.StreamReader, within_s: float) -> bool:
    """True if the other end closes the connection in time."""
    with anyio.move_on_after(within_s), suppress(ConnectionError, ssl.SSLError):
        while await reader.read(1 << 16):
            pass
    return reader.at_eof() or reader.exception() is not None


@asynccontextmanager
async def open_site() -> AsyncIterator[Site]:
    """A site with one voter, which therefore always leads."""
    async with open_cluster() as cluster, AsyncExitStack() as stack:
        site = Site(cluster)
        await site.open(stack)
        yield site
