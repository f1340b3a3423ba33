"""An HTTP service with writes, on a cluster of ``trex_paxos.testing``."""

from __future__ import annotations

import asyncio
import itertools
import json
from contextlib import asynccontextmanager

from msgspec.structs import replace

from tests.listeners.web import Answer, Web, listening
from trex_paxos import open_listener
from trex_paxos.admin.authority import read_authority
from trex_paxos.client.driver.pipeline import Pipeline
from trex_paxos.core.access import Grant
from trex_paxos.listeners.children.launcher import HttpSetup
from trex_paxos.listeners.http import service
from trex_paxos.listeners.writes.routes import open_writes
from trex_paxos.runtime.http.binding import Callers, Site
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import Credentials

PATIENT_S = 50
_numbers = itertools.count(1)


class Caller(Web):
    """Writes with a deadline that a busy machine meets, unless the path has its own."""

    async def write(self, method: str, path: str, body: object = b"", **headers: str) -> Answer:
        if "wait=" not in path:
            path += f"{'&' if '?' in path else '?'}wait={PATIENT_S}s"
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        return await self.ask(f"/v1/{path}", method, data, **headers)

    async def put(self, path: str, body: object = b"", **headers: str) -> Answer:
        return await self.write("PUT", path, body, **headers)

    async def delete(self, path: str, **headers: str) -> Answer:
        return await self.write("DELETE", path, **headers)

    async def post(self, path: str, body: object = b"", **headers: str) -> Answer:
        return await self.write("POST", path, body, **headers)

    async def get(self, path: str) -> Answer:
        return await self.ask(f"/v1/{path}")

    async def grant(self) -> int:
        return (await self.post("leases", {"ttl_ms": 3_600_000})).json["lease"]


def issued(cluster, grant: Grant):
    """A new folder of credentials."""
    config, base = read_cluster(cluster.config_path)
    folder = cluster.credentials(f"{grant.name}-{next(_numbers)}")
    read_authority(base, config).issue(grant, folder)
    return folder


def holding(cluster, web: Web, grant: Grant) -> Caller:
    """A caller of the same service with a certificate."""
    config, _ = read_cluster(cluster.config_path)
    return Caller(web.address, Credentials(issued(cluster, grant), config.cluster_id_bytes).client)


@asynccontextmanager
async def serving(
    cluster, directory, writer=None, *, tls=False, tokens=None, ceiling=None, drift_ms=0, **site
):
    """A caller without a certificate, of a service that writes with the folder ``writer``. Its
    ``listener`` is the service's follower. With ``writer=False`` it only reads."""
    config, _ = read_cluster(cluster.config_path)
    if drift_ms:
        config = replace(config, timing=replace(config.timing, lease_drift_ms=drift_ms))
    own, number = cluster.credentials("listener"), next(_numbers)
    writer = issued(cluster, Grant("etcd", "writer")) if writer is None else writer or None
    site = Site(host="127.0.0.1", callers=Callers(is_insecure=not tls), **site)
    setup = HttpSetup(config, own, "web", directory / "sql", site, writer, ceiling)
    secure = Tls(Credentials(own, config.cluster_id_bytes), None) if tls else None
    async with (
        open_listener(config, own, name=f"web-{number}", seed=number) as listener,
        open_writes(listener, setup) as writes,
    ):
        await listener.wait_ready(PATIENT_S)
        sock = listening()
        async with service.guarded(listener, setup, sock, tokens, secure, None, writes):
            web = Caller(sock.getsockname()[1])
            web.listener, web.watch = listener, writes.watch
            yield web


@asynccontextmanager
async def answers_withheld(monkeypatch):
    """During the block no driver hears of its commands. Yields an event: one was applied."""
    receive, held, applied = Pipeline.receive, [], asyncio.Event()

    def withhold(pipeline, reply, now_s):
        if reply.id == pipeline._open_id:
            return receive(pipeline, reply, now_s)
        held.append((pipeline, reply, now_s))
        applied.set()
        return True

    with monkeypatch.context() as patch:
        patch.setattr(Pipeline, "receive", withhold)
        yield applied
    for arguments in held:
        receive(*arguments)
