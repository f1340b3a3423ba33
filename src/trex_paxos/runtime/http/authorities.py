"""The authorities of ``--client-ca``, and whether they still vouch for a connection.

TLS checks a client's certificates once, in a full handshake. A connection that stays open, or that
resumes a session, is checked here for each request.
"""

from __future__ import annotations

import base64
import hashlib
import logging
import math
import re
import ssl
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, NamedTuple, cast
from weakref import WeakKeyDictionary

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http.current import read_current, stamp_of
from trex_paxos.runtime.logs import log_event

CHAINS_KEPT: Final = 20_480
"""Number of clients whose chains are kept for resumed sessions. OpenSSL keeps as many sessions."""
LOG: Final = logging.getLogger("trex.http")
UNREADABLE: Final = (ValueError, x509.InvalidVersion, x509.DuplicateExtension)
"""What ``cryptography``, which is stricter than OpenSSL, raises for a certificate."""
_BLOCK: Final = re.compile(
    rb"^-----BEGIN (?:X509 )?CERTIFICATE-----([^-]*)-----END (?:X509 )?CERTIFICATE-----",
    re.MULTILINE,
)
_REMAINS: Final = re.compile(rb"(BEGIN|END) ([A-Z0-9]+ )?(CERTIFICATE|PKCS7)(?! REQ)|[\0-\x08]")
"""What is left of a certificate that is damaged or in another format."""


class ChainLink(NamedTuple):
    """One certificate of the chain from a client to an authority."""

    der: bytes
    not_after_s: float


class Authorities:
    """The authorities in ``file``, which is read again after each change. While the file cannot be
    used, there are no authorities. ``own`` is the certificate of the cluster's authority, as PEM.
    Raises :class:`ConfigError`."""

    def __init__(self, file: Path, own: bytes) -> None:
        self.own: Final = own
        self._file = file
        self._stamp = stamp_of(file)
        self._trusted = _read_bundle(file)
        self._trouble = ""
        self._by_connection: WeakKeyDictionary[ssl.SSLObject, tuple[ChainLink, ...]]
        self._by_connection = WeakKeyDictionary()
        self._by_client: dict[bytes, tuple[ChainLink, ...]] = {}

    def trusted(self) -> frozenset[bytes]:
        """The current certificates of the authorities, as DER. The file is read again after a
        change. The set is empty while the file is unusable."""
        stamp = stamp_of(self._file)
        if self._trouble or stamp != self._stamp:
            self._stamp = stamp
            self._read()
        return self._trusted

    def until_s(self, session: ssl.SSLObject) -> float:
        """Until when, in seconds since 1970, the authorities vouch for the client of ``session``; 0
        if none of them does."""
        return _vouched_until_s(self.chain_of(session), self.trusted())

    def chain_of(self, session: ssl.SSLObject) -> tuple[ChainLink, ...]:
        """The certificates that TLS has verified, the client's first. A resumed session has only
        the client's certificate, so call this method after every handshake, to remember the
        others."""
        chain = self._by_connection.get(session)
        if chain is None:
            client = hashlib.sha256(session.getpeercert(binary_form=True) or b"").digest()
            earlier = self._by_client.pop(client, ())
            chain = _verified_chain(session) or earlier
            self._by_connection[session] = self._by_client[client] = chain
            if len(self._by_client) > CHAINS_KEPT:
                del self._by_client[next(iter(self._by_client))]
        return chain

    def _read(self) -> None:
        try:
            self._trusted = _read_bundle(self._file)
        except ConfigError as error:
            if str(error) != self._trouble:
                log_event(LOG, logging.ERROR, "authorities.refused", {"why": str(error)})
            self._trusted, self._trouble = frozenset(), str(error)
            return
        self._trouble = ""
        log_event(LOG, logging.INFO, "authorities.read", {"authorities": len(self._trusted)})


def certificates_in(pem: bytes) -> list[bytes]:
    """The certificates in ``pem``, as DER. Raises ``ValueError`` for invalid Base64."""
    return [base64.b64decode(each) for each in _BLOCK.findall(_without_comments(pem))]


def _without_comments(pem: bytes) -> bytes:
    """``pem`` without comments, and without byte order marks, which joined files may have
    anywhere."""
    return re.sub(rb"(?m)^#.*|[\x80-\xff]", b"", pem)


def _read_bundle(file: Path) -> frozenset[bytes]:
    """The certificates in ``file``, as DER. Raises :class:`ConfigError` unless all can be read.
    OpenSSL would skip some silently."""
    try:
        pem, _ = read_current(file)
        found = certificates_in(pem)
        if _REMAINS.search(_BLOCK.sub(b"", _without_comments(pem))):
            why = "one of its certificates is damaged, indented or in another format"
            raise ValueError(why)
        if not found or not all(found):
            raise ValueError("a certificate is missing")
        trial = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        for each in found:
            trial.load_verify_locations(cadata=each)
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"--client-ca {file}: {getattr(error, 'strerror', None) or error}. It must hold the "
            "certificates of one or more authorities, as PEM"
        ) from error
    return frozenset(found)


def _verified_chain(session: ssl.SSLObject) -> tuple[ChainLink, ...]:
    """The chain that TLS has verified; empty for a resumed session. Python has a public method for
    this only from 3.13 on."""
    chain = cast("Any", session)._sslobj.get_verified_chain() or ()  # noqa: SLF001
    return tuple(
        ChainLink(
            ssl.PEM_cert_to_DER_cert(each.public_bytes()),
            ssl.cert_time_to_seconds(each.get_info()["notAfter"]),
        )
        for each in chain
    )


@lru_cache(4096)
def _vouched_until_s(chain: tuple[ChainLink, ...], trusted: frozenset[bytes]) -> float:
    """Until when, in seconds since 1970, the certificate ``chain`` leads to one of the ``trusted``
    authorities; 0 if it leads to none. If there are several ways, the one that expires last
    counts."""
    best_s, until_s = 0.0, math.inf
    for index, link in enumerate(chain):
        until_s = min(until_s, link.not_after_s)
        if link.der in trusted:
            return max(best_s, until_s)
        issuer = chain[min(index + 1, len(chain) - 1)]
        for authority in trusted:
            best_s = max(best_s, min(until_s, _stands_in_until_s(authority, issuer.der, link.der)))
    return best_s


def _stands_in_until_s(authority: bytes, issuer: bytes, issued: bytes) -> float:
    """When ``authority`` expires, if that certificate can take the place of ``issuer`` as the
    signer of ``issued``; else 0. All three are DER. So no connection ends because an authority was
    renewed with the same key."""
    with suppress(*UNREADABLE, TypeError, InvalidSignature, UnsupportedAlgorithm):
        new, old, below = map(x509.load_der_x509_certificate, (authority, issuer, issued))
        below.verify_directly_issued_by(new)
        limits = [each for each in new.extensions if isinstance(each.value, x509.NameConstraints)]
        if all(each in old.extensions for each in limits):  # TLS has checked only the old ones
            return new.not_valid_after_utc.timestamp()
    return 0
