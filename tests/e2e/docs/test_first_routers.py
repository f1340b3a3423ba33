"""The routers of the README and of the tutorial outlive a ring in which no member serves."""

import sys

import pytest

from tests.helpers.readme import README, blocks
from tests.helpers.waiting import SOON_S, until
from trex_paxos.dashboard.local import Child

pytestmark = pytest.mark.e2e


@pytest.mark.parametrize("page", ["README.md", "docs/tutorial.md"])
def test_the_router_goes_on_without_a_member(page, trex_cluster, tmp_path):
    client = trex_cluster.client(deadline_s=SOON_S)
    program = blocks("python", README.parent / page)[0]
    program = program.replace("rex/cluster.toml", str(trex_cluster.config_path))
    router = Child("router", [sys.executable, "-c", program], tmp_path / "log", {})
    try:
        router.wait_for_line("no server", SOON_S)
        client.join("web-1")
        router.wait_for_line("web-1", SOON_S)
        client.leave("web-1")
        until(lambda: "no server" in router.output.partition("web-1")[2])
        assert "Traceback" not in router.output
    finally:
        router.kill()
