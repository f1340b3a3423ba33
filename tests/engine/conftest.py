"""The fixtures for the tests of ``TcpNetwork``, and of the key-value service."""

import asyncio
from contextlib import AsyncExitStack, closing

import httpx
import pytest

from tests.engine.tcp_site import Site, open_sockets
from tests.engine.test_faults import Service
from tests.helpers.waiting import SOON_S, until_async
from trex_paxos.admin.ports import PortBlock


@pytest.fixture
async def site(tmp_path):
    """It also fails a test that leaves a socket open, or in which a callback has raised."""
    loop, raised = asyncio.get_running_loop(), []
    handler = loop.get_exception_handler()
    loop.set_exception_handler(lambda _, context: raised.append(context))
    before = open_sockets()
    with closing(PortBlock()) as block:
        async with AsyncExitStack() as opened:
            yield Site(tmp_path, block.ports, opened)
    await until_async(lambda: open_sockets() <= before, 20)
    loop.set_exception_handler(handler)
    assert not raised


@pytest.fixture
def service(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    # A new connection for each request, so that a refused one surely was not sent.
    http = httpx.Client(trust_env=False, timeout=SOON_S, headers={"Connection": "close"})
    with closing(PortBlock()) as block, http:
        service = Service(tmp_path, block.ports, http)
        try:
            yield service
        finally:
            for child in service.children.values():
                child.kill()
