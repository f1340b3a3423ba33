"""Every kind of certificate against every door, and in place of every server that is trusted."""

from __future__ import annotations

import ssl
from collections import Counter
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import pytest
from cryptography import x509
from msgspec.structs import replace

from tests.doors.sites import HOST, PATIENT_S, Site, Visit, context_of, open_site
from tests.helpers.outside import CLIENTS, authority, mark_of, new_key, rule_for
from tests.helpers.stream_server import StreamServer
from tests.helpers.waiting import until_async
from trex_paxos import connect, open_listener
from trex_paxos.client.driver.connection import ask_voter
from trex_paxos.client.watch.addresses import PortAddress, PortDialer
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_text, uri_of
from trex_paxos.core.access.outside import SHUT_OUT_PREFIX
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import CERT_MANAGER_FILES
from trex_paxos.core.request_errors import Unauthorized, Unavailable
from trex_paxos.core.wire.messages import VOTER_ID_MAX, AcceptedRequest, StatusRequest
from trex_paxos.etcd.endpoint import EndpointOptions, open_endpoint
from trex_paxos.etcd.rpc import RpcError
from trex_paxos.listeners.listener import replica_of
from trex_paxos.listeners.source.catchup import CatchupConnection, CatchupError
from trex_paxos.listeners.source.key_fetcher import KeyFetcher
from trex_paxos.listeners.source.trust import Trust
from trex_paxos.listeners.source.upstream import Upstream
from trex_paxos.runtime.http.certificates import Ceiling
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.testing.cluster import open_cluster

WEB, WEB_1 = "*.web.example.com", "web-1.web.example.com"
SPIFFE_1 = "spiffe://example.com/web/web-1"
OF_VOTER = ("client", "key", "archive")
OF_LISTENER = ("relay", "http", "etcd")
WITH_OPTION = ("http+ca", "etcd+ca")
BY_RULE = (*OF_VOTER, *OF_LISTENER, *WITH_OPTION)
DOORS = ("peer", *BY_RULE)
AS_RELAY = ("followed", "asked-for-slots")
AS_VOTER = ("client", "barrier", "key-giver", "archive")
SERVERS = (*AS_RELAY, *AS_VOTER, "watched")
ONLY_LETTERS = "a * matches only letters, digits, - and _"


class Kind(NamedTuple):
    """The ``doors`` that let such a certificate in, the ``servers`` as which it is trusted, and
    words of its refusal. There are no words if TLS refuses the certificate."""

    doors: tuple[str, ...] = ()
    servers: tuple[str, ...] = ()
    words: str = ""


ORDINARY = Kind(BY_RULE, AS_RELAY)
KINDS = {
    "rsa": ORDINARY,
    "ecdsa": ORDINARY,
    "ed25519": ORDINARY,
    "intermediates": ORDINARY,
    "bundle-without-root": ORDINARY,
    "spiffe": ORDINARY,
    "common-name": ORDINARY,
    "cert-manager": ORDINARY,
    "revoked-serial": ORDINARY,
    "only-for-clients": Kind(BY_RULE),
    "of-client-ca": Kind(WITH_OPTION),
    "unknown-authority": Kind(),
    "of-a-mark": Kind(),
    "namesake-of-rule": Kind(),
    "namesake-of-cluster": Kind(),
    "sibling-of-bundle": Kind(),
    "expired": Kind(),
    "expired-intermediate": Kind(),
    "claims-voter": Kind(words="claims a role in a cluster, but was issued by another authority"),
    "claims-admin": Kind(words="claims a role in a cluster, but was issued by another authority"),
    "authority": Kind(words="is a CA certificate"),
    "wildcard": Kind(words=ONLY_LETTERS),
    "slash": Kind(words=ONLY_LETTERS),
    "line-break": Kind(words=ONLY_LETTERS),
    "nul": Kind(words=ONLY_LETTERS),
    "two-names": Kind(words="names must match the rule 'fleet'"),
    "name-of-another-rule": Kind(words="The rule 'db' needs the DNS name *.db.example.com"),
    "rule-is-off": Kind(
        words="the rule 'restored' has been disabled since the cluster was restored"
    ),
    "shut-out": Kind(words="an admin has shut out the name 'stolen.web.example.com'"),
}


