"""Requests with an ``Idempotency-Key``, and writes whose outcome is not known."""

from __future__ import annotations

import asyncio
import shutil
import ssl
from contextlib import closing

import pytest

from tests.listeners.http.served import token_file
from tests.listeners.writes.served import PATIENT_S, answers_withheld, holding, serving
from trex_paxos.core.access import Grant
from trex_paxos.core.credentials import AUTHORITY_FILE
from trex_paxos.listeners.writes import receipts
from trex_paxos.listeners.writes.orders import Receipt
from trex_paxos.listeners.writes.receipts import KeyedRequest, Receipts
from trex_paxos.runtime.http.credentials import Tokens
from trex_paxos.testing.cluster import open_cluster

pytestmark = pytest.mark.anyio
UNKNOWN = (504, "outcome_unknown")
LEASE = {"ttl_ms": 3_600_000}


async def until_unknown(web, key):
    """Send a grant with a short wait. A busy machine may not even send it in that time."""
    async with asyncio.timeout(PATIENT_S):
        while (answer := await web.post("leases?wait=50ms", LEASE, **key)).status == 503:
            pass
    return answer


async def test_a_repeated_request_is_done_once_and_gets_the_first_answer(web, client):
    before = len(await client.leases())
    answers = await asyncio.gather(
        *(web.post("leases", LEASE, idempotency_key="many") for _ in range(8))
    )
    answers.append(await web.post("leases?wait=49s", LEASE, idempotency_key="many"))
    assert {(each.status, each.body) for each in answers} == {(200, answers[0].body)}
    assert len(await client.leases()) == before + 1


async def test_a_repeat_does_not_undo_what_came_later(web, client):
    first = await web.put("config/k", b"1", idempotency_key="put")
    failed = await web.put("config/k", b"2", idempotency_key="if", if_none_match="*")
    gone = await web.delete("config/k", idempotency_key="delete")
    assert (await web.put("config/k", b"1", idempotency_key="put")).json == first.json
    again = await web.put("config/k", b"2", idempotency_key="if", if_none_match="*")
    assert (again.status, again.body) == (412, failed.body)
    assert (await web.delete("config/k", idempotency_key="delete")).json == gone.json
    assert await client.get("k") is None


async def test_a_key_is_for_one_request(web, client):
    key, lease = {"idempotency_key": "one"}, await web.grant()
    await web.put("config/one", b"{}", **key)
    for other in (
        await web.put("config/one", b"2", **key),
        await web.put("config/two", b"{}", **key),
        await web.put("members/one", b"{}", **key),
        await web.put(f"config/one?lease={lease}", b"{}", **key),
        await web.put("config/one", b"{}", if_match="*", **key),
        await web.delete("config/one", **key),
    ):
        assert other.error == (422, "key_reused")
    assert (await client.get("one")).value == "{}"
    for bad in ("", "k" * 256):
        assert (await web.put("config/one", idempotency_key=bad)).error == (400, "invalid")


async def test_a_request_that_was_not_sent_does_not_use_up_its_key(web):
    assert (await web.put("config/trex/a", idempotency_key="free")).status == 403
    assert (await web.put("config/a", idempotency_key="free")).status == 200


async def test_each_caller_has_its_own_keys(cluster, tmp_path):
    tokens = "first-token-of-the-file", "second-token-of-the-file"
    file = Tokens(token_file(tmp_path, *tokens))
    async with serving(cluster, tmp_path, tls=True, tokens=file) as web:
        web.tls = ssl.create_default_context(cafile=cluster.credentials() / AUTHORITY_FILE)
        web.tls.check_hostname = False
        a, renewed, b = (holding(cluster, web, Grant(name, "writer")) for name in "aab")
        answers = [
            await each.post("leases", LEASE, idempotency_key="1") for each in (a, renewed, b)
        ]
        for token in (*tokens, tokens[0]):
            headers = {"idempotency_key": "1", "authorization": f"Bearer {token}"}
            answers.append(await web.post("leases", LEASE, **headers))
    leases = [each.json["lease"] for each in answers]
    assert [leases.index(each) for each in leases] == [0, 0, 2, 3, 4, 3]


