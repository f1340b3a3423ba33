"""Loads a process's credentials from their directory, and builds its TLS contexts.

``trex init`` or ``trex cert issue`` writes the directory, and ``trex_core.credentials`` describes
the files. A running process notices when the files change, and switches to the renewed certificate
and rotated keys. The certificate may also come from an external CA, in which case that CA's own
tooling renews the files.
"""

from __future__ import annotations

import base64
import logging
import math
import os
import re
import ssl
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Final, TypeAlias

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey

from trex_paxos.core.access import Grant, Holder, holder_of
from trex_paxos.core.access.chains import is_signed_by
from trex_paxos.core.access.issuers import Authority
from trex_paxos.core.access.outside_certificates import certificates_of, subject_of
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import (
    AUTHORITY_FILE,
    CERT_MANAGER_FILES,
    CERTIFICATE_FILE,
    KEYS_FILE,
    NODE_FILES,
    ExpiredError,
    ExposedError,
    Keys,
    NotIssuedError,
    NotYetValidError,
    OwnFiles,
    assembled,
    own_authorities,
    why_another,
    why_not_good,
)
from trex_paxos.core.errors import quoted
from trex_paxos.core.monitoring.certificates import is_issuer_due
from trex_paxos.core.wire.keys import Key, KeyRing
from trex_paxos.runtime.aio.disk_calls import DiskPoll, ask_disk
from trex_paxos.runtime.identity.tls_context import new_context
from trex_paxos.runtime.output.logs import log_event
from trex_paxos.runtime.system.files import how_to_own, read_ahead, read_regular

RENEWAL_S: Final = 5.0
"""Another authority's agent replaces the certificate and the key one after the other. So for this
many seconds after a change, files that do not fit together are no fault."""
RENEWAL_LOOK_S: Final = 0.05
_PEM_CERTIFICATE: Final = re.compile(rb"BEGIN [A-Z0-9 ]*CERTIFICATE-----([^-]+)-----END")
_Stamps: TypeAlias = tuple[tuple[int, ...], ...]


def date(seconds: int) -> str:
    """Format seconds since 1970 as a UTC date and time, to the minute."""
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(seconds))


def own_files(folder: Path) -> OwnFiles:
    """The names of the certificate and the key in ``folder``."""
    has_node_files = os.path.lexists(folder / NODE_FILES.certificate)
    if not has_node_files and os.path.lexists(folder / CERT_MANAGER_FILES.certificate):
        return CERT_MANAGER_FILES
    return NODE_FILES


def read_folder(folder: Path) -> bool:
    """:func:`read_ahead` for the credentials in ``folder``."""
    names = AUTHORITY_FILE, *own_files(folder), KEYS_FILE
    return read_ahead(*(folder / name for name in names))


class _OutsideMismatchError(NotIssuedError):
    """The private key is not that of another authority's certificate, as during a renewal."""


class _OutsideExpiredError(ExpiredError, NotIssuedError):
    """The certificate of another authority has expired."""


def _issuers(holder: Holder) -> tuple[Authority, ...]:
    return holder.certificate.issuers if holder.certificate else ()


def _has_content(path: Path) -> bool:
    try:
        return path.stat().st_size > 0
    except OSError:
        return False


