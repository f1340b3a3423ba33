"""A listener's HTTP service on a fake cluster: plain, with a store, or with limited rights."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import anyio
import pytest

from tests.helpers.credentials import folder, issue, papers
from tests.listeners.backbone import Backbone, backbone
from tests.listeners.web import Web
from tests.listeners.web import listening as listening_on_loopback
from tests.listeners.workload import engine
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import LevelRaise
from trex_paxos.listeners import Listener, ListenerOptions, open_listener
from trex_paxos.listeners.children.launcher import HttpSetup
from trex_paxos.listeners.http import service
from trex_paxos.runtime.http.binding import listening
from trex_paxos.runtime.http.credentials import Tls, Tokens
from trex_paxos.runtime.identity.credentials import Credentials

__all__ = ["backbone"]
DEADLINE_S = 60
TOKEN = "t0ken-of-sixteen-characters"
APP = Grant("sight-app", "writer", ("app/",), ("pub/",))
FORBIDDEN = (403, "forbidden")


@dataclass
class Here:
    """A listener of a pretend cluster, and its HTTP service."""

    backbone: Backbone
    listener: Listener
    web: Web

    async def add(self, *values) -> int:
        """Fix ``values``; the last slot, once it is applied."""
        first = self.backbone.tip + 1
        last = self.backbone.append(*values)
        self.backbone.stream(first, last)
        await self.listener.wait_applied(last, DEADLINE_S)
        return last


@asynccontextmanager
async def serving(
    backbone: Backbone, path: Path, sql: Path | None = None, *, heard: bool = True, **options
):
    """``backbone`` followed and served at ``path``, once it is ``heard``."""
    credentials = folder(backbone.cluster, "listener")
    setup = HttpSetup(backbone.cluster, credentials, "web", sql or path.parent / "sql.sock")
    with listening("--http", f"unix:{path}") as (sock, _):
        async with (
            open_listener(
                backbone.cluster, credentials, name="web", options=ListenerOptions(**options)
            ) as listener,
            service.guarded(listener, setup, sock, None, None),
        ):
            if heard:
                await listener.wait_applied(backbone.tip, DEADLINE_S)
            yield Here(backbone, listener, Web(path))


@pytest.fixture
async def here(backbone, tmp_path):
    backbone.append(engine(LevelRaise(3)))
    async with serving(backbone, tmp_path / "http") as made:
        await made.listener.wait_ready(DEADLINE_S)
        yield made


def token_file(tmp_path, *tokens, mode=0o600):
    file = tmp_path / "token"
    file.write_text("\n".join(tokens))
    file.chmod(mode)
    return file


@asynccontextmanager
async def storing(backbone, tmp_path, **options):
    """A listener that has stored all slots, and its SQL socket."""
    async with (
        open_listener(
            backbone.cluster,
            folder(backbone.cluster, "listener"),
            name="store",
            directory=tmp_path / "s",
            options=ListenerOptions(helps=False, **options),  # others must ask the voters
        ) as store,
        anyio.create_task_group() as tasks,
    ):
        await store.wait_stored(backbone.tip, DEADLINE_S)
        yield store, await tasks.start(store.serve_sql)
        tasks.cancel_scope.cancel()


async def followed(web, query, last):
    """The events up to the one of slot ``last``."""
    async with web.open(f"/v1/changes?{query}") as stream:
        found = [await stream.event()]
        while found[-1][1] < last:
            found.append(await stream.event())
        return found


@asynccontextmanager
async def limited(backbone, tmp_path, sql=None):
    """A service on TLS that also takes a token, and a client with the certificate of APP."""
    cluster, sock = backbone.cluster, listening_on_loopback()
    where = folder(cluster, "listener")
    setup = HttpSetup(cluster, where, "web", sql or tmp_path / "sql")
    proofs = Tokens(token_file(tmp_path, TOKEN)), Tls(papers(cluster, "listener"), None)
    client = Credentials(issue(cluster, APP), cluster.cluster_id_bytes).client
    web = Web(sock.getsockname()[1], client)
    async with (
        open_listener(cluster, where, name="web") as listener,
        service.guarded(listener, setup, sock, *proofs),
    ):
        await listener.wait_applied(backbone.tip, DEADLINE_S)
        yield Here(backbone, listener, web)
