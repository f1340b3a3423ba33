"""Decides whether a certificate chain leads to a particular trusted certificate authority (CA).

TLS verifies a chain only once, against all the CAs that the port knows at that moment. This module
works out which of those CAs the chain leads to, and whether that is still true after the set of CAs
has changed. The code says that such a CA *vouches* for the chain.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.x509.oid import ExtendedKeyUsageOID

UNREADABLE: Final = (
    ValueError,
    KeyError,  # an unknown type of text in a name
    TypeError,  # bits in place of a text in a name
    x509.DuplicateExtension,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
)
"""What ``cryptography``, which is stricter than OpenSSL, raises for a certificate."""
_NOT_SIGNED: Final = (*UNREADABLE, InvalidSignature, UnsupportedAlgorithm)


class ChainLink(NamedTuple):
    """One certificate of the chain from a holder to an authority."""

    der: bytes
    not_after_s: float


Chain: TypeAlias = tuple[ChainLink, ...]
"""The holder's certificate, and then the issuer of each."""


def is_signed_by(certificate: bytes, authorities: Iterable[bytes]) -> bool:
    """True if the key of one of ``authorities`` has signed ``certificate``. All are DER. The name
    of the issuer proves nothing: any authority can write any name."""
    for authority in authorities:
        with suppress(*_NOT_SIGNED):
            issued = x509.load_der_x509_certificate(certificate)
            issued.verify_directly_issued_by(x509.load_der_x509_certificate(authority))
            return True
    return False


@lru_cache(4096)
def signers_of(certificate: bytes, authorities: frozenset[bytes]) -> frozenset[bytes]:
    """Those of ``authorities`` that have signed ``certificate``. There are several if an authority
    was renewed with its key."""
    return frozenset(each for each in authorities if is_signed_by(certificate, [each]))


def vouched_until_s(
    chain: Chain, trusted: frozenset[bytes], known: frozenset[bytes] = frozenset()
) -> float:
    """Until when, in seconds since 1970, ``chain`` leads to one of the ``trusted`` authorities
    (DER); 0 if it leads to none. If there are several ways, the one that expires last counts.
    The ``known`` authorities vouch for nothing, but may link the chain's end to a trusted one."""
    if not chain:
        return 0
    holder = chain[0]
    if holder.der in trusted:
        return holder.not_after_s
    # A fleet shares its issuers, so the expensive part is computed once for all of its machines.
    issuers = chain[1:] or chain
    return min(holder.not_after_s, _issuers_until_s(issuers, len(chain) - 1, trusted, known))


@lru_cache(1024)
def _issuers_until_s(
    issuers: Chain, depth: int, trusted: frozenset[bytes], known: frozenset[bytes]
) -> float:
    best_s, until_s = 0.0, math.inf
    for link in issuers:
        # No connection ends because an authority was renewed with the same key.
        for authority in trusted:
            if authority == link.der:
                best_s = max(best_s, min(until_s, link.not_after_s))
            elif has_same_key(authority, link.der):
                best_s = max(best_s, min(until_s, _stands_in_until_s(authority, link.der)))
        until_s = min(until_s, link.not_after_s)
    # TLS stops at the first certificate that the port knows, so the issuer of that one is missing.
    last = issuers[-1].der
    return max(best_s, min(until_s, _linked_until_s(last, last, depth, trusted, known)))


def _linked_until_s(
    issued: bytes, checked: bytes, depth: int, trusted: frozenset[bytes], known: frozenset[bytes]
) -> float:
    """Until when signatures lead from ``issued`` to a ``trusted`` authority. TLS has stopped at
    ``checked``. The chain has ``depth`` authorities up to ``issued``."""
    best_s = 0.0
    signers = signers_of(issued, trusted) | signers_of(issued, known)
    for signer in signers:
        end_s = _stands_in_until_s(signer, checked)
        if end_s and not _has_limit(signer, depth):
            if signer not in trusted:
                above_s = _linked_until_s(signer, checked, depth + 1, trusted, known - signers)
                end_s = min(end_s, above_s)
            best_s = max(best_s, end_s)
    return best_s


def _has_limit(authority: bytes, depth: int) -> bool:
    """True if TLS, which has not seen ``authority``, might have refused it above ``depth`` other
    authorities."""
    for extension in x509.load_der_x509_certificate(authority).extensions:
        match extension.value:
            case x509.BasicConstraints(ca=False) | x509.KeyUsage(key_cert_sign=False):
                return True
            case x509.BasicConstraints(path_length=int(most)) if most < depth:
                return True
            case x509.ExtendedKeyUsage() as uses if ExtendedKeyUsageOID.CLIENT_AUTH not in uses:
                return True
            case x509.UnrecognizedExtension() if extension.critical:
                return True
    return False


def has_same_key(one: bytes, other: bytes) -> bool:
    """True if two certificates (DER) have the same subject and key, as after a renewal."""
    with suppress(*_NOT_SIGNED):
        first, second = map(x509.load_der_x509_certificate, (one, other))
        return first.subject == second.subject and first.public_key() == second.public_key()
    return False


def _stands_in_until_s(authority: bytes, checked: bytes) -> float:
    """When ``authority`` expires; 0 if the authority limits names otherwise than the certificate
    ``checked`` does. TLS has applied only the limits of that certificate."""
    with suppress(*UNREADABLE):
        new, old = map(x509.load_der_x509_certificate, (authority, checked))
        limits = [each for each in new.extensions if isinstance(each.value, x509.NameConstraints)]
        if all(each in old.extensions for each in limits):
            return new.not_valid_after_utc.timestamp()
    return 0
