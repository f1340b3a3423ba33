"""Sets up TLS 1.3 between voters that have only a shared secret key.

Every voter derives the same self-signed certificate from the key, and both ends of a connection
must prove that they have that certificate's private key.
"""

from __future__ import annotations

import hashlib
import os
import secrets
import ssl
import tempfile
from codecs import BOM_UTF8
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.x509.oid import NameOID

from trex_paxos.runtime.identity.tls_context import new_context

KEY_BYTES_MIN: Final = 32
"""Anyone who connects sees the public key, and could guess a short key offline."""
_DESCRIPTORS: Final = "/proc/self/fd"


def contexts(keys: Sequence[str | bytes]) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """The contexts for dialling and for accepting. They use the first key, and trust all."""
    if not keys:
        raise ValueError("At least one key is required")
    derived = [_derived(form) for key in keys for form in _forms(key)]
    private, certificate = derived[0]
    password = secrets.token_hex().encode()  # ssl reads only files, so the file is encrypted
    pem = private.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(password),
    )
    client, server = map(new_context, (ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS_SERVER))
    for context in (client, server):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        with _file_with(certificate.encode()) as certificate_path, _file_with(pem) as key_path:
            context.load_cert_chain(certificate_path, key_path, password)
        context.load_verify_locations(cadata="".join(each for _, each in derived))
    server.num_tickets = 0
    return client, server


def certificates(keys: Sequence[str | bytes]) -> frozenset[bytes]:
    """The certificates of ``keys``, as DER. A peer must show one of them. A handshake alone does
    not prove that: a library may have patched ``ssl``, so that every context of the process also
    trusts the system's authorities."""
    forms = [form for key in keys for form in _forms(key)]
    return frozenset(ssl.PEM_cert_to_DER_cert(_derived(form)[1]) for form in forms)


@contextmanager
def _file_with(data: bytes) -> Iterator[str]:
    """A path from which ``data`` can be read once. It names a pipe if possible, because there may
    be no writable directory. ``data`` must fit into a pipe's buffer, which has at least 4 KiB."""
    reading, writing = os.pipe()
    with ExitStack() as stack:
        stack.callback(os.close, reading)
        with os.fdopen(writing, "wb") as pipe:
            pipe.write(data)
        path = f"{_DESCRIPTORS}/{reading}"
        if not os.access(path, os.R_OK):  # not Linux, or /proc is not mounted
            path = stack.enter_context(tempfile.NamedTemporaryFile()).name
            Path(path).write_bytes(data)
        yield path


def _forms(key: object) -> list[bytes]:
    """``key`` as given, and then with or without a byte order mark. A voter shows the certificate
    of the first."""
    data = key.strip().encode() if isinstance(key, str) else key
    if not isinstance(data, bytes):
        raise TypeError(f"A key must be str or bytes, not {type(key).__name__}")
    if len(data) < KEY_BYTES_MIN:
        raise ValueError(
            f"A key needs at least {KEY_BYTES_MIN} random characters, and this one has "
            f"{len(data)}. Make one with secrets.token_hex()"
        )
    # A key that is read from a file is the same as text and as bytes, with or without its newline.
    plain = data.strip().removeprefix(BOM_UTF8).strip()
    return list(dict.fromkeys([data.strip(), plain, BOM_UTF8 + plain]))


def _derived(data: bytes) -> tuple[Ed25519PrivateKey, str]:
    """The private key and the certificate of a key."""
    seed = hashlib.blake2b(data, digest_size=32, person=b"trex engine tls").digest()
    private = Ed25519PrivateKey.from_private_bytes(seed)
    public = private.public_key()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, public.public_bytes_raw().hex())])
    certificate = (
        x509.CertificateBuilder(name, name, public, serial_number=1)
        .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))  # no clock can lock a voter out
        .not_valid_after(datetime(9999, 12, 31, tzinfo=UTC))
        .sign(private, None)
    )
    return private, certificate.public_bytes(serialization.Encoding.PEM).decode()
