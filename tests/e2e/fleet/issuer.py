"""A company's issuer of short certificates, and the agent that renews them on a machine."""

from __future__ import annotations

import datetime as dt
import itertools
import shutil
import threading
import time
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from tests.helpers.company import Issued, replaced
from trex_paxos.core.access.outside import RULE_PREFIX, Rule, rule_text

DOMAIN = "web.example.com"
CLIENT, SERVER = ExtendedKeyUsageOID.CLIENT_AUTH, ExtendedKeyUsageOID.SERVER_AUTH
NEW_KEYS = (
    lambda: ec.generate_private_key(ec.SECP256R1()),
    ed25519.Ed25519PrivateKey.generate,
    lambda: rsa.generate_private_key(65537, 2048),
)
BETWEEN_FILES_S = 1.2
"""An agent's pause between its two files. A process looks each second, and so sees the misfit."""


class Issuer:
    """A root, and an intermediate that signs the certificates of machines."""

    def __init__(self, name: str = "company") -> None:
        root = Issued(f"{name} root")
        self.root_pem = root.pem
        self._signer = Issued(f"{name} machines", root)

    def rule(self, config) -> tuple[str, str]:
        """The key and the value of the rule ``fleet``, as an admin's command writes them."""
        rule = Rule(
            config.cluster_id_bytes.hex(),
            self.root_pem.decode(),
            f"*.{DOMAIN}",
            "writer",
            prefixes=("web/{name}/",),
            follows=True,
        )
        return f"{RULE_PREFIX}fleet", rule_text(rule)

    def files(self, name, key, from_s, until_s, uses) -> dict[str, bytes]:
        """The contents of a machine's two files, by their names."""
        made = x509.CertificateBuilder(
            self._signer.subject,
            x509.Name.from_rfc4514_string(f"CN={name}"),
            key.public_key(),
            x509.random_serial_number(),
            *(dt.datetime.fromtimestamp(each, dt.UTC) for each in (from_s, until_s)),
        )
        names = x509.SubjectAlternativeName([x509.DNSName(f"{name}.{DOMAIN}")])
        for extension in (names, x509.ExtendedKeyUsage(uses)):
            made = made.add_extension(extension, critical=False)
        pem = serialization.Encoding.PEM
        certificate = made.sign(self._signer.key, hashes.SHA256()).public_bytes(pem)
        plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        return {
            "node.pem": certificate + self._signer.pem,
            "node.key": key.private_bytes(pem, *plain),
        }


class Agent:
    """Keeps the credentials of the machine ``name``. Of the cluster they have only ``ca.pem``."""

    def __init__(self, cluster, issuer: Issuer, name: str, uses=(CLIENT, SERVER)) -> None:
        self.name, self.issuer, self._uses = name, issuer, uses
        self.folder: Path = cluster.directory / "machines" / name
        self.folder.mkdir(parents=True)
        shutil.copy(cluster.credentials() / "ca.pem", self.folder)
        self.issuers: list[Issuer] = []
        """The issuer of each certificate so far."""
        self.until_s = 0
        self._new_keys = itertools.cycle(NEW_KEYS)
        self._stopped = threading.Event()
        self._renewals: list[threading.Thread] = []

    def issue(self, left_s=3600, *, life_s=None, between_s=0.0) -> Path:
        """Write a certificate that expires in ``left_s`` seconds, with a key of the next kind. Each
        of the two files is the first in turn. Returns the folder."""
        key, issuer = next(self._new_keys)(), self.issuer
        until_s = int(time.time()) + left_s
        files = issuer.files(self.name, key, until_s - (life_s or left_s), until_s, self._uses)
        first, second = sorted(files, reverse=len(self.issuers) % 2 == 1)
        replaced(self.folder / first, files[first])
        time.sleep(between_s)
        replaced(self.folder / second, files[second])
        self.until_s = until_s
        self.issuers.append(issuer)
        return self.folder

    def keep_renewing(self, left_s: int, life_s: int) -> None:
        """Until :meth:`stop`, complete a renewal at nine tenths of each certificate's life. A new
        certificate has ``left_s`` seconds of its life left."""

        def renew() -> None:
            ahead_s = life_s / 10 + BETWEEN_FILES_S
            while not self._stopped.wait(self.until_s - ahead_s - time.time()):
                self.issue(left_s, life_s=life_s, between_s=BETWEEN_FILES_S)

        thread = threading.Thread(target=renew, daemon=True)
        thread.start()
        self._renewals.append(thread)

    def stop(self) -> None:
        """End the renewals. Wait for one that has begun, because its folder may be deleted next."""
        self._stopped.set()
        for thread in self._renewals:
            thread.join()
