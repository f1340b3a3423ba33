"""Who may write over HTTP."""

from __future__ import annotations

import pytest

from tests.core.metadata.members.controlled import joining, kept
from tests.listeners.writes.served import PATIENT_S, holding, issued, serving
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import encode_command
from trex_paxos.core.metadata.kv.commands import KvGrant
from trex_paxos.listeners.writes.rights import check_role, shared_prefixes
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.voters import do

pytestmark = pytest.mark.anyio
FORBIDDEN = (403, "forbidden")
APP = Grant("app", "writer", ("app/",))
PAGE = "https://trex.example"


@pytest.fixture(scope="module")
async def secure(cluster, tmp_path_factory):
    async with serving(cluster, tmp_path_factory.mktemp("secure"), tls=True) as made:
        yield made


async def statuses(caller, name):
    """Of each way to write ``name``."""
    txn = {"then": [{"put": {"key": name, "value": "1"}}]}
    return {
        (await caller.put(f"config/{name}", b"1")).status,
        (await caller.put(f"config/{name}", b"2", if_match="*")).status,
        (await caller.post("txn", txn)).status,
        (await caller.delete(f"config/{name}")).status,
        (await caller.put(f"members/{name}")).status,
        (await caller.delete(f"members/{name}", if_match="*")).status,
    }


@pytest.mark.parametrize("role", ["reader", "listener"])
async def test_a_role_that_only_reads_changes_nothing(cluster, secure, client, role):
    caller, lease = holding(cluster, secure, Grant("r", role)), (await client.grant(600_000)).slot
    assert await statuses(caller, "app/a") == {403}
    for answer in (
        await caller.post("leases", {"ttl_ms": 1000}),
        await caller.post(f"leases/{lease}/renew"),
        await caller.delete(f"leases/{lease}"),
    ):
        assert answer.error == FORBIDDEN and "needs the role writer" in answer.json["message"]


def test_a_voter_is_told_that_it_only_reads_here():
    with pytest.raises(
        RefusedError, match="has the role voter, which has read-only access through a listener"
    ):
        check_role(Grant("voter-1", "voter"))


async def test_a_writer_stays_within_its_prefixes(cluster, secure):
    app = holding(cluster, secure, APP)
    assert await statuses(app, "app/a") == {200}
    assert await statuses(app, "other/a") == {403}


async def test_both_certificates_must_allow_a_write(cluster, tmp_path):
    own = issued(cluster, Grant("etcd", "writer", ("app/a/", "other/")))
    async with serving(cluster, tmp_path, own, tls=True) as web:
        app, admin = holding(cluster, web, APP), holding(cluster, web, Grant("root", "admin"))
        assert await statuses(app, "app/a/1") == {200}
        assert await statuses(app, "other/1") == {403}
        assert await statuses(app, "app/b") == await statuses(admin, "app/b") == {403}
        assert "--write-credentials" in (await admin.put("config/app/b")).json["message"]


async def test_a_local_caller_has_the_rights_of_the_listener(cluster, web, tmp_path):
    assert (await web.put("config/trex/revoked", b"[]")).error == FORBIDDEN
    async with serving(cluster, tmp_path, issued(cluster, APP)) as limited:
        assert await statuses(limited, "app/a") == {200}
        assert await statuses(limited, "other/a") == {403}
        assert (await limited.delete(f"leases/{await limited.grant()}")).status == 200


async def test_prefixes_revoke_a_lease_that_holds_nothing_else(cluster, secure, client):
    app = holding(cluster, secure, APP)
    lease = await app.grant()
    await app.put(f"config/app/leased?lease={lease}")
    await client.put("other/leased", "", lease=lease)
    assert (await app.post(f"leases/{lease}/renew")).status == 200
    refused = await app.delete(f"leases/{lease}")
    assert refused.error == FORBIDDEN and "other" not in refused.json["message"]
    assert (await app.post("txn", {"then": [{"revoke": {"lease": lease}}]})).error == FORBIDDEN
    await client.delete("other/leased")
    await client.join("other/leased", lease=lease)
    assert (await app.delete(f"leases/{lease}")).error == FORBIDDEN
    await client.leave("other/leased")
    await app.put(f"members/app/leased?lease={lease}")
    assert (await app.delete(f"leases/{lease}")).status == 200
    assert (await client.get("app/leased"), await client.member("app/leased")) == (None, None)
    assert (await app.delete(f"leases/{lease}")).error == (404, "lease_not_found")


