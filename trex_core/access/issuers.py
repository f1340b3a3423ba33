"""Finds the certificate authorities that issued a certificate, directly or indirectly, and reads
their validity periods. All certificates here are DER-encoded."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from trex_paxos.core.access.chains import UNREADABLE, signers_of

ISSUERS_MAX: Final = 64
"""The most authorities in use that a voter reports."""


class Authority(NamedTuple):
    """One certificate of an authority. Times are seconds since 1970."""

    not_after_s: int
    not_before_s: int
    subject: str
    der: bytes


@lru_cache(4096)
def authority_of(der: bytes) -> Authority:
    """Read ``der``. Raises one of UNREADABLE."""
    read = x509.load_der_x509_certificate(der)
    return Authority(
        int(read.not_valid_after_utc.timestamp()),
        int(read.not_valid_before_utc.timestamp()),
        read.subject.rfc4514_string(),
        der,
    )


@lru_cache(4096)
def authority_id(der: bytes) -> str:
    """A short hash of the subject and key, which a renewal keeps. It must admit nobody."""
    hashed = der
    with suppress(*UNREADABLE, UnsupportedAlgorithm):
        read = x509.load_der_x509_certificate(der)
        key = read.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        hashed = read.subject.public_bytes() + key
    return hashlib.sha256(hashed).hexdigest()[:16]


def is_root(der: bytes) -> bool:
    """True if the authority names itself as its issuer."""
    with suppress(*UNREADABLE):
        read = x509.load_der_x509_certificate(der)
        return read.issuer == read.subject
    return False


def valid_at(authorities: Iterable[bytes], now_s: float) -> frozenset[bytes]:
    """Those of ``authorities`` that belong in a TLS store at ``now_s``. OpenSSL prefers an expired
    certificate in its store to the renewed one that a holder shows, and then refuses the holder."""
    return frozenset(each for each in authorities if _is_valid(each, now_s))


def _is_valid(der: bytes, now_s: float) -> bool:
    with suppress(*UNREADABLE):
        read = authority_of(der)
        return read.not_before_s <= now_s < read.not_after_s
    return True  # OpenSSL reads more, and checks the dates itself


def issuers_of(certificate: bytes, known: frozenset[bytes]) -> tuple[Authority, ...]:
    """The issuer of ``certificate``, then the issuer of that one, and so on, as far as they are
    ``known``. Of an authority with several certificates, the one that expires last counts. The
    result is for warnings, and must admit nobody."""
    found: list[Authority] = []
    with suppress(*UNREADABLE):
        while signers := signers_of(certificate, known):
            found.append(max(map(authority_of, signers)))
            certificate, known = found[-1].der, known - signers
    return tuple(found)