async def test_a_repeat_learns_an_outcome_that_was_unknown(web, client, monkeypatch):
    before, key = await client.leases(), {"idempotency_key": "unknown"}
    async with answers_withheld(monkeypatch):
        for _ in range(2):
            answer = await until_unknown(web, key)
            assert answer.error == UNKNOWN and "retry-after" not in answer.headers
            assert answer.json["retry"] is True
            assert "same Idempotency-Key" in answer.json["message"], "for the packages of 0.15.0"
    lease = (await web.post("leases", LEASE, **key)).json["lease"]
    assert {each.id for each in await client.leases()} == {lease, *(each.id for each in before)}


async def test_without_a_key_an_unknown_outcome_has_its_error_too(web, monkeypatch):
    async with answers_withheld(monkeypatch):
        answer = await until_unknown(web, {})
    assert answer.error == UNKNOWN and "Read the state" in answer.json["message"]
    assert answer.json["retry"] is False and "Idempotency-Key" not in answer.json["message"]
    await web.grant()  # no command of this test is under way after it


async def test_a_write_outlives_its_connection(web, client, monkeypatch):
    async with answers_withheld(monkeypatch) as applied:
        first = asyncio.create_task(web.put("config/dropped", b"1", idempotency_key="dropped"))
        await applied.wait()
        first.cancel()
        await asyncio.wait([first])
        slot = (await client.get("dropped")).slot
    assert (await web.put("config/dropped", b"1", idempotency_key="dropped")).json == {"slot": slot}


async def test_keys_outlast_the_service(cluster, client, tmp_path, monkeypatch):
    (copy := tmp_path / "copy").mkdir()
    async with serving(cluster, tmp_path) as web:
        first = await web.post("leases", LEASE, idempotency_key="done")
        async with answers_withheld(monkeypatch) as applied:
            cut = asyncio.create_task(web.post("leases", LEASE, idempotency_key="cut"))
            await applied.wait()
            for file in tmp_path.glob(f"{receipts.FILE}*"):  # as a killed process leaves them
                shutil.copy(file, copy)
        await cut
    before = len(await client.leases())
    async with serving(cluster, copy) as web:
        assert (await web.post("leases", LEASE, idempotency_key="done")).json == first.json
        assert (await web.post("leases", LEASE, idempotency_key="cut")).error == UNKNOWN
    assert len(await client.leases()) == before


async def test_without_its_file_a_key_is_refused_and_not_ignored(cluster, client, tmp_path):
    (tmp_path / receipts.FILE).write_text("damaged" * 100)
    async with serving(cluster, tmp_path) as web:
        assert (await web.put("config/file", idempotency_key="1")).error == (503, "no_key_file")
        assert await client.get("file") is None
        assert (await web.put("config/file")).status == 200


async def test_a_write_that_no_voter_got_may_be_sent_again(tmp_path):
    async with open_cluster(1) as cluster, serving(cluster, tmp_path) as web:
        await cluster.stop(1)
        key = {"idempotency_key": "again"}
        assert (await web.put("config/a?wait=50ms", **key)).error == (503, "unavailable")
        assert (await web.post("leases/1/renew?wait=50ms")).error == (503, "unavailable")
        await cluster.start()
        assert (await web.put("config/a", **key)).status == 200


def test_space_is_shared_and_no_young_key_is_dropped(tmp_path, monkeypatch):
    now_s = 0.0
    monkeypatch.setattr(receipts, "time", type("Clock", (), {"time": lambda: now_s}))
    room = receipts.LISTENER_ROOM._replace(bytes_max=8 * receipts.ENTRY_BYTES)

    def note(caller, numbers):
        return [kept.note(KeyedRequest(b"%s%d" % (caller, n), caller, b"")) for n in numbers]

    with closing(Receipts(tmp_path / "file", room)) as kept:
        assert note(b"a", range(5)) == 4 * [True] + [False]
        assert note(b"b", [0]) == [True]
        kept.keep(KeyedRequest(b"b0", b"b", b""), Receipt(200, bytes(receipts.ENTRY_BYTES), 7))
        assert note(b"b", [1]) == [False], "its answer counts"
    with closing(Receipts(tmp_path / "file", room)) as kept:
        now_s = room.kept_s_min - 1
        assert note(b"a", [4]) == [False]
        now_s += 1
        assert note(b"a", [4]) == [True]
        assert [bool(kept.find(b"a%d" % n)) for n in range(5)] == [False, False, True, True, True]
        now_s = receipts.KEPT_S
        assert kept.find(b"b0")[1].slot == 7
        assert note(b"c", [0]) == [True]
        assert not kept.find(b"b0") and kept.find(b"a4")
