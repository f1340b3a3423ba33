"""The pytest plugin: the fixtures ``trex_cluster`` and ``trex_client``, and the marker ``trex``.

Wherever TRex is installed, pytest loads this plugin in every run, even if no test uses it. This
module therefore imports the rest of TRex only when a fixture is used.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from trex_paxos.client.blocking import BlockingClient
    from trex_paxos.testing.blocking import BlockingCluster


def pytest_configure(config: pytest.Config) -> None:
    """Register the marker."""
    config.addinivalue_line(
        "markers",
        "trex(voters=1, service=None, level=None, machine=None, deadline_s=30, buckets=True, "
        "check_state=True): the arguments of the fixture trex_cluster",
    )


@pytest.hookimpl(trylast=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Fail a test whose commands have left a state that cannot be restored. The end of the fixture
    would raise the same error, but pytest would count the test as passed, with an error."""
    cluster = getattr(item, "funcargs", {}).get("trex_cluster")
    try:
        getattr(cluster, "_finish_check", lambda: None)()
    except AssertionError as fault:
        raise fault.with_traceback(None) from None  # TRex's own frames say nothing about the fault


@pytest.fixture
def trex_cluster(request: pytest.FixtureRequest) -> Iterator[BlockingCluster]:
    """A new TRex cluster in this process, which TREX_CONFIG names during the test. The cluster has
    one voter, unless the test is marked: @pytest.mark.trex(voters=3, service=Accounts)."""
    try:
        import trex_paxos.runtime  # noqa: F401
    except ImportError as error:  # on Windows
        raise pytest.fail.Exception(str(error), pytrace=False) from None
    from trex_paxos.testing.blocking import open_cluster_blocking

    options: dict[str, Any] = {}
    for marker in request.node.iter_markers("trex"):  # the closest comes first
        if marker.args:
            raise TypeError("The marker trex takes only keywords: @pytest.mark.trex(voters=3)")
        options = {**marker.kwargs, **options}
    with open_cluster_blocking(**options) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setenv("TREX_CONFIG", str(cluster.config_path))
        patch.delenv("TREX_CREDENTIALS", raising=False)
        yield cluster


@pytest.fixture
def trex_client(trex_cluster: BlockingCluster) -> BlockingClient:
    """A blocking client of the TRex cluster of this test."""
    return trex_cluster.client()