async def trusted_folders(site: Site) -> dict[str, Path]:
    """Write the rules, and return credentials of each kind."""
    company, db, restored = authority("company"), authority("db"), authority("restored")
    unlisted_root = authority("unlisted root")
    listed, gone = authority("listed", unlisted_root), authority("gone")
    namesake = authority(x509.load_pem_x509_certificate(site.ca).subject)
    await site.admin.put(SHUT_OUT_PREFIX + "stolen.web.example.com", "")
    await site.admin.put(REVOKED_KEY, '["1f"]')
    await site.trust(
        fleet=site.rule(WEB, company, listed),
        mesh=site.rule("spiffe://example.com/web/*", company),
        puppet=site.rule("*.puppet.example.com", company, by_common_name=True),
        db=site.rule("*.db.example.com", db),
        restored=replace(site.rule(WEB, restored), cluster="00" * 16),
        namesake=site.rule(WEB, namesake),
        gone=mark_of(site.rule(WEB, gone)),
    )
    as_voter = [uri_of(Grant("voter-1", "voter"), site.id)]
    made = {
        **{kind: company.issue(WEB_1, key=new_key(kind)) for kind in ("rsa", "ecdsa", "ed25519")},
        "intermediates": authority("lower", authority("upper", company)).issue(WEB_1),
        "bundle-without-root": listed.issue(WEB_1),
        "spiffe": company.issue(uris=[SPIFFE_1]),
        "common-name": company.issue(common_name="web-1.puppet.example.com"),
        "revoked-serial": company.issue(WEB_1, serial=0x1F),
        "only-for-clients": company.issue(WEB_1, uses=[CLIENTS]),
        "of-client-ca": site.of_option.issue(WEB_1),
        "unknown-authority": authority("unknown").issue(WEB_1),
        "of-a-mark": gone.issue(WEB_1),
        "namesake-of-rule": authority("company").issue(WEB_1),
        "namesake-of-cluster": namesake.issue(WEB_1, uris=as_voter),
        "sibling-of-bundle": authority("sibling", unlisted_root).issue(WEB_1),
        "expired": company.issue(WEB_1, left_s=-60),
        "expired-intermediate": authority("old", company, left_s=-60).issue(WEB_1),
        "claims-voter": company.issue(WEB_1, uris=as_voter),
        "claims-admin": company.issue(WEB_1, uris=[uri_of(Grant("admin", "admin"), site.id)]),
        "authority": company.issue(WEB_1, is_authority=True),
        "wildcard": company.issue(WEB),
        "slash": company.issue("web-1/a.web.example.com"),
        "line-break": company.issue("web-1\n.web.example.com"),
        "nul": company.issue("web-1\0.web.example.com"),
        "two-names": company.issue(WEB_1, "web-2.web.example.com"),
        "name-of-another-rule": db.issue(WEB_1),
        "rule-is-off": restored.issue(WEB_1),
        "shut-out": company.issue("stolen.web.example.com"),
    }
    folders = {kind: site.folder(each) for kind, each in made.items()}
    return folders | {"cert-manager": site.folder(company.issue(WEB_1), CERT_MANAGER_FILES)}


@pytest.fixture(scope="module")
async def site():
    async with open_site() as opened:
        opened.folders = await trusted_folders(opened)
        assert opened.folders.keys() == KINDS.keys()
        yield opened


@pytest.mark.parametrize("kind", KINDS)
async def test_at_each_door(site, kind):
    doors, _, words = KINDS[kind]
    visits = {door: await site.visit(door, site.folders[kind]) for door in DOORS}
    assert tuple(door for door in DOORS if visits[door].is_in) == doors
    for door in (each for each in DOORS if each not in doors):
        if door == "peer" or not words:
            assert visits[door].why == "", door
        elif door.startswith("etcd"):  # etcd's clients know the error only by this text
            assert visits[door].why == "etcdserver: permission denied", door
        else:
            assert words in visits[door].why, door


async def test_the_clusters_own_certificates_get_in_as_without_rules(site):
    assert await site.visit("peer", site.cluster.credentials("voter-1")) == Visit(True)
    assert await site.visit("peer", site.cluster.credentials()) == Visit(False)
    for door in BY_RULE:
        assert await site.visit(door, site.cluster.credentials()) == Visit(True), door


@pytest.mark.parametrize("door", WITH_OPTION)
async def test_a_rule_never_gives_the_rights_of_client_ca(site, door):
    assert await site.put(door, site.folders["of-client-ca"], "elsewhere") == Visit(True)
    assert not (await site.put(door, site.folders["ecdsa"], "elsewhere")).is_in
    stolen = site.folder(site.of_option.issue("stolen.web.example.com"))
    assert not (await site.put(door, stolen, "elsewhere")).is_in


