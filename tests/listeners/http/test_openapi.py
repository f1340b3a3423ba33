"""The HTTP service conforms to its own OpenAPI document, for any request."""

from __future__ import annotations

import anyio
import pytest
import schemathesis
from hypothesis import HealthCheck, Phase, given, settings
from schemathesis import GenerationMode
from schemathesis.checks import not_a_server_error
from schemathesis.specs.openapi.checks import positive_data_acceptance

from tests.helpers.credentials import folder
from tests.listeners.backbone import Backbone, make_cluster
from tests.listeners.web import listening
from tests.listeners.workload import engine, put
from trex_paxos.core.metadata.commands import BytesPut, LevelRaise, MemberJoin
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.children.launcher import HttpSetup
from trex_paxos.listeners.http import service
from trex_paxos.runtime.http.binding import Callers, Site

pytestmark = pytest.mark.anyio
DEADLINE_S = 60
CASES = 8
"""For each path, valid and invalid ones."""
UNAVAILABLE = {"behind", "sql_deadline"}
"""What may fail for the time that a question gives, and no other failure of the server may be."""


@pytest.fixture
async def port(tmp_path):
    """Where a service of a small cluster listens."""
    backbone = Backbone(make_cluster())
    backbone.append(
        engine(LevelRaise(5)),
        put("ring/cache/prefix", "cache/"),
        put("a", "1"),
        engine(BytesPut("b", b"\xff")),
        engine(MemberJoin("m1", "10.0.0.1:80", "z", attributes={"rack": "1"})),
        engine(MemberJoin("m2", tokens=(1, 2))),
    )
    where = folder(backbone.cluster, "listener")
    async with (
        backbone.serving(heartbeat_s=0.03),
        open_listener(backbone.cluster, where, name="web", directory=tmp_path / "s") as listener,
        anyio.create_task_group() as tasks,
    ):
        await listener.wait_stored(backbone.tip, DEADLINE_S)
        sql = await tasks.start(listener.serve_sql)
        site = Site(host="127.0.0.1", callers=Callers(is_insecure=True))
        setup = HttpSetup(backbone.cluster, where, "web", sql, site)
        sock = listening()
        async with service.guarded(listener, setup, sock, None, None):
            yield sock.getsockname()[1]
        tasks.cancel_scope.cancel()
    backbone.close()


def ask(operation, mode: GenerationMode) -> int:
    """Ask what the document allows, or what it does not; how many times."""
    excluded, asked = [not_a_server_error], 0
    if operation.path == "/v1/sql":  # not every text is SQL
        excluded.append(positive_data_acceptance)

    @settings(
        max_examples=CASES,
        deadline=None,
        database=None,
        derandomize=True,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(case=operation.as_strategy(mode, query={"wait": "10ms"}))
    def one(case):
        nonlocal asked
        answer = case.call_and_validate(excluded_checks=excluded)
        assert answer.status_code < 500 or answer.json()["error"] in UNAVAILABLE
        asked += 1

    one()
    return asked


def check(port: int) -> None:
    """Ask all there is, but for the stream of changes, which never ends: see test_http."""
    schema = schemathesis.openapi.from_url(f"http://127.0.0.1:{port}/v1/openapi.json")
    operations = [found.ok() for found in schema.get_all_operations()]
    modes = GenerationMode.POSITIVE, GenerationMode.NEGATIVE
    asked = [ask(each, mode) for each in operations if "changes" not in each.path for mode in modes]
    assert sum(asked) > 100


@pytest.mark.filterwarnings("ignore:Do not use the `random` module")  # the listener does, meanwhile
async def test_each_answer_is_what_the_document_promises(port):
    await anyio.to_thread.run_sync(check, port)