class Credentials:
    """The credentials in ``folder``, for a node of the cluster ``cluster_id``.

    Raises :class:`ConfigError` if they are missing, exposed to other users, damaged or from another
    cluster; :class:`NotYetValidError` if the certificate is not valid yet; and
    :class:`ExpiredError` if the certificate has expired.
    """

    holder: Holder
    keys: Keys
    """The keys of the folder, and those that the voters have given."""
    server: ssl.SSLContext
    client: ssl.SSLContext
    """The contexts for connections within the cluster. Pass each one to :func:`other_end`."""

    def __init__(self, folder: Path, cluster_id: bytes) -> None:
        self.folder: Final = folder.absolute()
        self.files: Final = own_files(folder)
        self.cluster_id: Final = cluster_id
        self.authorities: frozenset[bytes] = frozenset()
        """The certificates of the cluster's authority that this process has read, as DER."""
        self._anchors: set[bytes] = set()
        """The same, and those of a ``ca.pem`` that only OpenSSL can read."""
        self.are_files_refused = False
        """True if the folder has changed into something unusable, so older files are in use."""
        self.still_shown: Holder | None = None
        """The earlier certificate on which a client depends, as the leader refuses the new one."""
        self._again_s = math.inf
        """When to read the files again although they have not changed, in seconds since 1970."""
        self._told_grant: Grant | None = None
        self._given_public: Mapping[int, bytes] = {}
        self._given_stream: KeyRing | None = None
        self._unfit_since_s: float | None = None
        self._poll: DiskPoll[_Stamps | None] = DiskPoll(self.folder)
        for _ in range(int(RENEWAL_S / RENEWAL_LOOK_S)):
            try:
                self._open()
                return
            except _OutsideMismatchError:
                if not self._has_just_changed():
                    raise
            time.sleep(RENEWAL_LOOK_S)
        self._open()

    def _open(self) -> None:
        self._stamp = self._file_stamps()
        try:
            self.holder, self._folder_keys = self._read()
        except ConfigError as error:
            if self._awaits_agent():
                raise NotIssuedError(
                    f"{self.folder} has no {self.files.certificate} and {self.files.key} yet, or "
                    "they are incomplete. Check the program that writes them, and its issuer"
                ) from error
            raise
        self.keys = self._folder_keys
        now_s = time.time()
        if why := why_not_good(self.holder, now_s, date):
            if now_s < self.holder.not_before_s:
                raise NotYetValidError(f"{self.folder}: {why}", self.holder.not_before_s)
            raise (_OutsideExpiredError if self.holder.is_outside else ExpiredError)(
                f"{self.folder}: {why}"
            )
        self.server = self._context(ssl.PROTOCOL_TLS_SERVER)
        self.client = self._context(ssl.PROTOCOL_TLS_CLIENT)
        self._read_authority()

    def _awaits_agent(self) -> bool:
        """True if the folder is one for another authority, and lacks its certificate or key. Each
        folder that the cluster's authority writes has a file of keys."""
        if _has_content(self.folder / KEYS_FILE) or not _has_content(self.folder / AUTHORITY_FILE):
            return False
        try:
            certificates_of(read_regular(self.folder / self.files.certificate)[0])
        except PermissionError:
            return False
        except OSError, ConfigError:  # the agent may be writing the file just now
            return True
        return not _has_content(self.folder / self.files.key)

    def _has_just_changed(self) -> bool:
        changed_ns = max((stamp[-1] for stamp in self._file_stamps() if stamp), default=0)
        return time.time() - changed_ns / 1e9 < RENEWAL_S

    @property
    def grant(self) -> Grant:
        """The holder's name, role and prefixes. See :attr:`is_grant_known`."""
        return self._told_grant or self.holder.grant

    @property
    def is_grant_known(self) -> bool:
        """False for a certificate of another authority, until a voter has said what the rules give.
        Meanwhile :attr:`grant` has no limits."""
        return not self.holder.is_outside or self._told_grant is not None

    def learn_grant(self, told: bytes) -> None:
        """Take the rights that a voter has named in ``Status.grant``."""
        if told and self.holder.is_outside:
            self._told_grant = msgspec.json.decode(told, type=Grant)

    @property
    def stream_keys_known(self) -> tuple[Key, ...]:
        """The stream keys of the folder, and then those of the voters."""
        rings = (self._folder_keys.stream, self._given_stream)
        return tuple(key for ring in rings if ring is not None for key in ring.keys)

    def give_public(self, public: Mapping[int, bytes]) -> None:
        """Take the voters' public keys from a voter. They count where the folder has none."""
        self._given_public = public
        self._join_keys()

    def give_stream(self, ring: KeyRing) -> None:
        """Use the stream keys that the voters use, until the folder gets other ones."""
        self._given_stream = ring
        self._join_keys()

    def _join_keys(self) -> None:
        self.keys = msgspec.structs.replace(
            self._folder_keys,
            public={**self._given_public, **self._folder_keys.public},
            stream=self._given_stream or self._folder_keys.stream,
        )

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
    def due_issuer(self) -> Authority | None:
        """The first to expire of the authorities in the certificate's file that are due. One that
        has expired does not count: if this process is still admitted, no rule needs that one."""
        holder, now_s = self.holder, time.time()
        due = (
            each
            for each in _issuers(holder)
            if is_issuer_due(each.not_before_s, each.not_after_s, holder, now_s)
        )
        return min(due, default=None)

    @property
    def first_to_end(self) -> str:
        """The certificate that ends at :attr:`until_s`, in words."""
        if self.until_s < self.holder.not_after_s:
            return f"the authority's certificate ({AUTHORITY_FILE})"
        return f"the certificate of {self.grant.name!r}"

    @property
    def how_to_renew(self) -> str:
        """Advice for a certificate that ends, without a full stop."""
        if issuer := self.due_issuer:
            return (
                f"Renew or replace the CA {issuer.subject!r} at the issuer, and check the program "
                f"that delivers the new chain to {self.folder}"
            )
        if self.holder.is_outside and self.until_s == self.holder.not_after_s:
            return (
                f"Check the program that renews the files in {self.folder}, and its issuer. New "
                "files are used without a restart"
            )
        if self.holder.is_outside:
            return f"Copy the cluster's new {AUTHORITY_FILE} to {self.folder}"
        return (
            f"Run `trex cert renew {quoted(self.grant.name)}` on the machine that has the "
            f"cluster's CA, and copy all new files to {self.folder}. They are used without a "
            "restart"
        )

    @property
    def why_unanswered(self) -> str:
        """Why a node has closed a new connection without an answer, as far as the certificate is a
        likely cause; else "". TLS does not tell a client why its certificate was rejected."""
        if self.holder.certificate is None:
            return ""
        expired = "".join(
            f". The authority {each.subject!r} in that file expired on {date(each.not_after_s)}"
            for each in _issuers(self.holder)
            if each.not_after_s <= time.time()
        )
        return (
            "it closed the connection when it saw the certificate. Either no rule trusts the "
            f"authority {self.holder.certificate.issuer!r} (`trex cert trust`), or an "
            f"intermediate certificate in {self.files.certificate} is missing or has expired"
            f"{expired}. A voter logs the cause as voter.client.refused"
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
        """Reload the folder if the files changed, and return True if they did. Raises
        :class:`ConfigError` if the new files are invalid, are of another role or another voter, or,
        with ``same_name``, have another holder's name. The object then keeps the old credentials.
        A certificate that is not valid yet is taken by the first call after it has begun. While the
        folder's disk does not answer, the files count as unchanged.
        """
        stamp = self._poll(self._new_stamps, None)
        if stamp is None or not self._is_new(stamp):  # a late answer may have been used already
            return False
        self._again_s = math.inf
        try:
            self._take_files(same_name=same_name)
        except ConfigError:
            if self._may_be_renewing():
                return False
            self._stamp = stamp  # so that a fault is reported only once
            self.are_files_refused, self._unfit_since_s = True, None
            raise
        self._stamp = stamp
        self.are_files_refused, self._unfit_since_s = False, None
        return True

    def _is_new(self, stamp: _Stamps) -> bool:
        return stamp != self._stamp or time.time() >= self._again_s

    def _new_stamps(self) -> _Stamps | None:
        """The stamps if the files are to be loaded, which then needs no disk. Runs in a thread."""
        stamp = self._file_stamps()
        return stamp if self._is_new(stamp) and read_folder(self.folder) else None

    def _is_unchanged(self) -> bool:
        return read_folder(self.folder) and self._file_stamps() == self._stamp

    def _may_be_renewing(self) -> bool:
        if self._unfit_since_s is None:
            self._unfit_since_s = time.monotonic()
        return self.holder.is_outside and time.monotonic() - self._unfit_since_s < RENEWAL_S

    def _take_files(self, *, same_name: bool) -> None:
        holder, keys = self._read()
        if holder.is_outside != self.holder.is_outside:
            raise ConfigError(
                f"{self.folder}: {self.files.certificate} now comes from a different CA than when "
                "this process started. Restart the process, or restore the files"
            )
        self._check_dates(holder)
        if holder.is_outside:
            # The new key may be of another kind, and a context keeps one certificate of each kind.
            server = self._context(ssl.PROTOCOL_TLS_SERVER)
            self.server, self.client = server, self._context(ssl.PROTOCOL_TLS_CLIENT)
        else:
            self._reload_contexts(holder, same_name=same_name)
        if keys.stream not in (None, self._folder_keys.stream):
            self._given_stream = None
        elif keys.stream is None and holder.grant.has_stream:
            self._given_stream = self.keys.stream
        self.holder, self._folder_keys = holder, keys
        self._join_keys()
        self._read_authority()

    def _check_dates(self, new: Holder) -> None:
        """Raise :class:`ConfigError` if the certificate in use is valid, and ``new`` is not."""
        now_s = time.time()
        if why_not_good(self.holder, now_s, date):
            return
        begins_s = max([new.not_before_s, *(each.not_before_s for each in _issuers(new))])
        if now_s < begins_s:
            self._again_s = min(begins_s, self.holder.not_after_s)
            raise NotYetValidError(
                f"{self.folder}: the new {self.files.certificate} is not valid before "
                f"{date(begins_s)}, so the old one stays in use until then. Check the clocks of "
                "this machine and of the issuer"
            )
        if why := why_not_good(new, now_s, date):
            raise ExpiredError(f"{self.folder}: {why}")

    def _reload_contexts(self, holder: Holder, *, same_name: bool) -> None:
        """Load a new certificate of the cluster. The contexts stay the same objects, because a
        voter's ports hold them."""
        if why := why_another(self.grant, holder.grant):
            raise ConfigError(f"{self.folder}: {why}")
        if same_name and holder.grant.name != self.grant.name:
            raise ConfigError(f"{self.folder} now belongs to {holder.grant.name!r}")
        # Loading a certificate that does not match the key leaves a context without a key. So try
        # the files in a throwaway context before loading them into the live contexts.
        self._context(ssl.PROTOCOL_TLS_CLIENT)
        for context in (self.server, self.client):
            self._load(context)

    def context_trusting(self, protocol: int, others: Collection[bytes]) -> ssl.SSLContext | None:
        """A new context that lets the certificates of the authorities ``others`` (DER) pass too.
        Such a certificate may claim anything: see ``runtime.net.gate``. None while the folder has
        other files than those in use, or does not answer."""
        try:
            if self.are_files_refused or not ask_disk(self.folder, self._is_unchanged):
                return None
            context = self._context(protocol)
        except ConfigError:  # the disk hangs, or the files have changed just now
            return None
        if self.authorities:
            context.load_verify_locations(cadata=b"".join(self.authorities))
        trust_also(context, others, self.authorities)
        return context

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

    def _file_stamps(self) -> _Stamps:
        found: list[tuple[int, ...]] = []
        for name in (AUTHORITY_FILE, *self.files, KEYS_FILE):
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
            return assembled(str(self.folder), read, os.getuid(), self.cluster_id, self.files)
        except ExposedError as error:
            raise ConfigError(f"{error}. {how_to_own(self.folder)}") from None

    def _authorities_now(self) -> tuple[bytes, ...]:
        """The cluster's certificates in ``ca.pem``, as DER; none if only OpenSSL can read them."""
        try:
            authority = read_regular(self.folder / AUTHORITY_FILE)[0]
            return own_authorities(authority, read_regular(self.folder / self.files.certificate)[0])
        except OSError, ConfigError:
            return ()

    def _read_authority(self) -> None:
        found = self._authorities_now()
        self.authorities = self.authorities.union(found)
        self._anchors.update(found or _unparsed_certificates(self.folder / AUTHORITY_FILE))
        ends = (x509.load_der_x509_certificate(each).not_valid_after_utc for each in found)
        self._authority_until_s = max((int(each.timestamp()) for each in ends), default=0)

    def has_issued(self, shown: bytes, verified: Iterable[bytes]) -> bool:
        """True if the certificate ``shown`` is of the cluster's authority. ``verified`` is its
        chain, as TLS has verified it. All are DER.

        A handshake alone does not prove this: a library may have patched ``ssl``, so that every
        context of the process also trusts the system's authorities."""
        # In OpenSSL's format TRUSTED CERTIFICATE, settings follow the certificate.
        if any(anchor.startswith(link) for link in verified for anchor in self._anchors):
            return True
        return is_signed_by(shown, self.authorities)  # a resumed session has no chain

    def _context(self, protocol: int) -> ssl.SSLContext:
        context = new_context(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False  # voters move; names are in the certificates' URIs
        context.verify_mode = ssl.CERT_REQUIRED
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0  # no resumption: every connection presents its certificate
        self._load(context)
        return context

    def trust_cluster(self, context: ssl.SSLContext) -> None:
        """Let the certificates of the cluster's authority pass ``context``. Raises ``OSError``."""
        if found := self._authorities_now():
            context.load_verify_locations(cadata=b"".join(found))
        else:
            context.load_verify_locations(self.folder / AUTHORITY_FILE)

    def _load(self, context: ssl.SSLContext) -> None:
        certificate, key = self.files
        try:
            self.trust_cluster(context)
            # With a password, OpenSSL never asks at the terminal.
            context.load_cert_chain(self.folder / certificate, self.folder / key, password="")
        except (ssl.SSLError, OSError) as error:
            why = f"{self.folder}: {key} does not match {certificate}, or one of them is damaged"
            if self.holder.is_outside:
                advice = (
                    "Check the program that writes them. The key must have no password, and each "
                    "-----BEGIN must start a line"
                )
                raise _OutsideMismatchError(f"{why}. {advice}") from error
            raise ConfigError(f"{why}. `trex cert issue` makes new ones") from error


def _unparsed_certificates(file: Path) -> list[bytes]:
    """The bytes of each certificate in the PEM ``file``, whatever they hold."""
    found = []
    with suppress(OSError):
        for text in _PEM_CERTIFICATE.findall(read_regular(file)[0]):
            with suppress(ValueError):
                found.append(base64.b64decode(text))
    return found


def trust_also(context: ssl.SSLContext, others: Collection[bytes], own: Collection[bytes]) -> None:
    """Let the certificates of the authorities ``others`` pass TLS. They need not be roots. ``own``
    are the certificates of the cluster's authority. All are DER."""
    own_names = {subject_of(each) for each in own}
    for authority in others:
        # OpenSSL finds an issuer by name, so a namesake could lock out the cluster's own nodes.
        if subject_of(authority) not in own_names:
            with suppress(ssl.SSLError):  # one rule must not close the port for all
                context.load_verify_locations(cadata=authority)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN


def etcd_hosts(
    folder: Path, file: str = CERTIFICATE_FILE, *, any_key: bool = False
) -> tuple[str, ...] | None:
    """The hosts that the certificate in ``folder`` names. None if there is no readable certificate,
    or if the certificate was not issued for etcd's clients and ``any_key`` is false."""
    try:
        read = x509.load_pem_x509_certificate(read_regular(folder / file)[0])
        names = read.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except OSError, ValueError, x509.ExtensionNotFound:
        return None
    if not any_key and not isinstance(read.public_key(), EllipticCurvePublicKey):
        return None
    hosts = (each for each in names if isinstance(each, x509.DNSName | x509.IPAddress))
    return tuple(str(each.value) for each in hosts)


def other_end(session: ssl.SSLObject | ssl.SSLSocket | None, own: Credentials) -> Holder:
    """The holder of the peer's certificate on a TLS connection. Raises :class:`ConfigError` if the
    peer has shown no certificate, or the certificate does not belong to the cluster of ``own``."""
    if session is None or not (certificate := session.getpeercert(binary_form=True)):
        raise ConfigError("no certificate was shown")
    if not own.has_issued(certificate, session.get_verified_chain()):
        raise ConfigError(TlsFault.UNTRUSTED.value)
    return holder_of(certificate, own.cluster_id)


class TlsFault(Enum):
    """Why a TLS connection failed. The value explains the fault, and says what to do."""

    EXPIRED = (
        "{} has expired. Renew it with `trex cert renew` on the machine that has the cluster's CA"
    )
    NOT_YET_VALID = "{} is not valid yet. Check the clocks of both machines"
    UNTRUSTED = (
        "the certificates come from different clusters. Check the address that you are connecting "
        "to, and your credentials directory"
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
