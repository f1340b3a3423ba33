"""Credentials of a process: loading the folder, and building the TLS contexts.

``trex init`` or ``trex cert issue`` writes the folder; ``trex_core.credentials`` describes the
files. A running process notices when the files change, and uses the renewed certificate and rotated
keys.
"""

from __future__ import annotations

import logging
import os
import ssl
import time
from enum import Enum
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey

from trex_paxos.core.access import Grant, Holder, holder_of
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    KEYS_FILE,
    PRIVATE_FILE,
    ExpiredError,
    ExposedError,
    Keys,
    NotYetValidError,
    assembled,
    why_another,
    why_not_good,
)
from trex_paxos.core.errors import quoted
from trex_paxos.runtime.files import how_to_own, read_regular
from trex_paxos.runtime.logs import log_event

_FILES: Final = (AUTHORITY_FILE, CERTIFICATE_FILE, PRIVATE_FILE, KEYS_FILE)


def date(seconds: int) -> str:
    """Format seconds since 1970 as a UTC date and time, to the minute."""
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(seconds))


class Credentials:
    """The credentials in ``folder``, for a node of the cluster ``cluster_id``.

    Raises :class:`ConfigError` if they are missing, exposed to other users, damaged or from another
    cluster; :class:`NotYetValidError` if the certificate is not valid yet; and
    :class:`ExpiredError` if the certificate has expired.
    """

    def __init__(self, folder: Path, cluster_id: bytes) -> None:
        self.folder: Final = folder.absolute()
        self._cluster_id = cluster_id
        self._stamp = self._file_stamps()
        self.holder, self.keys = self._read()
        now_s = time.time()
        if why := why_not_good(self.holder, now_s, date):
            early = now_s < self.holder.not_before_s
            raise (NotYetValidError if early else ExpiredError)(f"{folder}: {why}")
        self.server: Final = self._context(ssl.PROTOCOL_TLS_SERVER)
        self.client: Final = self._context(ssl.PROTOCOL_TLS_CLIENT)
        self._authority_until_s = self._read_authority_end()
        self.are_files_refused = False
        """True if the folder has changed into something unusable, so older files are in use."""

    @property
    def grant(self) -> Grant:
        """The holder's name, role and prefixes."""
        return self.holder.grant

    @property
    def until_s(self) -> int:
        """When the holder's certificate expires, in seconds since 1970, or the authority's
        certificate in the folder if that is earlier. The latter happens if a renewal was copied
        without ``ca.pem``."""
        return min(self.holder.not_after_s, self._authority_until_s or self.holder.not_after_s)

    @property
    def authority_until_s(self) -> int:
        """When the cluster's ``ca.pem`` in the folder expires; 0 if unknown."""
        return self._authority_until_s

    @property
    def first_to_end(self) -> str:
        """The certificate that ends at :attr:`until_s`, in words."""
        if self.until_s < self.holder.not_after_s:
            return f"the authority's certificate ({AUTHORITY_FILE})"
        return f"the certificate of {self.grant.name!r}"

    @property
    def how_to_renew(self) -> str:
        """Advice for a certificate that ends, without a full stop."""
        return (
            f"Run `trex cert renew {quoted(self.grant.name)}` where the authority is, and copy all "
            f"new files to {self.folder}. They are used without a restart"
        )

    def why_invalid(self) -> str:
        """Why others refuse these credentials by their dates, and what to do; "" if they do not."""
        now_s = time.time()
        if now_s < self.until_s:
            return why_not_good(self.holder, now_s, date)
        return (
            f"{self.first_to_end} in this process's own credentials expired on "
            f"{date(self.until_s)}. {self.how_to_renew}"
        )

    def refresh(self, *, same_name: bool = False) -> bool:
        """Reload the folder if the files changed, and return True if they did. The TLS contexts
        stay the same objects. Raises :class:`ConfigError` if the new files are invalid, are of
        another role or another voter, or, with ``same_name``, have another holder's name. The
        object then keeps the old credentials."""
        stamp = self._file_stamps()
        if stamp == self._stamp:
            return False
        self._stamp = stamp  # so that a fault is reported only once
        self.are_files_refused = True  # unless this method succeeds
        holder, keys = self._read()
        if why := why_another(self.grant, holder.grant):
            raise ConfigError(f"{self.folder}: {why}")
        if same_name and holder.grant.name != self.grant.name:
            raise ConfigError(f"{self.folder} now belongs to {holder.grant.name!r}")
        # Loading a certificate that does not match the key leaves a context without a key. So try
        # the files in a throwaway context before loading them into the live contexts.
        self._context(ssl.PROTOCOL_TLS_CLIENT)
        for context in (self.server, self.client):
            self._load(context)
        self.holder, self.keys = holder, keys
        self._authority_until_s = self._read_authority_end()
        self.are_files_refused = False
        return True

    def reload(self, logger: logging.Logger, process: str, **fields: object) -> bool:
        """Call :meth:`refresh`, and log ``PROCESS.credentials.read`` or
        ``PROCESS.credentials.refused``. Returns True if new credentials are in use. Refused files
        raise nothing. ``process`` begins the event's name, and ``fields`` are logged with the
        event."""
        try:
            if not self.refresh():
                return False
        except ConfigError as error:
            fields["why"] = str(error)
            log_event(logger, logging.ERROR, f"{process}.credentials.refused", fields)
            return False
        log_event(logger, logging.INFO, f"{process}.credentials.read", fields)
        return True

    def _file_stamps(self) -> tuple[tuple[int, ...], ...]:
        found: list[tuple[int, ...]] = []
        for name in _FILES:
            try:
                stat = (self.folder / name).stat()
                when = (stat.st_mtime_ns, stat.st_ctime_ns)
                found.append((stat.st_ino, stat.st_size, stat.st_mode, stat.st_uid, *when))
            except OSError:
                found.append(())
        return tuple(found)

    def _read(self) -> tuple[Holder, Keys]:
        def read(name: str) -> tuple[bytes, int, int]:
            try:
                data, stat = read_regular(self.folder / name)
            except PermissionError as error:
                why = f"{self.folder / name} cannot be read: {error.strerror}"
                raise ConfigError(f"{why}. {how_to_own(self.folder)}") from error
            return data, stat.st_mode, stat.st_uid

        try:
            return assembled(str(self.folder), read, os.getuid(), self._cluster_id)
        except ExposedError as error:
            raise ConfigError(f"{error}. {how_to_own(self.folder)}") from None

    def _read_authority_end(self) -> int:
        """When the last certificate in ``ca.pem`` ends; 0 if only OpenSSL can read the file."""
        try:
            found = x509.load_pem_x509_certificates(read_regular(self.folder / AUTHORITY_FILE)[0])
        except (OSError, ValueError, x509.InvalidVersion):
            return 0
        return max(int(each.not_valid_after_utc.timestamp()) for each in found)

    def _context(self, protocol: int) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # voters move; names are in the certificates' URIs
        context.verify_mode = ssl.CERT_REQUIRED
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0  # no resumption: every connection presents its certificate
        self._load(context)
        return context

    def _load(self, context: ssl.SSLContext) -> None:
        try:
            context.load_verify_locations(self.folder / AUTHORITY_FILE)
            context.load_cert_chain(self.folder / CERTIFICATE_FILE, self.folder / PRIVATE_FILE)
        except (ssl.SSLError, OSError) as error:
            raise ConfigError(
                f"{self.folder}: {PRIVATE_FILE} is not the key of {CERTIFICATE_FILE}, or one of "
                "them is damaged. `trex cert issue` makes new ones"
            ) from error


