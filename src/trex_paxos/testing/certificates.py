"""Creates test certificates that stay valid when a test fakes the clock.

A tool such as freezegun changes the date for Python but not for OpenSSL, which could then reject an
ordinary certificate as expired or not yet valid. These certificates are valid from 1970 to 9999.
"""

from __future__ import annotations

import datetime as dt
from contextlib import ExitStack
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from trex_paxos.admin.authority import (
    AUTHORITY_FOLDER,
    AUTHORITY_KEY_FILE,
    make_authority,
)
from trex_paxos.core.cluster import ClusterConfig


def make_timeless_authority(base: Path, cluster: ClusterConfig) -> None:
    """As ``make_authority``, with certificates that are valid from 1970 to 9999."""
    # cryptography caches the first date classes that it sees, so these must not be freezegun's.
    with ExitStack() as stack:
        for name in ("date", "datetime"):
            seen = getattr(dt, name)
            real = next(each for each in seen.__mro__ if each.__name__ == name)
            if seen is not real:
                stack.callback(setattr, dt, name, seen)
                setattr(dt, name, real)
        make_authority(base, cluster)
        _sign_again(base)


def _sign_again(base: Path) -> None:
    key = load_pem_private_key((base / AUTHORITY_FOLDER / AUTHORITY_KEY_FILE).read_bytes(), None)
    assert isinstance(key, Ed25519PrivateKey)
    begins, ends = dt.datetime(1970, 1, 1, tzinfo=dt.UTC), dt.datetime(9999, 1, 1, tzinfo=dt.UTC)
    for file in base.rglob("*.pem"):
        old = x509.load_pem_x509_certificate(file.read_bytes())
        new = x509.CertificateBuilder(
            old.issuer, old.subject, old.public_key(), old.serial_number, begins, ends,
            list(old.extensions),
        )  # fmt: skip
        file.write_bytes(new.sign(key, None).public_bytes(Encoding.PEM))
