"""By what the HTTP service knows its clients, and they it: a file of tokens, and TLS."""

from __future__ import annotations

import hmac
import os
import ssl
from pathlib import Path
from typing import Final

from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import AUTHORITY_FILE, why_exposed
from trex_paxos.runtime.credentials import Credentials

TOKEN_CHARS_MIN: Final = 16


class Tokens:
    """The tokens in ``file``, one a line; it is read for each request, so they can be changed."""

    def __init__(self, file: Path) -> None:
        """Raises :class:`ConfigError` if it is not secret, or has no good token."""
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
        return [line.strip() for line in self._file.read_bytes().splitlines() if line.strip()]

    def have(self, authorization: str) -> bool:
        """Whether the header ``authorization`` has one of them. It takes as long if not."""
        scheme, _, token = authorization.partition(" ")
        given = token.strip().encode("latin-1")  # the bytes that were sent
        try:
            known = [hmac.compare_digest(given, each) for each in self._read()]
        except OSError:
            return False
        return scheme.lower() == "bearer" and any(known)


class Tls:
    """TLS of the service: with ``certificate``, a file with its key, or else (None) with that of
    the node. Clients may show a certificate of the cluster. Who shows none is let in, to be told
    what is missing."""

    def __init__(self, credentials: Credentials, certificate: Path | None) -> None:
        """Raises :class:`ConfigError`."""
        self._credentials = credentials
        self._certificate = certificate
        self._stamp = 0
        self.context = credentials.server
        if certificate is not None:
            self.context = self._own(certificate)
        self.context.verify_mode = ssl.CERT_OPTIONAL

    def _own(self, certificate: Path) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        try:
            self._stamp = certificate.stat().st_mtime_ns
            context.load_cert_chain(certificate)
        except OSError as error:
            raise ConfigError(
                f"--http-certificate {certificate}: {error.strerror or error}. It must hold a "
                "certificate, those that lead to its authority, and its private key, as PEM"
            ) from error
        context.load_verify_locations(self._credentials.folder / AUTHORITY_FILE)
        return context

    def refresh(self) -> None:
        """Take up what was renewed. Raises :class:`ConfigError`, and then all is as before."""
        self._credentials.refresh()
        file = self._certificate
        if file is not None and file.exists() and file.stat().st_mtime_ns != self._stamp:
            self._own(file)  # in one thrown away: a context in use drops its key for a bad one
            self.context.load_cert_chain(file)
