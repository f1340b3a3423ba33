from __future__ import annotations

import fcntl
from contextlib import ExitStack, closing
from itertools import count

import pytest

from tests.listeners.writes.languages import open_site
from tests.sdk.drivers import HERE, SDK, build_go, driving, need
from tests.sdk.servers import Agent
from trex_paxos.admin.ports import PortBlock


@pytest.fixture(scope="session")
def node_driver():
    need("node")
    return ["node", HERE / "driver.mts"]


@pytest.fixture(scope="session")
def go_driver():
    """All workers share one file, which Go links again only after a change."""
    with (HERE / "driver.go").open() as source:
        fcntl.flock(source, fcntl.LOCK_EX)
        return [build_go(HERE, SDK.parent / "build" / "go-driver")]


@pytest.fixture(params=["node", "go"])
def trex(request):
    """A driver for each language in turn."""
    with driving(request.getfixturevalue(f"{request.param}_driver")) as driver:
        yield driver


@pytest.fixture(scope="module")
def site():
    with open_site(1) as made:
        yield made


@pytest.fixture(scope="module")
def agent(site):
    made = Agent(site, "agent")
    made.wait()
    return made


@pytest.fixture(scope="module")
def ports():
    """Free ports, each for one use."""
    with ExitStack() as stack:
        yield (port for _ in count() for port in stack.enter_context(closing(PortBlock())).ports)
