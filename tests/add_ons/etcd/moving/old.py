"""The etcd that is left: a real one with TLS, client certificates and users."""

from __future__ import annotations

import base64
import datetime as dt
import ipaddress
import socket
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import httpx
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from trex_paxos.admin.ports import PortBlock

SOON_S = 60.0
PASSWORD = "pass:word"
ALL = {"key": b"\0", "range_end": b"\0"}


def make_certificates(folder: Path) -> None:
    """NAME.pem and NAME.key of "ca", "server", "named", "client", which has no common name, and
    "only-server". "ca" is no root, as in many companies."""
    now, day = dt.datetime.now(dt.UTC), dt.timedelta(days=1)
    hosts = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    issuer = None
    for name in ("root", "ca", "server", "named", "client", "only-server"):
        key = ec.generate_private_key(ec.SECP256R1())
        field = NameOID.ORGANIZATION_NAME if name == "client" else NameOID.COMMON_NAME
        subject = x509.Name([x509.NameAttribute(field, name)])
        issuer = issuer or (subject, key)
        serial = x509.random_serial_number()
        is_authority = name in ("root", "ca")
        uses = [ExtendedKeyUsageOID.SERVER_AUTH]
        if name != "only-server":
            uses.append(ExtendedKeyUsageOID.CLIENT_AUTH)
        made = (
            x509.CertificateBuilder(issuer[0], subject, key.public_key(), serial)
            .not_valid_before(now - day)
            .not_valid_after(now + day)
            .add_extension(x509.BasicConstraints(is_authority, None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
            .add_extension(hosts, critical=False)
            .sign(issuer[1], hashes.SHA256())
        )
        if is_authority:
            issuer = subject, key
        pem, plain = serialization.Encoding.PEM, serialization.NoEncryption()
        private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain)
        (folder / f"{name}.pem").write_bytes(made.public_bytes(pem))
        (folder / f"{name}.key").write_bytes(private)


def as_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: as_json(each) for name, each in value.items()}
    if isinstance(value, list):
        return [as_json(each) for each in value]
    return base64.b64encode(value).decode() if isinstance(value, bytes) else value


class Gateway:
    """A client of the JSON gateway at ``url``, of etcd or of an endpoint."""

    def __init__(self, url: str, context: ssl.SSLContext | bool = True) -> None:
        self.url = url
        self.web = httpx.Client(verify=context, trust_env=False, timeout=SOON_S)

    def close(self) -> None:
        self.web.close()

    def call(self, path: str, /, **fields: Any) -> dict[str, Any]:
        answer = self.web.post(f"{self.url}/v3/{path}", json=as_json(fields))
        assert answer.is_success, answer.text
        return answer.json()

    def put(self, key: bytes, value: bytes = b"v", lease: int = 0) -> None:
        self.call("kv/put", key=key, value=value, lease=lease)

    def put_all(self, keys: list[bytes], value: bytes = b"v", lease: int = 0) -> None:
        """In revisions of 100 keys."""
        for at in range(0, len(keys), 100):
            puts = [{"key": key, "value": value, "lease": lease} for key in keys[at : at + 100]]
            self.call("kv/txn", success=[{"request_put": each} for each in puts])

    def delete(self, key: bytes) -> None:
        self.call("kv/deleterange", key=key)

    def grant(self, ttl_s: int = 600, lease: int = 0) -> int:
        return int(self.call("lease/grant", TTL=ttl_s, ID=lease)["ID"])

    def rows(self) -> dict[bytes, dict[str, Any]]:
        found = self.call("kv/range", **ALL).get("kvs", [])
        return {base64.b64decode(each["key"]): each for each in found}

    def revision(self) -> int:
        return int(self.call("kv/range", key=b"a")["header"]["revision"])

    def held(self) -> dict[bytes, tuple[bytes, int]]:
        """The value and the lease of each key."""
        return {
            key: (base64.b64decode(row.get("value", "")), int(row.get("lease", 0)))
            for key, row in self.rows().items()
        }

    def order(self, prefix: bytes = b"") -> list[set[bytes]]:
        """The keys that each revision has created, oldest first."""
        created: dict[int, set[bytes]] = {}
        for key, row in self.rows().items():
            if key.startswith(prefix):
                created.setdefault(int(row["create_revision"]), set()).add(key)
        return [created[revision] for revision in sorted(created)]

    def leases(self) -> dict[int, int]:
        """The time to live of each lease."""
        ids = [int(each["ID"]) for each in self.call("lease/leases").get("leases", [])]
        return {each: int(self.call("lease/timetolive", ID=each)["grantedTTL"]) for each in ids}

    def empty(self) -> None:
        self.call("kv/deleterange", **ALL)
        for each in self.call("lease/leases").get("leases", []):
            self.call("lease/revoke", ID=each["ID"])


