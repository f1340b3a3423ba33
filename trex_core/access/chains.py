"""Chains of certificates that TLS has verified, and which authorities vouch for them.

TLS checks a chain once, against all authorities that a port knows at that moment. This module says
which of them the chain leads to, and whether that still holds after the authorities have changed.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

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


def vouched_until_s(chain: Chain, trusted: frozenset[bytes]) -> float:
    """Until when, in seconds since 1970, ``chain`` leads to one of the ``trusted`` authorities
    (DER); 0 if it leads to none. If there are several ways, the one that expires last counts."""
    if not chain:
        return 0
    holder = chain[0]
    if holder.der in trusted:
        return holder.not_after_s
    # A fleet shares its issuers, so the expensive part is computed once for all of its machines.
    return min(holder.not_after_s, _issuers_until_s(chain[1:] or chain, trusted))


@lru_cache(1024)
def _issuers_until_s(issuers: Chain, trusted: frozenset[bytes]) -> float:
    best_s, until_s = 0.0, math.inf
    for link in issuers:
        # No connection ends because an authority was renewed with the same key.
        for authority in trusted:
            if authority == link.der:
                best_s = max(best_s, min(until_s, link.not_after_s))
            elif _has_same_key(authority, link.der):
                best_s = max(best_s, min(until_s, _stands_in_until_s(authority, link.der)))
        until_s = min(until_s, link.not_after_s)
    # TLS stops at the first certificate that the port knows, so the issuer of that one is missing.
    last = issuers[-1].der
    for authority in trusted:
        if is_signed_by(last, [authority]):
            best_s = max(best_s, min(until_s, _stands_in_until_s(authority, last)))
    return best_s


def _has_same_key(one: bytes, other: bytes) -> bool:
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
