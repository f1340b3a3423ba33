from __future__ import annotations

import pytest

from tests.sdk.drivers import HERE, build_go, driving, need


@pytest.fixture(scope="session")
def node_driver():
    need("node")
    return ["node", HERE / "driver.mts"]


@pytest.fixture(scope="session")
def go_driver(tmp_path_factory):
    return [build_go(HERE, tmp_path_factory.mktemp("go") / "driver")]


@pytest.fixture(params=["node", "go"])
def trex(request):
    """A driver for each language in turn."""
    with driving(request.getfixturevalue(f"{request.param}_driver")) as driver:
        yield driver
