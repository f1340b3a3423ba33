"""Loads the certificate authorities (CAs) in ``--client-ca``, and checks that they still trust a
connection's client.

TLS checks a client's certificates only once, during a full handshake. This module checks again for
each request, which covers connections that stay open and sessions that are resumed.
"""

from __future__ import annotations

import base64
import logging
import re
import ssl
from functools import partial
from pathlib import Path
from typing import Final

from trex_paxos.core.access.chains import vouched_until_s
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.aio.disk_calls import ask_disk
from trex_paxos.runtime.http.current import read_current, stamp_of
from trex_paxos.runtime.identity.tls_chains import KeptChains
from trex_paxos.runtime.identity.tls_context import new_context
from trex_paxos.runtime.output.logs import log_event

LOG: Final = logging.getLogger("trex.http")
_BLOCK: Final = re.compile(
    rb"(?:^|(?<=-----))"  # `cat` joins two files in one line if the first lacks its last newline
    rb"-----BEGIN (?:X509 )?CERTIFICATE-----([^-]*)-----END (?:X509 )?CERTIFICATE-----",
    re.MULTILINE,
)
_REMAINS: Final = re.compile(rb"(BEGIN|END) ([A-Z0-9]+ )?(CERTIFICATE|PKCS7)(?! REQ)|[\0-\x08]")
"""What is left of a certificate that is damaged or in another format."""


class Authorities:
    """The authorities in ``file``, which is read again after each change. While the file cannot be
    used, there are no authorities. ``own`` is the certificate of the cluster's authority, as PEM.
    Raises :class:`ConfigError`."""

    def __init__(self, file: Path, own: bytes, chains: KeptChains) -> None:
        self.own: Final = own
        self._file = file
        self._stamp = stamp_of(file)
        self._trusted = read_bundle(file)
        self._trouble = ""
        self._chains = chains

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
        return vouched_until_s(self._chains.of(session), self.trusted())

    def _read(self) -> None:
        try:
            self._trusted = ask_disk(self._file, partial(read_bundle, self._file))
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


def read_bundle(file: Path, option: str = "--client-ca") -> frozenset[bytes]:
    """The certificates in ``file``, the value of ``option``, as DER. Raises :class:`ConfigError`
    unless all can be read. OpenSSL would skip some silently."""
    try:
        pem, _ = read_current(file)
        found = certificates_in(pem)
        if _REMAINS.search(_BLOCK.sub(b"", _without_comments(pem))):
            why = "one of its certificates is damaged, indented or in another format"
            raise ValueError(why)
        if not found or not all(found):
            raise ValueError("a certificate is missing")
        trial = new_context(ssl.PROTOCOL_TLS_SERVER)
        for each in found:
            trial.load_verify_locations(cadata=each)
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"{option} {file}: {getattr(error, 'strerror', None) or error}. The file must contain "
            "one or more CA certificates in PEM format"
        ) from error
    return frozenset(found)