async def test_prefixes_revoke_no_lease_of_another_writers_kept_member(cluster, secure, client):
    lease = (await client.grant(600_000)).slot
    await client.execute(joining("other/kept", kept(lease)))
    refused = await holding(cluster, secure, APP).delete(f"leases/{lease}")
    assert refused.error == FORBIDDEN and "--write-credentials" not in refused.json["message"]
    owner = holding(cluster, secure, Grant("other", "writer", ("other/",)))
    assert (await owner.delete(f"leases/{lease}")).status == 200
    await client.leave("other/kept")


async def test_a_lease_is_named_by_its_slot_whatever_etcd_calls_it(cluster, secure, client):
    chosen = await client.driver.submit(encode_command(KvGrant(600, 1 << 50)), PATIENT_S)
    app = holding(cluster, secure, APP)
    assert (await app.delete(f"leases/{1 << 50}")).error == (404, "lease_not_found")
    assert (await app.delete(f"leases/{chosen.slot}")).status == 200


def test_the_prefixes_of_several_grants():
    assert shared_prefixes() == shared_prefixes(("a",), ("b",)) == ()
    assert shared_prefixes(("a/", "b/x", "c"), ("a/y", "b/")) == ("a/y", "b/x")


async def test_a_transaction_reads_only_within_the_limit(cluster, secure, client):
    await client.txn(then=[do.put("app/seen", "1"), do.put("secret", "s"), do.join("secret")])
    app = holding(cluster, secure, Grant("app", "writer", ("app/",), ("app/",)))
    assert await statuses(app, "app/a") == {200}
    for name in ("secret", "absent"):
        for txn in (
            {"then": [{"get": {"key": name}}]},
            {"else": [{"member": {"member": name}}]},
            {"compare": [{"config": name, "value": "s"}]},
            {"compare": [{"configs": name, "exists": False}]},
        ):
            assert (await app.post("txn", txn)).error == FORBIDDEN
        assert (await app.put(f"config/{name}", if_match='"1"')).error == FORBIDDEN
    answer = await app.post("txn", {"then": [{"list": {}}, {"members": {}}]})
    assert answer.json[0]["result"] and b"app/seen" in answer.body and b"secret" not in answer.body


async def test_no_web_page_writes(cluster, client, tmp_path):
    async with serving(cluster, tmp_path, origins=(PAGE,), hosts=("trex.example",)) as web:
        txn = {"then": [{"put": {"key": "page", "value": "1"}}]}
        for headers in (
            {"origin": PAGE},
            {"origin": "http://localhost"},
            {"origin": "http://trex.example", "host": "trex.example"},
            {"origin": "null"},
            {"sec_fetch_site": "same-origin"},
        ):
            for answer in (
                await web.put("config/page", **headers),
                await web.post("txn", txn, content_type="text/plain", **headers),
                await web.post("leases", {"ttl_ms": 1000}, **headers),
                await web.delete("members/page", **headers),
            ):
                assert answer.status == 403 and answer.json["error"] == "foreign_origin", headers
        assert (await web.put("config/page", host="other.example")).error == (403, "foreign_host")
        assert await client.get("page") is None

        async def offered(path, method):
            asks = {"origin": PAGE, "access_control_request_method": method}
            answer = await web.ask(f"/v1/{path}", "OPTIONS", **asks)
            return answer.headers.get("access-control-allow-methods")

        assert await offered("txn", "POST") is await offered("config/a", "PUT") is None
        assert await offered("txn", "GET") == "GET, HEAD"
        assert await offered("sql", "POST") == "GET, HEAD, POST"
        assert (await web.ask("/v1/members", origin=PAGE)).status == 200
        assert (await web.put("config/page", host="trex.example")).status == 200, "by a proxy"