@pytest.mark.parametrize("kind", ["spiffe", "common-name", "cert-manager", "intermediates"])
async def test_a_machine_writes_only_its_own_keys(site, kind):
    async with connect(site.config, site.folders[kind], deadline_s=PATIENT_S) as client:
        await client.put("web/web-1/own", kind)
        for key in ("web/web-10/other", SHUT_OUT_PREFIX + "other"):
            with pytest.raises(Unauthorized):
                await client.put(key, kind)


async def test_a_machine_without_keys_follows_and_passes_a_barrier(site):
    await site.admin.put("color", "blue")
    listener = await site.cluster.listener(credentials=site.folders["cert-manager"])
    assert listener.state.config["color"].value == "blue"


def test_a_folder_that_trusts_the_companys_authority_is_refused(tmp_path):
    own, company = authority("trex test"), authority("company")
    folder = company.issue(WEB_1).write(tmp_path / "machine", own.pem + company.pem)
    with pytest.raises(ConfigError, match="must contain only the cluster's own CA"):
        Credentials(folder, bytes(16))


# --- restarted without voters ---------------------------------------------------------------

STALE = "/v1/config/color?read=stale"
DROPPED = 0


@pytest.fixture(scope="module")
async def restarted(tmp_path_factory):
    """One voter of three, and a listener with a store. Both have only what they had stored."""
    store = tmp_path_factory.mktemp("store")
    async with open_cluster(3) as cluster, AsyncExitStack() as stack:
        site = Site(cluster)
        async with AsyncExitStack() as before:
            await site.open(before)
            site.folders = await trusted_folders(site)
        site.folders["shut-out-of-client-ca"] = site.folder(
            site.of_option.issue("stolen.web.example.com")
        )
        site.folders["own"] = cluster.credentials()
        site.folders["revoked"] = site.issued(Grant("gone", "listener"))
        serial = Credentials(site.folders["revoked"], site.id).holder.serial
        await site.admin.put(REVOKED_KEY, revoked_text({serial}))
        for color in ("red", "green", "blue"):  # a later write stores that a slot is committed
            slot = (await site.admin.put("color", color)).slot
            await until_async(lambda slot=slot: site.voters[1].replica.applied >= slot)
        own = cluster.credentials("listener")
        async with open_listener(site.config, own, name="again", directory=store) as first:
            await until_async(lambda: first.stored >= slot)
        for voter in cluster.voter_ids:
            await cluster.stop(voter)
        await cluster.start(1)
        await site.reopen(stack, store)
        await until_async(replica_of(site.listener).access.has_rules.is_set)
        yield site
        await cluster.start()  # so that the clients can close their sessions


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr("trex_paxos.listeners.http.watch.READY_S", 0.01)


async def status_at(site: Site, door: str, folder: Path) -> int:
    """The status of a read that needs no voters."""
    request = (STALE,) if door.startswith("http") else ("/v3/auth/status", "POST", b"{}")
    with suppress(IndexError, ConnectionError, ssl.SSLError):
        return (await site.web(door, folder).ask(*request)).status
    return DROPPED


RESTARTED = {  # the doors that admit, and the statuses at http, etcd, http+ca and etcd+ca
    "own": (("client", "archive", "relay"), [503] * 4),
    "revoked": ((), [503] * 4),
    "shut-out": ((), [403] * 4),
    "of-client-ca": ((), [DROPPED, DROPPED, 200, 503]),
    "shut-out-of-client-ca": ((), [DROPPED, DROPPED, 403, 403]),
}


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("kind", KINDS | RESTARTED)
async def test_restarted_without_voters(restarted, kind):
    site, folder = restarted, restarted.folders[kind]
    if kind in RESTARTED:
        expected = RESTARTED[kind]
    elif KINDS[kind].doors:
        expected = ("client", "archive"), [503] * 4
    else:
        expected = (), [503 if KINDS[kind].words else DROPPED] * 4
    visits = {door: await site.visit(door, folder) for door in ("client", "archive", "relay")}
    # A relay that admits the visitor has no slots in its memory.
    doors = [door for door, each in visits.items() if each.is_in or "this listener" in each.why]
    statuses = [await status_at(site, door, folder) for door in ("http", "etcd", *WITH_OPTION)]
    assert (tuple(doors), statuses) == expected


