"""A process whose TLS contexts all trust the system's authorities, as with ``truststore``."""

import ssl
from contextlib import suppress

import anyio
import pytest
from cryptography import x509
from msgspec.structs import replace

from tests.doors.sites import HOST, PATIENT_S, context_of, open_site
from tests.helpers.outside import authority, trust_everywhere
from tests.helpers.stream_server import StreamServer
from tests.listeners.web import Web, listening
from trex_paxos.client.driver.connection import _link_at, _LinkLost
from trex_paxos.client.watch.addresses import PortDialer, addresses_of
from trex_paxos.core.access import Grant, uri_of
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http.binding import Site
from trex_paxos.runtime.http.monitor import STATUS
from trex_paxos.runtime.identity.credentials import Credentials, other_end
from trex_paxos.runtime.net.catchup_client import connect_checked
from trex_paxos.voters.archive.monitoring import Monitoring
from trex_paxos.voters.config import VoterPaths

SYSTEM = authority("system")
ID = bytes(16)
VOTER = Grant("voter-1", "voter")
ADMIN = Grant("admin", "admin")


@pytest.fixture(scope="module")
async def site():
    async with open_site() as opened:
        yield opened


@pytest.fixture(autouse=True)
def _trusting(monkeypatch):
    trust_everywhere(monkeypatch, SYSTEM)


def claiming(site, grant):
    """Credentials of the system's authority that name a role of the cluster."""
    return site.folder(SYSTEM.issue(uris=[uri_of(grant, site.id)]))


@pytest.mark.parametrize(
    "door", ["peer", "client", "key", "archive", "relay", "http", "etcd", "http+ca", "etcd+ca"]
)
async def test_it_names_no_role_at_a_door(site, door):
    grant = VOTER if door == "peer" else ADMIN
    assert not (await site.visit(door, claiming(site, grant))).is_in
    assert (await site.visit(door, site.cluster.credentials(grant.name))).is_in


async def test_it_names_no_role_at_a_voters_http_port(site, tmp_path):
    own = site.cluster.credentials("voter-1")
    with listening() as sock:
        where = Site(sock.fileno(), HOST, certificate=str(own))
        paths = VoterPaths(tmp_path, tmp_path, tmp_path)
        async with anyio.create_task_group() as group:
            group.start_soon(Monitoring(site.config, own, where, frozenset, paths).serve_http)
            answers = [
                await Web(sock.getsockname()[1], context_of(folder)).ask(STATUS)
                for folder in (claiming(site, ADMIN), site.cluster.credentials())
            ]
            group.cancel_scope.cancel()
    assert [answer.status == 403 for answer in answers] == [True, False]


@pytest.fixture
async def impostor(site):
    """The port of a server that claims to be voter 1."""

    async def listen(reader, _writer):
        await reader.read()

    context = context_of(claiming(site, VOTER), ssl.PROTOCOL_TLS_SERVER)
    async with StreamServer(listen, ssl=context) as server:
        yield server.port


async def test_a_client_takes_it_for_no_voter(site, impostor):
    own = Credentials(site.cluster.credentials(), site.id)
    with pytest.raises(_LinkLost, match="different clusters"):
        await _link_at(HOST, replace(site.config.voter(1), client_port=impostor), site.id, own)


async def test_a_follower_takes_it_for_no_archive(site, impostor):
    own = Credentials(site.cluster.credentials("listener"), site.id)
    with pytest.raises(ConfigError, match="different clusters"):
        await connect_checked(HOST, impostor, own, lambda _: "", PATIENT_S)


async def test_a_watch_takes_it_for_no_listener(site, impostor):
    (address,) = addresses_of(f"https://{HOST}:{impostor}")
    with pytest.raises(ConfigError, match=HOST):
        await PortDialer(site.cluster.credentials()).connect(address)


def names_seen(one, other):
    """Whom each end sees after a handshake."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = one.server.wrap_bio(there, back, server_side=True)
    client = other.client.wrap_bio(back, there)
    for end in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return other_end(client, other).grant.name, other_end(server, one).grant.name


ROOT = authority("root")
UPPER = authority("upper", ROOT)
LOWER = authority("lower", UPPER)
_FOR_TLS = bytes.fromhex("3016301406082b0601050507030106082b06010505070302")
"""What ``openssl x509 -addtrust serverAuth -addtrust clientAuth`` appends to a certificate."""
_TRUSTED = ssl.DER_cert_to_PEM_cert(ROOT.der + _FOR_TLS).replace("CERT", "TRUSTED CERT").encode()
CA_FILES = {
    "root": ROOT.pem,
    "several": authority("another").pem + ROOT.pem,
    "chain": LOWER.pem + UPPER.pem + ROOT.pem,
    "renewed": ROOT.pem + authority("root", key=ROOT.key, left_s=10**7).pem,
    "comments": b"# the root\r\n" + ROOT.pem.replace(b"\n", b"\r\n"),
    "only-for-openssl": _TRUSTED,
}


def holder(folder, issuer, ca):
    made = issuer.issue(uris=[uri_of(Grant(folder.name, "reader"), ID)])
    return Credentials(made.write(folder, ca), ID)


@pytest.mark.parametrize("ca", CA_FILES)
def test_each_kind_of_ca_file_admits_its_own_and_no_other(tmp_path, ca):
    issuers = {"direct": ROOT, "deep": LOWER, "sibling": authority("sibling", ROOT)}
    held = {name: holder(tmp_path / name, each, CA_FILES[ca]) for name, each in issuers.items()}
    namesake = authority(x509.load_der_x509_certificate(ROOT.der).subject, SYSTEM)
    stranger = holder(tmp_path / "stranger", namesake, ROOT.pem)
    for name, one in held.items():
        for other_name, other in held.items():
            assert names_seen(one, other) == (name, other_name)
        with pytest.raises(ConfigError, match="different clusters"):
            names_seen(one, stranger)


def test_without_a_chain_the_signature_decides(tmp_path):
    own = holder(tmp_path / "own", ROOT, ROOT.pem)
    assert own.has_issued(ROOT.issue().der, ())
    assert not own.has_issued(authority("root").issue().der, ())
