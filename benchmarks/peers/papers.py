"""Certificates for the peers: an authority, and one key pair for all nodes on loopback."""

from __future__ import annotations

import ipaddress
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID


def make_papers(folder: Path) -> Path:
    """``ca.pem``, ``cert.pem``, ``key.pem``, and ``both.pem`` with key and certificate."""
    folder.mkdir()
    now = datetime.now(UTC)
    authority_key, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    authority = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "benchmark authority")])

    def certificate(name: x509.Name, of: ec.EllipticCurvePrivateKey, is_ca: bool) -> bytes:
        address = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
        made = (
            x509.CertificateBuilder()
            .subject_name(name)
            .issuer_name(authority)
            .public_key(of.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(hours=1))
            .not_valid_after(now + timedelta(days=1))
            .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
            .add_extension(x509.SubjectAlternativeName([address]), critical=False)
            .sign(authority_key, SHA256())
        )
        return made.public_bytes(Encoding.PEM)

    node = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "127.0.0.1")])
    own = certificate(node, key, is_ca=False)
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    for name, data in (
        ("ca.pem", certificate(authority, authority_key, is_ca=True)),
        ("cert.pem", own),
        ("key.pem", secret),
        ("both.pem", secret + own),
    ):
        (folder / name).write_bytes(data)
    return folder
