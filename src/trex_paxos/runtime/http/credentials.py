"""Credentials of the HTTP service: a file of bearer tokens, and TLS."""

from __future__ import annotations

import hmac
import os
import ssl
from pathlib import Path
from typing import Final

from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import AUTHORITY_FILE, CERTIFICATE_FILE, PRIVATE_FILE, why_exposed
from trex_paxos.runtime.credentials import Credentials
from trex_paxos.runtime.files import read_regular

TOKEN_CHARS_MIN: Final = 16
TLS12_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""Those with forward secrecy that HTTP/2 allows."""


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
    """The TLS settings of a port. It presents ``certificate``, a file that includes the key, or the
    certificate of ``credentials`` if that is None. Clients may present a certificate of the cluster
    or of an authority in the file ``client_ca``. A client without one can still connect, so that it
    gets an error that explains what is missing."""

    def __init__(
        self,
        credentials: Credentials,
        certificate: Path | None,
        option: str = "--http",
        client_ca: str = "",
        *,
        is_named: bool = False,
    ) -> None:
        """``option`` has opened the port. ``is_named``: the operator has named ``credentials`` as
        its certificate. Raises :class:`ConfigError`."""
        self.option: Final = option
        self.has_tls12: Final = is_named or certificate is not None
        self._credentials = credentials
        self._certificate = certificate
        self._client_ca = Path(client_ca) if client_ca else None
        self._stamps: tuple[tuple[int, ...], ...] = ()
        self.context = self._context()
        """The context for new connections. :meth:`refresh` may replace it."""

    def _context(self) -> ssl.SSLContext:
        """Never that of ``credentials``, so nothing here changes what nodes accept."""
        self._stamps = self._file_stamps()  # first, so that a fault is reported only once
        context, folder = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), self._credentials.folder
        versions = ssl.TLSVersion
        context.minimum_version = versions.TLSv1_2 if self.has_tls12 else versions.TLSv1_3
        context.set_ciphers(TLS12_CIPHERS)
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        context.num_tickets = 0
        context.verify_mode = ssl.CERT_OPTIONAL
        file = self._certificate or folder / CERTIFICATE_FILE
        try:
            read_regular(file)  # OpenSSL would read a pipe or a device without end
            key = None if self._certificate else folder / PRIVATE_FILE
            context.load_cert_chain(file, key, password="")  # never ask at the terminal
        except OSError as error:
            raise ConfigError(
                f"{self.option}-certificate {file}: {error.strerror or error}. It must hold a "
                "certificate, those that lead to its authority, and its private key without a "
                "password, as PEM"
            ) from error
        context.load_verify_locations(folder / AUTHORITY_FILE)
        if self._client_ca is not None:
            _trust(context, self._client_ca)
        return context

    def _file_stamps(self) -> tuple[tuple[int, ...], ...]:
        return tuple(_stamp_of(each) for each in (self._certificate, self._client_ca) if each)

    def refresh(self) -> None:
        """Load renewed certificates. Raises :class:`ConfigError`, and then keeps the old ones."""
        if self._credentials.refresh() or self._file_stamps() != self._stamps:
            # A context cannot forget an authority, or a certificate with another kind of key.
            self.context = self._context()


def _trust(context: ssl.SSLContext, file: Path) -> None:
    """Accept what the authorities in ``file`` have issued. Raises :class:`ConfigError`."""
    try:
        text = read_regular(file)[0].decode("ascii", "ignore")  # a bundle may have comments
        context.load_verify_locations(cadata=text)
    except (OSError, ValueError) as error:
        raise ConfigError(
            f"--client-ca {file}: {getattr(error, 'strerror', None) or error}. It must hold the "
            "certificates of one or more authorities, as PEM"
        ) from error
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in etcd, no root is needed


def _stamp_of(file: Path) -> tuple[int, ...]:
    """Numbers that change when ``file`` is written or replaced, even if its date is preserved."""
    try:
        status = file.stat()
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
