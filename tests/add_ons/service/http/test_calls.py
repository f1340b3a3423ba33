"""``POST /v1/service/METHOD``: results, errors, keys, rights and the OpenAPI document."""

from __future__ import annotations

import asyncio
import itertools
import uuid
from dataclasses import dataclass, field

import anyio
import pytest
import schemathesis
from schemathesis import GenerationMode

from tests.add_ons.service.groups import Diaries
from tests.listeners.writes.answers import table_of
from tests.listeners.writes.random_requests import ask
from tests.listeners.writes.served import (
    PATIENT_S,
    Caller,
    answers_withheld,
    holding,
    issued,
    serving,
)
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.calls import BucketStep, encode_request
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.service import bucket_of, command, query
from trex_paxos.service.listener import http_calls as calls
from trex_paxos.service.shards.buckets import founded
from trex_paxos.testing import open_cluster, open_shards

pytestmark = pytest.mark.anyio
RIGHTS = {
    Grant("r", "reader"): (200, 403),
    Grant("w", "writer"): (200, 200),
    Grant("l", "listener"): (200, 403),
    Grant("a", "admin"): (200, 200),
    Grant("p", "writer", ("app/",)): (403, 403),
    Grant("rp", "reader", read_prefixes=("app/",)): (403, 403),
}
"""The status of a query and of a command, for a caller or a listener with this grant."""


@dataclass
class Note:
    text: str
    id: uuid.UUID = field(default_factory=uuid.uuid4)


class Notes:
    notes: list[Note]

    def __init__(self) -> None:
        self.notes = []

    @command
    def add(self, note: Note) -> Note:
        """Add a note.

        It gets an id if it has none."""
        self.notes.append(note)
        if note.text.startswith("raise"):
            raise LookupError("<no>")
        return None if note.text.startswith("lose") else note

    @query
    def count(self, text: str) -> int:
        return sum(note.text == text for note in self.notes)

    @query
    def last(self, few: int = 1) -> list[Note]:
        return self.notes[-few:]


@pytest.fixture(scope="module")
async def cluster():
    async with open_cluster(1, service=Notes, deadline_s=PATIENT_S) as made:
        yield made


async def add(web, text, query="", **headers):
    return await web.post(f"service/add{query}", {"note": {"text": text}}, **headers)


async def count(web, text, **headers):
    return (await web.post("service/count", {"text": text}, **headers)).json


async def document(web):
    """With its methods. On a busy machine, a voter may miss the short deadline."""
    async with asyncio.timeout(PATIENT_S):
        while "/v1/service/{method}" in (found := (await web.get("openapi.json")).json)["paths"]:
            pass
    return found


async def test_a_query_sees_each_command_and_ignores_a_key(web):
    assert await count(web, "seen", idempotency_key="query") == 0
    added = await add(web, "seen")
    assert added.json.keys() == {"text", "id"} and int(added.headers["x-trex-slot"]) > 0
    assert await count(web, "seen", idempotency_key="query") == 1
    await add(web, "é" * 10_000)
    assert (await web.post("service/last")).json[0]["text"] == "é" * 10_000


async def test_the_status_tells_whether_the_method_ran_as_the_manual_says(web, monkeypatch):
    answers = {
        "raise": await add(web, "raise"),
        "lose": await add(web, "lose"),
        "page": await add(web, "page", origin="http://localhost"),
        "condition": await add(web, "condition", if_match="*"),
        "surplus": await web.post("service/add", {"note": {"text": "surplus"}, "x": 1}),
        "unknown": await web.post("service/ad", {"note": {"text": "unknown"}}),
    }
    async with answers_withheld(monkeypatch), asyncio.timeout(PATIENT_S):
        for wait_ms in itertools.count(100, 100):  # a busy machine may not send it in time
            answers["late"] = await add(web, "late", f"?wait={wait_ms}ms")
            if answers["late"].status != 503:
                break
    assert answers["raise"].json == {
        "error": "raised",
        "message": "<no>",
        "exception": "LookupError",
    }
    assert [each.error for each in answers.values()] == [
        *((424, "raised"), (424, "result_lost"), (403, "foreign_origin"), (400, "invalid")),
        *((400, "invalid"), (404, "unknown_method"), (504, "outcome_unknown")),
    ]
    await add(web, "after them")
    for text, answer in answers.items():
        said = next(
            row[1]
            for row in table_of("http.md")
            if str(answer.status) in row[0] or f"{answer.status // 100}xx" in row[0]
        )
        assert await count(web, text) == (0 if said.startswith("not done") else 1), text
    page = await web.post("service/last", sec_fetch_site="same-origin")
    assert page.error == (403, "foreign_origin")


async def test_a_command_is_done_once_also_after_a_restart_and_without_voters(
    cluster, tmp_path, monkeypatch
):
    async with serving(cluster, tmp_path) as web:
        tries = await asyncio.gather(*(add(web, "once", idempotency_key="1") for _ in range(6)))
        raised = await add(web, "raise once", idempotency_key="2")
        assert (await web.post("service/add", {}, idempotency_key="3")).status == 400
        assert (await add(web, "corrected", idempotency_key="3")).status == 200
    async with serving(cluster, tmp_path) as web:
        with monkeypatch.context() as patch:
            patch.setattr(calls.ServiceCalls, "_ask", None)
            tries.append(await add(web, "once", idempotency_key="1"))
            assert (await add(web, "raise once", idempotency_key="2")).json == raised.json
            assert (await add(web, "other", idempotency_key="1")).error == (422, "key_reused")
        assert {(each.status, each.body) for each in tries} == {(200, tries[0].body)}
        assert [await count(web, text) for text in ("once", "raise once", "other")] == [1, 1, 0]


