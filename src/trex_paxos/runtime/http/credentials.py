"""Credentials of the HTTP service: a file of bearer tokens, and TLS."""

from __future__ import annotations

import hmac
import os
import ssl
from pathlib import Path
from typing import Final

from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import AUTHORITY_FILE, why_exposed
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.files import read_regular

TOKEN_CHARS_MIN: Final = 16


class Tokens:
    """The tokens in ``file``, one per line. It is read for each request, so edits apply at once."""

    def __init__(self, file: Path) -> None:
        """Raises :class:`ConfigError` if the file is not private or has no valid tokens."""
        self._file = file
        try:
            status = file.stat()
            tokens = self._read()
        except OSError as error:
            raise ConfigError(f"--http-token {file} cannot be read: {error.strerror}") from error
        if why := why_exposed(status.st_mode, status.st_uid, os.getuid()):
            raise ConfigError(f"--http-token {file} must be secret, but {why}")
        if not tokens or min(map(len, tokens)) < TOKEN_CHARS_MIN:
            raise ConfigError(
                f"--http-token {file}: write a token of {TOKEN_CHARS_MIN} characters or more on "
                "each line, such as `openssl rand -hex 32` makes"
            )

    def _read(self) -> list[bytes]:
        data, _ = read_regular(self._file)
        return [line.strip() for line in data.splitlines() if line.strip()]

    def have(self, authorization: str) -> bool:
        """Whether the ``authorization`` header has a valid token. Compares in constant time."""
        scheme, _, token = authorization.partition(" ")
        given = token.strip().encode("latin-1")  # the bytes that were sent
        try:
            known = [hmac.compare_digest(given, each) for each in self._read()]
        except OSError:
            return False
        return scheme.lower() == "bearer" and any(known)


class Tls:
    """The TLS settings of the service. It presents ``certificate``, a file that includes the key,
    or the node's certificate if that is None. Clients may present a cluster certificate. A client
    without one can still connect, so that it gets an HTTP error that explains what is missing."""

    def __init__(
        self, credentials: Credentials, certificate: Path | None, option: str = "--http-certificate"
    ) -> None:
        """Raises :class:`ConfigError`, which names the ``option`` that gave the certificate."""
        self._option = option
        self._credentials = credentials
        self._certificate = certificate
        self._stamp: tuple[int, ...] = ()
        credentials.server.verify_mode = ssl.CERT_OPTIONAL
        self.context = credentials.server if certificate is None else self._own(certificate)
        """The context for new connections. :meth:`refresh` may replace it."""

    def _own(self, certificate: Path) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_OPTIONAL
        self._stamp = _stamp_of(certificate)  # first, so that a fault is reported only once
        try:
            read_regular(certificate)  # OpenSSL would read a pipe or a device without end
            context.load_cert_chain(certificate, password="")  # never ask at the terminal
        except OSError as error:
            raise ConfigError(
                f"{self._option} {certificate}: {error.strerror or error}. It must hold a "
                "certificate, those that lead to its authority, and its private key without a "
                "password, as PEM"
            ) from error
        context.load_verify_locations(self._credentials.folder / AUTHORITY_FILE)
        return context

    def refresh(self) -> None:
        """Load renewed certificates. Raises :class:`ConfigError`, and then keeps the old ones."""
        renewed, file = self._credentials.refresh(), self._certificate
        if file is not None and (renewed or _stamp_of(file) != self._stamp):
            # A context keeps one certificate for each kind of key, so the old one cannot be reused.
            self.context = self._own(file)


def _stamp_of(file: Path) -> tuple[int, ...]:
    """Numbers that change when ``file`` is written or replaced, even if its date is preserved."""
    try:
        status = file.stat()
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