def etcd_hosts(
    folder: Path, file: str = CERTIFICATE_FILE, *, any_key: bool = False
) -> tuple[str, ...] | None:
    """The hosts that the certificate in ``folder`` names. None if there is no readable certificate,
    or if the certificate was not issued for etcd's clients and ``any_key`` is false."""
    try:
        read = x509.load_pem_x509_certificate(read_regular(folder / file)[0])
        names = read.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (OSError, ValueError, x509.ExtensionNotFound):
        return None
    if not any_key and not isinstance(read.public_key(), EllipticCurvePublicKey):
        return None
    hosts = (each for each in names if isinstance(each, x509.DNSName | x509.IPAddress))
    return tuple(str(each.value) for each in hosts)


def other_end(session: ssl.SSLObject | ssl.SSLSocket | None, cluster_id: bytes) -> Holder:
    """The holder of the peer's certificate on a TLS connection. TLS has already verified the
    issuer. Raises :class:`ConfigError` if the peer has shown no certificate, or the certificate
    does not belong to this cluster."""
    certificate = session.getpeercert(binary_form=True) if session is not None else None
    if not certificate:
        raise ConfigError("no certificate was shown")
    return holder_of(certificate, cluster_id)


class TlsFault(Enum):
    """Why a TLS connection failed. The value explains the fault, and says what to do."""

    EXPIRED = "{} has expired. Renew it with `trex cert renew` where the authority is"
    NOT_YET_VALID = "{} is not valid yet. Check the clocks of both machines"
    UNTRUSTED = (
        "the certificates come from different clusters. Check its address, and the folder of "
        "your credentials"
    )
    NO_TLS = "it does not speak TLS. Check that it is a voter of this cluster"


_VERIFY_FAULTS: Final = {9: TlsFault.NOT_YET_VALID, 10: TlsFault.EXPIRED}
"""The fault for each of OpenSSL's codes for a certificate that this process has rejected."""
_PROTOCOL_FAULTS: Final = {
    "certificate expired": TlsFault.EXPIRED,
    "alert bad certificate": TlsFault.NOT_YET_VALID,
    "unknown ca": TlsFault.UNTRUSTED,
    "wrong version number": TlsFault.NO_TLS,
    "record layer failure": TlsFault.NO_TLS,
}
"""The fault for any other error, by a part of OpenSSL's name for the error. Python does not expose
the error's number."""


def _name_of(error: ssl.SSLError) -> str:
    return f"{error.reason or error}".replace("_", " ").lower()


def tls_fault(error: ssl.SSLError) -> TlsFault | None:
    """The kind of a TLS error; None if the kind is not known."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return _VERIFY_FAULTS.get(error.verify_code, TlsFault.UNTRUSTED)
    return next((each for name, each in _PROTOCOL_FAULTS.items() if name in _name_of(error)), None)


def tls_trouble(error: BaseException) -> str:
    """A message that explains a TLS error and what to do, or "" for any other error.

    Either this process rejected the peer's certificate, or the peer rejected ours and sent an alert
    with the reason.
    """
    if not isinstance(error, ssl.SSLError):
        return ""
    refused_here = isinstance(error, ssl.SSLCertVerificationError)
    whose = "its certificate" if refused_here else "it says that your certificate"
    return fault.value.format(whose) if (fault := tls_fault(error)) else f"TLS: {_name_of(error)}"
