"""Credentials of the HTTP service: a file of bearer tokens, and TLS."""

from __future__ import annotations

import hmac
import logging
import math
import os
import ssl
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from trex_paxos.core.access.issuers import valid_at
from trex_paxos.core.access.outside import OutsideRules
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import why_exposed
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.runtime.aio.disk_calls import DiskPoll, ask_disk
from trex_paxos.runtime.http.authorities import LOG, Authorities
from trex_paxos.runtime.http.current import read_current, stamp_of
from trex_paxos.runtime.http.ruled_callers import RuledCallers
from trex_paxos.runtime.http.validity import Validity
from trex_paxos.runtime.identity.credentials import Credentials, date, read_folder, trust_also
from trex_paxos.runtime.identity.tls_chains import KeptChains
from trex_paxos.runtime.identity.tls_context import new_context
from trex_paxos.runtime.output.logs import log_event
from trex_paxos.runtime.system.files import read_ahead, text_of

if TYPE_CHECKING:  # it loads Starlette, which an agent without a port does not need
    from trex_paxos.runtime.http.certificates import Ceiling

TOKEN_CHARS_MIN: Final = 16
TLS12_CIPHERS: Final = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""The ciphers with forward secrecy that HTTP/2 allows."""


class Tokens:
    """The bearer tokens in ``file``, one per line. The file is read for each request, so edits
    apply at once. While the file cannot be used, there are no tokens."""

    def __init__(self, file: Path) -> None:
        """Raises :class:`ConfigError` if the file is not private or has no valid tokens."""
        self._file = file
        self._trouble = ""
        self._read()

    def _read(self) -> list[bytes]:
        file = self._file
        try:
            data, status = read_current(file)
        except OSError as error:
            raise ConfigError(f"--http-token {file} cannot be read: {error.strerror}") from error
        if why := why_exposed(status.st_mode, status.st_uid, os.getuid()):
            raise ConfigError(f"--http-token {file} must be secret, but {why}")
        try:
            lines = text_of(data).encode().splitlines()
        except ValueError as error:
            raise ConfigError(f"--http-token {file}: {error}") from error
        tokens = [line.strip() for line in lines if line.strip()]
        if not tokens or min(map(len, tokens)) < TOKEN_CHARS_MIN:
            raise ConfigError(
                f"--http-token {file}: each line must hold a token of {TOKEN_CHARS_MIN} characters "
                "or more. You can generate one with `openssl rand -hex 32`"
            )
        return tokens

    def current(self) -> list[bytes]:
        """The bearer tokens that the file holds now. If the file is unusable, log that once and
        return no tokens."""
        try:
            tokens = ask_disk(self._file, self._read)
        except ConfigError as error:
            if str(error) != self._trouble:
                log_event(LOG, logging.ERROR, "tokens.refused", {"why": str(error)})
            self._trouble = str(error)
            return []
        self._trouble = ""
        return tokens

    def have(self, authorization: str) -> bool:
        """True if the ``authorization`` header has a valid token. Compares in constant time."""
        scheme, _, token = authorization.partition(" ")
        given = token.strip().encode("latin-1")  # the bytes that were sent
        known = [hmac.compare_digest(given, each) for each in self.current()]
        return scheme.lower() == "bearer" and any(known)


class Tls:
    """The TLS settings of a port. The port presents ``certificate``, a file that includes the key,
    or the certificate of ``credentials`` if ``certificate`` is None. Clients may present a
    certificate of the cluster or of an authority in the file ``client_ca``. A client without a
    certificate can still connect, and so gets an error that explains what is missing."""

    def __init__(
        self,
        credentials: Credentials,
        certificate: Path | None,
        option: str = "--http",
        client_ca: str = "",
        *,
        is_named: bool = False,
    ) -> None:
        """``certificate`` is a PEM file with the port's certificate and key; None: use those of
        ``credentials``. ``client_ca`` is a file of further authorities for clients, or "".
        ``option`` is the command-line option that opened the port. ``is_named`` is true if the
        operator has named ``credentials`` as the port's certificate. Raises :class:`ConfigError` if
        the certificate or the authorities are unusable."""
        self.option: Final = option
        self.has_tls12: Final = is_named or certificate is not None
        self._credentials = credentials
        self._certificate = certificate
        self.chains: Final = KeptChains()
        self._ruled: RuledCallers | None = None
        self.authorities: Authorities | None = None
        if client_ca:
            own = "".join(map(ssl.DER_cert_to_PEM_cert, credentials.authorities)).encode()
            self.authorities = Authorities(Path(client_ca), own, self.chains)
        self._again_s = math.inf
        """When to load a renewed certificate that was not valid yet."""
        self._poll: DiskPoll[bool] = DiskPoll(certificate or credentials.folder, is_patient=True)
        self._loaded = self._sources()
        self.context, self.validity = self._load()
        """The context for new connections, and the certificate's dates. :meth:`refresh` may replace
        them."""

    def admit_by(self, rules: Callable[[], OutsideRules | None]) -> RuledCallers:
        """Let the authorities of the cluster's ``rules`` pass TLS too. The port's guard must get
        the result, because their certificates can claim anything."""
        self._ruled = RuledCallers(self._credentials, self.chains, rules)
        return self._ruled

    def is_of_cluster(self, session: ssl.SSLObject) -> bool:
        """True if the caller's certificate is of the cluster's authority."""
        shown = session.getpeercert(binary_form=True) or b""
        return self._credentials.has_issued(shown, (link.der for link in self.chains.of(session)))

    @property
    def rules(self) -> OutsideRules | None:
        """The rules that :meth:`refresh` would use now, if the port admits by rules."""
        return self._ruled.rules() if self._ruled else None

    @property
    def knows_others(self) -> bool:
        """True if other authorities than the cluster's may pass TLS."""
        return any(self._loaded[1:])

    def _load(self) -> tuple[ssl.SSLContext, Validity]:
        """Build a new TLS context, and return it with the certificate's dates. Raises
        :class:`ConfigError` if the certificate or key is unusable. The context of ``credentials``
        is never used, so nothing here changes what nodes accept."""
        context, folder = new_context(ssl.PROTOCOL_TLS_SERVER), self._credentials.folder
        versions = ssl.TLSVersion
        context.minimum_version = versions.TLSv1_2 if self.has_tls12 else versions.TLSv1_3
        context.set_ciphers(TLS12_CIPHERS)
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        context.num_tickets = 0
        context.verify_mode = ssl.CERT_OPTIONAL
        own = self._credentials.files
        file = self._certificate or folder / own.certificate
        try:
            pem, _ = read_current(file)  # OpenSSL would read a pipe or a device without end
            key = None if self._certificate else folder / own.key
            context.load_cert_chain(file, key, password="")  # never ask at the terminal
            validity = Validity(pem, file, self.option)
        except (OSError, ValueError) as error:
            why = getattr(error, "strerror", None) or error
            raise ConfigError(
                f"{self.option}-certificate {file}: {why}. The file must contain a certificate, "
                "any intermediate certificates, and its private key without a password, in PEM "
                "format"
            ) from error
        self._trust(context)
        return context, validity

    def _trust(self, context: ssl.SSLContext) -> None:
        self._credentials.trust_cluster(context)
        _, trusted, of_rules = self._loaded
        if trusted:
            context.load_verify_locations(cadata=b"".join(trusted))
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # as in etcd, no root is needed
        if of_rules:
            trust_also(context, of_rules, self._credentials.authorities)

    def _sources(self) -> tuple[tuple[int, ...], frozenset[bytes], frozenset[bytes]]:
        """Values that change when the TLS context must be rebuilt: the file status of the port's
        certificate, and the certificates of the authorities of ``--client-ca`` and of the rules."""
        stamp = stamp_of(self._certificate) if self._certificate else ()
        of_option = self.authorities.trusted() if self.authorities else frozenset()
        of_rules = self._ruled.rules().authorities if self._ruled else frozenset()
        now_s = time.time()
        return stamp, valid_at(of_option, now_s), valid_at(of_rules, now_s)

    def _read_ahead(self) -> bool:
        own = [self._certificate] if self._certificate else []
        return read_ahead(*own) and read_folder(self._credentials.folder)

    def refresh(self) -> None:
        """Load renewed certificates. Raises :class:`ConfigError` if they are unusable, and then
        keeps the old ones."""
        sources = self._sources()
        if self._credentials.refresh() or sources != self._loaded or time.time() >= self._again_s:
            if not self._poll(self._read_ahead, False):
                self._again_s = 0.0
                return
            self._loaded = sources  # first, so that a fault is reported only once
            self._again_s = math.inf
            # A context cannot forget an authority, or a certificate with another kind of key.
            context, validity = self._load()
            if self.validity.is_valid() and time.time() < validity.from_s:
                self._again_s = min(validity.from_s, self.validity.until_s)
                self._trust(self.context)
                raise ConfigError(
                    f"the new certificate of {self.option} is not valid before "
                    f"{date(validity.from_s)}, so the old one stays in use until then. Check the "
                    "clocks of this machine and of the issuer"
                )
            self.context, self.validity = context, validity


def port_trouble(
    tls: Tls | None, tokens: Tokens | None = None, ceiling: Ceiling | None = None
) -> EtcdState | None:
    """Which file makes a port shut callers out: a certificate that is not valid now, an unusable
    file of authorities or of bearer tokens, or write credentials without rights. None if all are in
    order."""
    if tls and not tls.validity.is_valid():
        return EtcdState.BAD_CERTIFICATE
    if tls and tls.authorities and not tls.authorities.trusted():
        return EtcdState.BAD_AUTHORITIES
    if tokens and not tokens.current():
        return EtcdState.BAD_TOKENS
    if ceiling and ceiling.is_refused():
        return EtcdState.BAD_CREDENTIALS
    return None