async def statuses(web, text):
    found = (await web.post("service/last")).status, (await add(web, text)).status
    if found[0] == 403:
        assert "Add a note" not in (await web.get("openapi.json")).body.decode()
    return found


async def test_a_caller_has_the_rights_that_a_voter_gives_it(cluster, web, tmp_path):
    async with serving(cluster, tmp_path, tls=True) as secure:
        for grant, expected in RIGHTS.items():
            text = f"by {grant.name}"
            assert await statuses(holding(cluster, secure, grant), text) == expected, grant
            assert await count(web, text) == (expected[1] == 200)
        cluster_id = read_cluster(cluster.config_path)[0].cluster_id_bytes
        own = Credentials(cluster.credentials("voter-1"), cluster_id)
        voter = Caller(secure.address, own.client)
        assert (
            "has read-only access through a listener"
            in (await add(voter, "by a voter")).json["message"]
        )


async def test_no_caller_has_more_rights_than_the_listener(cluster, tmp_path):
    for grant in (Grant("r", "reader"), Grant("p", "writer", ("app/",))):
        async with serving(cluster, tmp_path, issued(cluster, grant)) as web:
            assert await statuses(web, "by the listener") == RIGHTS[grant]
    async with serving(cluster, tmp_path, False, ceiling=issued(cluster, grant)) as web:
        assert await statuses(web, "by the listener") == (403, 403)


async def test_a_listener_that_only_reads_answers_queries(cluster, tmp_path):
    async with serving(cluster, tmp_path, False) as web:
        refused = await add(web, "unwritten", idempotency_key="1")
        assert refused.status == 405 and "--http-write" in refused.json["message"]
        assert await count(web, "unwritten") == 0
        paths = (await document(web))["paths"]
        assert "/v1/service/count" in paths and "/v1/service/add" not in paths
        assert "--http-write" in (await web.put("config/a")).json["message"]
    assert not list(tmp_path.iterdir())


def check(port: int) -> None:
    schema = schemathesis.openapi.from_url(f"http://127.0.0.1:{port}/v1/openapi.json")
    schema.validate()
    for method in ("add", "count", "last"):
        operation = schema[f"/v1/service/{method}"]["POST"]
        assert 200 in ask(operation, GenerationMode.POSITIVE)
        assert 400 in ask(operation, GenerationMode.NEGATIVE)


@pytest.mark.filterwarnings("ignore:Do not use the `random` module")  # the voter does, meanwhile
async def test_each_answer_is_what_the_document_promises(web, monkeypatch):
    monkeypatch.setattr(calls, "DESCRIBE_S", PATIENT_S)
    described = (await document(web))["paths"]["/v1/service/add"]["post"]
    texts = described["operationId"], described["summary"], described["description"]
    assert texts == ("add", "Add a note.", "It gets an id if it has none.")
    await anyio.to_thread.run_sync(check, web.address)


async def test_without_a_leader_the_document_comes_and_no_query_is_stale(tmp_path, monkeypatch):
    async with (
        open_cluster(3, service=Notes, deadline_s=PATIENT_S) as three,
        serving(three, tmp_path) as web,
    ):
        await three.stop(1)
        await three.stop(2)
        assert "/v1/service/add" in (await document(web))["paths"]
        assert (await web.post("service/last?wait=1s")).status == 503
        await three.stop(3)
        monkeypatch.setattr(calls, "DESCRIBE_S", 0.1)
        common = (await web.get("openapi.json")).json["paths"]["/v1/service/{method}"]["post"]
        assert "lacks the methods" in common["description"]


async def test_a_cluster_without_a_service_says_so(tmp_path):
    async with open_cluster(1) as plain, serving(plain, tmp_path) as web:
        assert (await web.post("service/last")).error == (409, "no_service")
        assert b"/v1/service" not in (await web.get("openapi.json")).body


async def test_a_listener_of_one_group_names_the_right_one(tmp_path):
    async with open_shards(Diaries, deadline_s=PATIENT_S) as groups:
        groups.sort(key=lambda each: read_cluster(each.config_path)[0].cluster_id)
        names = {bucket_of(name) // 128: name for name in map(str, range(20))}
        async with serving(groups[0], tmp_path) as web:

            async def write(web: Caller, name):
                return await web.post("service/write", {"name": name, "entry": "x"})

            assert (await write(web, names[0])).status == 200
            assert (await web.post("service/read", {"name": names[0]})).json == ["x"]
            refused = await write(web, names[1])
            assert refused.error == (await web.post("service/names")).error == (421, "wrong_group")
            assert refused.json["group"] == read_cluster(groups[1].config_path)[0].cluster_id


async def test_a_call_for_a_moving_bucket_keeps_its_key(tmp_path):
    async with (
        open_cluster(service=Diaries, deadline_s=PATIENT_S) as group,
        serving(group, tmp_path) as web,
    ):
        driver, (config, _) = await group.driver(), read_cluster(group.config_path)
        set_id = founded(config.cluster_id, (config.cluster_id,)).set_id

        async def write_after(step):
            step = BucketStep(step, set_id, bucket_of("ann"), 1, "other")
            await driver.submit(encode_request(step), PATIENT_S)
            entry = {"name": "ann", "entry": "x"}
            return await web.post("service/write", entry, idempotency_key="1")

        assert (await write_after("freeze")).error == (503, "unavailable")
        assert (await write_after("thaw")).status == 200
        each = (await web.post("service/names")).json
        assert each == [["ann"] * (bucket == bucket_of("ann")) for bucket in range(256)]
