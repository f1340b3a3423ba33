"""Certificates of other authorities, good and bad, and the rules that admit them."""

from __future__ import annotations

import datetime as dt
import ssl
import time
from collections.abc import Sequence
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from trex_paxos.core.access.chains import Chain, ChainLink
from trex_paxos.core.access.outside import Rule
from trex_paxos.core.access.outside_certificates import OutsideCertificate, outside_certificate
from trex_paxos.core.credentials import AUTHORITY_FILE, NODE_FILES, OwnFiles

DAY_S = 86_400
CLIENTS = ExtendedKeyUsageOID.CLIENT_AUTH
SERVERS = ExtendedKeyUsageOID.SERVER_AUTH


def new_key(kind: str = "ecdsa"):
    if kind == "rsa":
        return rsa.generate_private_key(65537, 2048)
    if kind == "ed25519":
        return ed25519.Ed25519PrivateKey.generate()
    return ec.generate_private_key(ec.SECP256R1())


class Made:
    """A certificate with its key, valid from ``from_s`` until ``left_s`` seconds from now.
    Without an ``issuer``, the certificate is a root. A text as ``subject`` is the common name."""

    def __init__(
        self,
        subject: str | x509.Name,
        issuer: Made | None = None,
        *,
        dns: Sequence[str] = (),
        uris: Sequence[str] = (),
        is_authority: bool = False,
        key=None,
        left_s: int = DAY_S,
        from_s: int = -2 * DAY_S,
        path_length: int | None = None,
        critical: Sequence[x509.ExtensionType] = (),
        uses: Sequence[x509.ObjectIdentifier] = (),
        serial: int = 0,
        more: Sequence[x509.ExtensionType] = (),
    ) -> None:
        if isinstance(subject, str):
            subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, subject)])
        self.subject, self.issuer, self.key = subject, issuer, key or new_key()
        now_s = int(time.time())
        self.not_after_s = now_s + left_s
        signer = issuer or self
        builder = x509.CertificateBuilder(
            signer.subject,
            subject,
            self.key.public_key(),
            serial or x509.random_serial_number(),
            dt.datetime.fromtimestamp(now_s + from_s, dt.UTC),
            dt.datetime.fromtimestamp(self.not_after_s, dt.UTC),
        )
        extensions = [
            x509.BasicConstraints(ca=is_authority, path_length=path_length),
            x509.SubjectKeyIdentifier.from_public_key(self.key.public_key()),
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.key.public_key()),
            *more,
            *critical,
        ]
        extensions = list({each.oid: each for each in extensions}.values())  # the last counts
        if names := [*map(x509.DNSName, dns), *map(x509.UniformResourceIdentifier, uris)]:
            extensions.append(x509.SubjectAlternativeName(names))
        if uses:
            extensions.append(x509.ExtendedKeyUsage(uses))
        for extension in extensions:
            builder = builder.add_extension(extension, critical=extension in critical)
        digest = None if isinstance(signer.key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
        signed = builder.sign(signer.key, digest)
        self.der = signed.public_bytes(serialization.Encoding.DER)
        self.pem = signed.public_bytes(serialization.Encoding.PEM)

    def issue(self, *dns: str, common_name: str = "machine", **options) -> Made:
        """A certificate of this authority with the host names ``dns``."""
        return Made(common_name, self, dns=dns, **options)

    @property
    def chain(self) -> Chain:
        """The chain up to the root, as TLS would have verified it."""
        above = self.issuer.chain if self.issuer else ()
        return (ChainLink(self.der, self.not_after_s), *above)

    @property
    def read(self) -> OutsideCertificate:
        """The certificate as a port sees it."""
        return outside_certificate(self.der, self.chain)

    @property
    def with_intermediates(self) -> bytes:
        """What the holder shows, as PEM."""
        has_intermediate = self.issuer and self.issuer.issuer
        return self.pem + (self.issuer.with_intermediates if has_intermediate else b"")

    def write(self, folder: Path, cluster_ca: bytes, files: OwnFiles = NODE_FILES) -> Path:
        """Make ``folder`` the credentials of a machine with this certificate."""
        folder.mkdir(mode=0o700)
        form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
        (folder / AUTHORITY_FILE).write_bytes(cluster_ca)
        (folder / files.certificate).write_bytes(self.with_intermediates)
        (folder / files.key).touch(0o600)
        (folder / files.key).write_bytes(
            self.key.private_bytes(*form, serialization.NoEncryption())
        )
        return folder


def authority(subject: str | x509.Name, issuer: Made | None = None, **options) -> Made:
    """A root, or an intermediate of ``issuer``. It outlasts the certificates that it issues."""
    options.setdefault("left_s", 30 * DAY_S)
    return Made(subject, issuer, is_authority=True, **options)


def rule_for(cluster_id: bytes, match: str, *bundle: Made, role="writer", **rights) -> Rule:
    """A rule that trusts the authorities in ``bundle``."""
    ca = b"".join(each.pem for each in bundle).decode()
    return Rule(cluster_id.hex(), ca, match, role, **rights)


def mark_of(rule: Rule) -> Rule:
    """What 0.15.0 stored in place of ``rule`` when it was removed."""
    return Rule("removed", rule.ca, rule.match, "reader", read_prefixes=("trex/removed/",))


def trust_everywhere(monkeypatch, system: Made) -> None:
    """Let every TLS context trust ``system`` too, as ``truststore.inject_into_ssl()`` does with the
    authorities of the machine."""
    wrap_bio = ssl.SSLContext.wrap_bio

    def trusting(context, *arguments, **options):
        context.load_verify_locations(cadata=system.der)
        return wrap_bio(context, *arguments, **options)

    monkeypatch.setattr(ssl.SSLContext, "wrap_bio", trusting)
