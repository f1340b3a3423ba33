"""Which servers a watch believes, and how it ends when its own certificate is refused."""

from __future__ import annotations

import datetime as dt

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.add_ons.etcd.here import PATIENT_S
from tests.client.watch.ports import KINDS, Ports, following
from trex_paxos.core.access import REVOKED_KEY, holder_of, revoked_text
from trex_paxos.testing import open_cluster
from trex_paxos.voters import ConfigError, Reset, Unauthorized

HERE = ("127.0.0.1",)


async def whole(ports, via):
    return await following((await ports.client()).watch(ports.prefix, via=via, since=0))


@pytest.mark.parametrize(
    ("role", "rights", "refusal"),
    [
        ("admin", {}, ""),
        ("writer", {"follows": True}, ""),
        ("writer", {"hosts": HERE}, ""),
        ("writer", {}, "does not name the host"),
        ("writer", {"name": "localhost"}, "does not name the host"),
        ("writer", {"hosts": ("elsewhere",)}, "does not name the host"),
        ("reader", {}, "is not a listener"),
        ("reader", {"hosts": HERE}, "is not a listener"),
    ],
)
async def test_certificates_of_the_cluster(ports, role, rights, refusal):
    via = await ports.serve("etcd", ports.issue(role, **rights))
    via = via.replace("127.0.0.1", rights.get("name", "127.0.0.1"))
    if refusal:
        with pytest.raises(ConfigError, match=refusal):
            await whole(ports, via)
    else:
        assert isinstance(await whole(ports, via), Reset)


async def test_an_operators_certificate_is_good_for_its_host(ports, tmp_path, monkeypatch):
    key, now = ec.generate_private_key(ec.SECP256R1()), dt.datetime.now(dt.UTC)
    name, day = x509.Name.from_rfc4514_string("CN=own"), dt.timedelta(days=1)
    made = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day)
    made = made.add_extension(x509.SubjectAlternativeName([x509.DNSName("localhost")]), False)
    file = tmp_path / "own.pem"
    private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    file.write_bytes(made.sign(key, SHA256()).public_bytes(Encoding.PEM) + private)
    by_address = await ports.serve("http", file=file)
    by_name = by_address.replace("127.0.0.1", "localhost")
    with pytest.raises(ConfigError, match="SSL_CERT_FILE"):
        await whole(ports, by_name)
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    assert isinstance(await whole(ports, by_name), Reset)
    with pytest.raises(ConfigError, match=r"not trusted for 127\.0\.0\.1"):
        await whole(ports, by_address)


async def test_a_listener_of_another_cluster_is_refused(ports):
    client = await ports.client()
    for _ in range(10):
        await ports.admin.put("other", "")
    async with open_cluster(1) as cluster, type(ports.stack)() as stack:
        other = Ports(cluster, None, stack)
        with pytest.raises(ConfigError, match="not of this cluster"):
            await whole(ports, await other.serve("http"))
        for kind in KINDS:  # without TLS, as after a new start of `trex dev`
            relay = await ports.relay(await ports.serve(kind, None))
            async with client.watch(ports.prefix, via=relay.address) as watch:
                relay.cut(await other.serve(kind, None))
                with pytest.raises(ConfigError, match="a different cluster"):
                    await following(watch)


async def test_a_port_without_tls_says_so(ports):
    via = await ports.serve("http", None)
    with pytest.raises(ConfigError, match="write http://"):
        await whole(ports, via.replace("http", "https"))


@pytest.mark.parametrize("kind", KINDS)
async def test_a_revoked_certificate_ends_the_watch(ports, kind):
    folder, relay = ports.issue(), await ports.relay(await ports.serve(kind))
    holder = holder_of((folder / "node.pem").read_bytes(), ports.config.cluster_id_bytes)
    async with (await ports.client(folder)).watch(ports.prefix, via=relay.address) as watch:
        await ports.admin.put(REVOKED_KEY, revoked_text(frozenset([holder.serial])))
        await ports.here.listener.barrier(PATIENT_S)
        if kind == "http":  # it would look again only after some seconds
            relay.cut(relay.target)
        with pytest.raises(Unauthorized, match=r"refuses your certificate.*revoked"):
            await following(watch)


async def test_a_prefix_outside_the_limit_is_refused_instead_of_staying_silent(ports):
    client = await ports.client(ports.issue(read_prefixes=("billing/",)))
    with pytest.raises(Unauthorized, match=r"may only read .*'billing/'.*--read-prefix"):
        await following(client.watch("secrets/", via=await ports.serve("etcd"), since=0))


@pytest.mark.parametrize("kind", KINDS)
async def test_a_prefix_that_is_wider_than_the_limit_shows_the_readable_part(ports, kind):
    client = await ports.client(ports.issue(read_prefixes=(ports.prefix + "seen/",)))
    async with client.watch(ports.prefix, via=await ports.serve(kind)) as watch:
        await ports.admin.put(ports.prefix + "hidden", "1")
        slot = (await ports.admin.put(ports.prefix + "seen/a", "1")).slot
        assert (await following(watch)).slot == slot
