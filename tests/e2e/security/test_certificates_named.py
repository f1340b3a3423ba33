"""Running voters name the certificates of clients, listeners and ports that end soon."""

from __future__ import annotations

import ssl
from contextlib import closing
from datetime import timedelta
from http.client import HTTPSConnection
from unittest.mock import patch

import anyio
import pytest

from tests.helpers.waiting import SOON_S
from trex_paxos import connect, connect_blocking
from trex_paxos.admin import authority
from trex_paxos.client.driver import driver
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster, PortBlock
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.show import status_report


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("named"), 1) as made:
        made.start_voters()
        # A request for a status is not repeated, so the voter must be listening first.
        with connect_blocking(made.config_path, deadline_s=SOON_S) as client:
            client.put("a", "0")
        yield made


def issue(cluster, grant, folder, days, **more):
    """Issue a certificate that began a year ago, and has ``days`` left."""
    with patch.object(authority, "CLOCK_SLACK", timedelta(days=365)):
        cluster.authority.issue(grant, cluster.credentials(folder), days, **more)
    return cluster.credentials(folder)


def client_of(cluster, folder):
    return connect(cluster.config_path, credentials=folder, deadline_s=60)


async def named(client):
    status = await client.driver.status(1)
    return {(each.kind, each.name) for each in status.ending_certificates}


async def until_named(admin, holder, *, is_named=True):
    with anyio.fail_after(SOON_S):
        while (holder in await named(admin)) != is_named:
            await anyio.sleep(0.05)


async def test_of_two_programs_with_one_name_both_must_be_renewed(cluster, monkeypatch, caplog):
    monkeypatch.setattr(driver, "LOOK_S", 0.1)
    monkeypatch.setattr(driver, "LOOK_IDLE_S", 0.1)
    grant = Grant("my [b]app", "writer")
    one, two = (issue(cluster, grant, folder, 5) for folder in ("one", "two"))
    async with (
        client_of(cluster, cluster.credentials()) as admin,
        client_of(cluster, one) as first,
        client_of(cluster, two) as second,
    ):
        await first.put("a", "1")
        await second.put("a", "2")
        await until_named(admin, ("client", grant.name))
        found = await admin.driver.statuses()
        words = status_report.status_words(evidence_of(admin.driver.cluster, found))
        assert "`trex cert renew 'my [b]app'`" in " ".join(words)
        assert caplog.text.count("client.certificate.ends") == 2

        issue(cluster, grant, "one", 365)
        # A later certificate proves that the voter has summed up since the renewal.
        async with client_of(cluster, one) as renewed:
            await renewed.put("a", "3")
        async with client_of(cluster, issue(cluster, Grant("later", "writer"), "l", 5)) as later:
            await later.put("a", "4")
        await until_named(admin, ("client", "later"))
        assert ("client", grant.name) in await named(admin)

        issue(cluster, grant, "two", 365)  # both connections stay open
        await until_named(admin, ("client", grant.name), is_named=False)


async def test_a_reader_with_a_limit_sees_no_names(cluster):
    folder = issue(cluster, Grant("limited", "reader", read_prefixes=("a/",)), "limited", 5)
    async with client_of(cluster, folder) as limited:
        assert (await limited.driver.status(1)).ending_certificates is None


@pytest.mark.parametrize(
    ("kind", "request_"),
    [("http", ("GET", "/v1/config")), ("etcd", ("POST", "/v3/kv/range", b'{"key": "YQ=="}'))],
    ids=["http", "etcd"],
)
async def test_a_listener_its_port_and_a_caller_are_named(cluster, kind, request_):
    own = issue(cluster, Grant("follower", "listener"), "follower", 4)
    shown = issue(cluster, Grant("port", "listener"), "port", 3, for_etcd=True, hosts=["127.0.0.1"])
    caller = issue(cluster, Grant("ann lee", "reader"), "ann", 2)
    context = ssl.create_default_context(cafile=caller / "ca.pem")
    context.load_cert_chain(caller / "node.pem", caller / "node.key")
    with closing(PortBlock()) as block:
        port = block.ports[0]
        listener = cluster.start(
            "web",
            *("trex_paxos.listeners", "run", "--name", "web", "--dir", cluster.directory / "web"),
            *("--credentials", own, f"--{kind}", f"127.0.0.1:{port}"),
            *(f"--{kind}-certificate", shown),
        )
        async with client_of(cluster, cluster.credentials()) as admin:
            await until_named(admin, ("listener", "web"))
            await until_named(admin, ("port", "web"))
            with closing(HTTPSConnection("127.0.0.1", port, context=context, timeout=60)) as web:
                web.request(*request_)
                assert web.getresponse().status == 200
            await until_named(admin, ("caller", "ann lee"))
            # New certificates of a few days are not due.
            cluster.authority.issue(Grant("follower", "listener"), own, 6)
            cluster.authority.issue(Grant("port", "listener"), shown, 7)
            await until_named(admin, ("listener", "web"), is_named=False)
            await until_named(admin, ("port", "web"), is_named=False)
            assert ("caller", "ann lee") in await named(admin)
            listener.terminate()
            await until_named(admin, ("caller", "ann lee"), is_named=False)