@pytest.mark.usefixtures("impatient")
async def test_a_port_without_a_state_passes_on_no_sql():
    """The port's process would ask its listener's store, and know none of the shut-outs there."""
    async with open_cluster() as cluster, AsyncExitStack() as stack:
        site = Site(cluster)
        await cluster.stop(1)
        await site.reopen(stack, None)
        web = site.web("http+ca", site.folder(site.of_option.issue(WEB_1)))
        assert (await web.sql("SELECT 1", "?read=stale")).json["error"] == "not_ready"


async def test_a_rule_limits_reads_at_etcds_port_before_its_writer_has_connected():
    async with open_site() as site:
        company = authority("company")
        await site.trust(
            fleet=rule_for(site.id, WEB, company, role="reader", read_prefixes=("a/",))
        )
        folder = site.folder(company.issue(WEB_1))
        driver = await site.cluster.driver(credentials=folder)
        async with open_endpoint(site.listener, driver, EndpointOptions()) as endpoint:
            keyspace, access = endpoint.keyspace, replica_of(site.listener).access
            keyspace.ceiling = Ceiling(folder, site.id, access.outside_rules)
            assert keyspace.readable(None) == (b"a/",)
            keyspace.ceiling = Ceiling(folder, site.id, lambda: None)
            with pytest.raises(RpcError, match="has not caught up"):
                keyspace.readable(None)


async def test_a_port_knows_a_rule_as_soon_as_its_listener_does(monkeypatch):
    monkeypatch.setattr("trex_paxos.runtime.http.server.REFRESH_S", 3600)
    async with open_site() as site:
        company = authority("company")
        await site.trust(fleet=site.rule(WEB, company))
        for door in site.ports:
            assert await site.visit(door, site.folder(company.issue(WEB_1))) == Visit(True)


# --- in place of a server -------------------------------------------------------------------


async def call(site: Site, server: str, port: int) -> None:
    """Let the product call ``port`` in the belief that ``server`` is there. The caller is a machine
    of the fleet, or a listener that knows the rules."""
    which = "client_port" if server in ("client", "key-giver") else "archive_port"
    entry = replace(site.config.voter(1), **{which: port})
    moved, gate = replace(site.config, voters=(entry,)), site.source.trust.gate
    own, relay = Credentials(site.folders["ecdsa"], site.id), VOTER_ID_MAX + 1
    match server:
        case "followed" | "archive":
            place = Upstream(1 if server == "archive" else 0, HOST, port)
            await site.source._following._ask(place, frozenset)
        case "asked-for-slots" | "barrier":
            others = {relay: (HOST, port)}
            connection = CatchupConnection(moved, own, Counter(), others, frozenset, gate=gate)
            with suppress(CatchupError):
                await connection.ask(1 if server == "barrier" else relay, AcceptedRequest())
        case "client":
            with suppress(Unavailable):
                await ask_voter(moved, own, 1, StatusRequest(1), PATIENT_S)
        case "key-giver":
            trust = Trust(moved, own, Counter())
            trust.gate.use(gate.rules)
            await KeyFetcher(own, trust, lambda: None)._fetch(frozenset)
        case _:
            with suppress(ConfigError, OSError):
                address = PortAddress("", "", HOST, port, is_tls=True)
                reader, writer = await PortDialer(own.folder).connect(address)
                try:
                    writer.write(b"GET")
                    await reader.read()
                finally:
                    writer.transport.abort()


async def servers_trusted_with(site: Site, folder: Path) -> tuple[str, ...]:
    """The servers to whose stand-in with the certificate in ``folder`` a request is sent."""
    asked = []

    async def take_request(reader, _writer) -> None:
        if await reader.read(1):
            asked.append(server)

    context = context_of(folder, ssl.PROTOCOL_TLS_SERVER)
    async with StreamServer(take_request, ssl=context) as stand_in:
        for server in SERVERS:
            await call(site, server, stand_in.port)
    return tuple(asked)


@pytest.mark.parametrize("kind", KINDS)
async def test_in_place_of_each_server(site, kind):
    assert await servers_trusted_with(site, site.folders[kind]) == KINDS[kind].servers


async def test_a_voter_is_trusted_as_each_server(site):
    assert await servers_trusted_with(site, site.cluster.credentials("voter-1")) == SERVERS