@contextmanager
def old_etcd(folder: Path) -> Iterator[Gateway]:
    """Run it, with the certificates in ``folder``. "root" may do all, and "app" read ``app/``."""
    make_certificates(folder)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.load_verify_locations(folder / "ca.pem")
    context.load_cert_chain(folder / "client.pem", folder / "client.key")
    with closing(PortBlock()) as block, (folder / "etcd.log").open("wb") as log:
        url, peer = f"https://127.0.0.1:{block.ports[0]}", f"http://127.0.0.1:{block.ports[1]}"
        command = [
            "etcd",
            *(f"--{each}-client-urls={url}" for each in ("listen", "advertise")),
            *(f"--{each}-peer-urls={peer}" for each in ("listen", "initial-advertise")),
            f"--initial-cluster=default={peer}",
            *("--cert-file=server.pem", "--key-file=server.key", "--trusted-ca-file=ca.pem"),
            *("--client-cert-auth", "--bcrypt-cost=4", "--max-request-bytes=4000000"),
            *("--unsafe-no-fsync", "--heartbeat-interval=10", "--election-timeout=100"),
        ]
        with (
            subprocess.Popen(command, cwd=folder, stdout=log, stderr=log) as process,
            closing(Gateway(url, context)) as old,
        ):
            try:
                ends_s = time.monotonic() + SOON_S
                while not _answers(old):
                    assert process.poll() is None, (folder / "etcd.log").read_text()
                    assert time.monotonic() < ends_s, "etcd has not started"
                    time.sleep(0.02)
                _add_users(old)
                yield old
            finally:
                process.kill()


@contextmanager
def serving(folder: Path, url: str, *command: str) -> Iterator[None]:
    """Run ``etcd`` with these arguments, from when it accepts connections at ``url``."""
    address = "127.0.0.1", int(url.rpartition(":")[2])
    with (
        tempfile.TemporaryFile() as log,
        subprocess.Popen(["etcd", *command], cwd=folder, stdout=log, stderr=log) as process,
    ):
        try:
            ends_s = time.monotonic() + SOON_S
            while True:
                with suppress(ConnectionError), socket.create_connection(address):
                    break
                assert process.poll() is None and time.monotonic() < ends_s, "etcd has not started"
                time.sleep(0.02)
            yield
        finally:
            process.kill()


@contextmanager
def twin_etcd(folder: Path, block: PortBlock, number: int, *tls: str) -> Iterator[str]:
    """The address of an etcd without users. All of one ``block`` have the same cluster id."""
    url = f"{'https' if tls else 'http'}://127.0.0.1:{block.ports[number]}"
    peer = f"http://127.0.0.1:{block.ports[0]}"  # a single member never calls it
    with (
        closing(PortBlock()) as own,
        tempfile.TemporaryDirectory() as data,
        serving(
            folder,
            url,
            *(f"--{each}-client-urls={url}" for each in ("listen", "advertise")),
            f"--listen-peer-urls=http://127.0.0.1:{own.ports[0]}",
            *(f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}"),
            *("--unsafe-no-fsync", "--heartbeat-interval=10", "--election-timeout=100"),
            f"--data-dir={data}",
            *tls,
        ),
    ):
        yield url


def _answers(old: Gateway) -> bool:
    with suppress(httpx.TransportError, AssertionError):
        return bool(old.revision())
    return False


def _add_users(old: Gateway) -> None:
    for name in ("root", "app"):
        old.call("auth/user/add", name=name, password=PASSWORD)
        old.call("auth/role/add", name=name)
        old.call("auth/user/grant", user=name, role=name)
    old.call("auth/role/grant", name="app", perm={"key": b"app/", "range_end": b"app0"})
    old.call("auth/enable")
    token = old.call("auth/authenticate", name="root", password=PASSWORD)["token"]
    old.web.headers["authorization"] = token
