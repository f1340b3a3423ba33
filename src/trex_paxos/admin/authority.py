"""The cluster's certificate authority (CA), which issues and renews certificates and rotates keys.

``trex init`` creates a CA for each cluster, in the ``authority`` directory next to the cluster
file. That directory contains the CA's certificate and private key, and the keys that encrypt UDP
traffic (the *datagram keys*). Anyone who has it can grant access to the cluster. A running cluster
does not need it.

A *holder* is the voter, listener or client that a certificate is issued to. Each holder's
credentials are written to a separate directory (see ``trex_core.credentials``), which the operator
copies to the holder's machine.
"""

from __future__ import annotations

import datetime as dt
import ipaddress
import os
import re
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec.structs import replace

from trex_paxos.admin.ignore_files import keep_from_git, keep_from_images
from trex_paxos.core.access import (
    Grant,
    Holder,
    holder_of,
    revoked_serials,
    revoked_text,
    uri_of,
    voter_name,
    voter_of,
)
from trex_paxos.core.access.pruning import needed_until_s
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.credentials import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    FOLDER,
    KEYS_FILE,
    PRIVATE_FILE,
    Keys,
    keys_text,
    next_epoch,
    parse_keys,
    reissue_command,
    why_exposed,
)
from trex_paxos.core.monitoring.certificates import BACKDATED_S, DAYS, lifetime_days
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.core.wire.keys import EPOCH_MAX, FIRST_EPOCH, KEY_BYTES, Key, KeyRing
from trex_paxos.core.wire.messages import VOTER_ID_MAX
from trex_paxos.runtime.identity.credentials import etcd_hosts
from trex_paxos.runtime.system.durable import DRAFT_SUFFIX, make_folder, write_whole
from trex_paxos.runtime.system.files import advising, how_to_own, read_regular
from trex_paxos.runtime.system.paths import exists, matching
from trex_paxos.runtime.system.portable import try_lock

AUTHORITY_FOLDER: Final = "authority"
AUTHORITY_KEY_FILE: Final = "ca.key"
_COMBINED_FILE: Final = "tls-combined.pem"
"""A certificate with its key, which users of Kubernetes may have made."""
_HOLDER_SECRETS: Final = (PRIVATE_FILE, KEYS_FILE, _COMBINED_FILE, f".*{DRAFT_SUFFIX}")
"""A holder's files with keys, and the drafts of them that a crash may leave."""
AUTHORITY_DAYS: Final = 3650
"""How long an authority's certificate is valid, in days."""
SPREAD: Final = 0.02
"""Each voter's certificate expires earlier than the previous voter's by this fraction of DAYS (a
week). If they are not renewed, the voters then do not all fail at once."""
DAY: Final = dt.timedelta(days=1)
CLOCK_SLACK: Final = dt.timedelta(seconds=BACKDATED_S)
"""How far a certificate is backdated, because clocks differ."""
ISSUED_FOLDER: Final = "issued"
"""The subfolder of the authority with a copy of every issued certificate, as SERIAL.pem."""
REVOKED_FILE: Final = "revoked.json"
"""The file of the authority with every serial that was seen on the cluster's revocation list. No
serial leaves this file, so that neither a renewal nor a restore lets a revoked holder in again."""
NEEDED_FILE: Final = "revoked-until.json"
"""The file of the authority that says until when the cluster's list needs each revoked serial."""
LOCK_WAIT_S: Final = 120.0
"""How long a command waits for other commands that change the authority's folder."""
LOCK_RETRY_S: Final = 0.02
FILE_NAME_BYTES_MAX: Final = 255
_SERIAL: Final = re.compile(r"[0-9a-f]{32,40}")
"""Matches a serial number: 159 random bits in hexadecimal, without leading zeros. One serial in
2^31 is too short to match.
"""
_HOST: Final = re.compile(r"(?=.{1,253}$)(\*\.)?([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}")


def _write_private(path: Path, text: str | bytes) -> None:
    """Write or replace a file that only its owner may read. If root replaces a private file, the
    file keeps its owner. Raises ``OSError``."""
    data = text.encode() if isinstance(text, str) else text
    like = None
    if os.geteuid() == 0 and exists(path):
        # If root renews the files of a process that runs as another user, that process must still
        # be able to read them.
        before = path.stat()
        if not why_exposed(before.st_mode, before.st_uid, before.st_uid):
            like = before
    with advising(path.parent):
        write_whole(path, [data], like=like)


def _folder(path: Path) -> None:
    with advising(path):
        make_folder(path)
        path.chmod(0o700)


def _protect_holder(path: Path, base: Path) -> None:
    """Keep a holder's keys in ``path`` out of git and images. ``base`` is the folder of the cluster
    file. ``path`` may be the user's own folder, so nothing but the keys is ignored."""
    keep_from_git(path, _HOLDER_SECRETS)
    if not path.resolve().is_relative_to(base.resolve() / FOLDER):
        keep_from_images(path, _HOLDER_SECRETS)


def protect_keys(base: Path) -> None:
    """Keep the keys of the cluster in ``base`` out of git and images. An earlier version may have
    written them without any ignore file."""
    keep_from_git(base / AUTHORITY_FOLDER, (AUTHORITY_KEY_FILE, *_HOLDER_SECRETS))
    keep_from_git(base, [*(f"{FOLDER}/*/{name}" for name in _HOLDER_SECRETS), _COMBINED_FILE])
    combined = [_COMBINED_FILE] if exists(base / _COMBINED_FILE) else []
    keep_from_images(base, (AUTHORITY_FOLDER, FOLDER, *combined), may_be_context=True)


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Keep other commands from changing the authority in ``folder`` during the block. Raises
    :class:`ConfigError` if they do not finish in time."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        ends_s = time.monotonic() + LOCK_WAIT_S
        while not try_lock(descriptor):
            if time.monotonic() >= ends_s:
                raise ConfigError(
                    f"another `trex` command has been changing {folder} for {LOCK_WAIT_S:.0f} s. "
                    "If that command is stuck, stop it and try again"
                )
            time.sleep(LOCK_RETRY_S)
        yield
    finally:
        os.close(descriptor)


def _pem(key: Ed25519PrivateKey | ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _name(text: str) -> x509.Name:
    """An X.509 subject. A common name has at most 64 bytes; the full name is in the URI."""
    cut = text.encode()[:64].decode(errors="ignore")
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, cut)])


def _host(text: str) -> x509.GeneralName:
    """Convert a value of ``--host`` to a name for a certificate. Raises :class:`ConfigError` unless
    ``text`` is one host name or IP address, without a port."""
    with suppress(ValueError):
        return x509.IPAddress(ipaddress.ip_address(text.removeprefix("[").removesuffix("]")))
    if not text.isascii() or not _HOST.fullmatch(text.lower()):
        raise ConfigError(
            f"--host {text!r}: write one name or address without a port, such as host1.example.com"
        )
    return x509.DNSName(text.lower())


def _authority_certificate(name: x509.Name, key: Ed25519PrivateKey) -> x509.Certificate:
    now = dt.datetime.now(dt.UTC)
    return (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SLACK)
        .not_valid_after(now + AUTHORITY_DAYS * DAY)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(authority=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, None)
    )


def _usage(authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not authority,
        key_cert_sign=authority,
        crl_sign=authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


class Authority:
    """The certificate authority in ``folder``. Create an authority with :func:`make_authority`, or
    load an existing one with :func:`read_authority`. Several commands may use the folder at once:
    their changes take turns.
    """

    def __init__(
        self,
        folder: Path,
        cluster_id: bytes,
        certificate: x509.Certificate,
        key: Ed25519PrivateKey,
        keys: Keys,
    ) -> None:
        self.folder = folder
        self.keys = keys
        self._cluster_id = cluster_id
        self._certificate = certificate
        self._key = key

    @contextmanager
    def _turn(self) -> Iterator[None]:
        """Lock the folder, and read what other commands have changed meanwhile."""
        with _locked(self.folder):
            self._certificate, self._key, self.keys = _read_files(self.folder)
            yield
            protect_keys(self.folder.parent)

    def issue(
        self,
        grant: Grant,
        folder: Path,
        days: int | None = None,
        *,
        new_key: bool = False,
        for_etcd: bool = False,
        hosts: Sequence[str] = (),
        read_all: bool = False,
    ) -> Holder:
        """Write credentials for ``grant`` (a name, a role and rights) into ``folder``: a new
        certificate, its private key, and the datagram keys of the role. Returns what the new
        certificate says of its holder.

        Issuing into a used folder keeps a voter's signing key. Issuing cannot change the folder's
        role, or remove all of the folder's write prefixes. It removes all read prefixes only with
        ``read_all``. A new voter gets a signing key; ``new_key`` replaces a lost key. The
        certificate is valid for ``days``, by default DAYS (a little less for voters, see SPREAD).
        Raises :class:`ConfigError` if the arguments or the folder are refused, and ``OSError``.

        A certificate ``for_etcd`` has a P-256 key, because gRPC's C core refuses Ed25519, and may
        name the ``hosts`` of an endpoint. Later certificates in the same folder keep that key type,
        and keep the hosts unless other hosts are given.
        """
        if "/" in grant.name:
            raise ConfigError(
                f"the name {grant.name!r} contains a slash, which is reserved for certificates "
                "from an external CA. Choose another name"
            )
        with self._turn():
            return self._issue(
                grant,
                folder,
                days,
                new_key=new_key,
                for_etcd=for_etcd,
                hosts=hosts,
                read_all=read_all,
            )

    def _issue(
        self,
        grant: Grant,
        folder: Path,
        days: int | None,
        *,
        new_key: bool = False,
        for_etcd: bool = False,
        hosts: Sequence[str] = (),
        read_all: bool = False,
    ) -> Holder:
        before = etcd_hosts(folder)
        for_etcd = for_etcd or before is not None
        names = [_host(each) for each in dict.fromkeys(hosts or before or ())]
        if days is not None and not 0 < days <= AUTHORITY_DAYS:
            raise ConfigError(f"a certificate is valid for 1 to {AUTHORITY_DAYS} days, not {days}")
        if len(os.fsencode(folder.name)) > FILE_NAME_BYTES_MAX:
            raise ConfigError(
                f"the name of the credentials directory is longer than {FILE_NAME_BYTES_MAX} "
                "bytes. Choose a shorter name, or another directory with --out"
            )
        why = _why_reserved(grant) or self._why_taken(grant, folder, read_all=read_all)
        if why:
            raise ConfigError(why)
        if grant.role == "voter":
            voter = voter_of(grant)
            if not 0 < voter <= VOTER_ID_MAX or grant.name != voter_name(voter):
                raise ConfigError(
                    f"a voter's name must be voter-N, where N is its id, not {grant.name!r}"
                )
            self._ensure_signing_key(voter, folder, new_key=new_key)
        elif new_key:
            raise ConfigError(
                f"{grant.name!r} is not a voter, so it has no signing key. Omit --new-key"
            )
        key = ec.generate_private_key(ec.SECP256R1()) if for_etcd else Ed25519PrivateKey.generate()
        now = dt.datetime.now(dt.UTC)
        ends = now + (self._lifetime(grant) if days is None else days * DAY)
        if ends > self._certificate.not_valid_after_utc + DAY:
            self._prolong()
        ends = min(ends, self._certificate.not_valid_after_utc)
        issuer = self._certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        uri = x509.UniformResourceIdentifier(uri_of(grant, self._cluster_id))
        made = (
            x509.CertificateBuilder()
            .subject_name(_name(grant.name))
            .issuer_name(self._certificate.subject)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - CLOCK_SLACK)
            .not_valid_after(ends)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(authority=False), critical=True)
            .add_extension(
                x509.ExtendedKeyUsage(
                    [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
                ),
                critical=False,
            )
            .add_extension(x509.SubjectAlternativeName([uri, *names]), critical=False)
            .add_extension(
                x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
            )
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(issuer.value),
                critical=False,
            )
            .sign(self._key, None)
        )
        keys = self._keys_of(grant, folder, self.keys)
        certificate = made.public_bytes(Encoding.PEM)
        holder = holder_of(certificate, self._cluster_id)
        issued = self.folder / ISSUED_FOLDER
        _folder(issued)
        # Record the certificate before anybody can use it.
        _write_private(issued / f"{holder.serial}.pem", certificate)
        _folder(folder)
        _protect_holder(folder, self.folder.parent)
        _write_private(folder / AUTHORITY_FILE, self._certificate.public_bytes(Encoding.PEM))
        _write_private(folder / KEYS_FILE, keys_text(keys))
        _write_private(folder / PRIVATE_FILE, _pem(key))
        _write_private(folder / CERTIFICATE_FILE, certificate)
        return holder

    def renew(
        self, base: Path, names: Sequence[str], days: int | None
    ) -> list[tuple[Path, Holder]]:
        """Issue new certificates into the credentials folders ``names`` in ``base``. Without names,
        renew all certificates that are not revoked. Returns each renewed folder with the holder of
        its new certificate. ``days`` and the errors are as in :meth:`issue`, but without ``days``
        a certificate keeps its lifetime. A name without a folder also raises
        :class:`ConfigError`."""
        with self._turn():
            renewed = []
            for folder, old in self._to_renew(base, names):
                new_days = self._kept_days(old) if days is None else days
                renewed.append((folder, self._issue(old.grant, folder, new_days)))
            return renewed

    def _kept_days(self, old: Holder) -> int | None:
        """The lifetime of ``old`` in days; None if that is the default."""
        days = min(lifetime_days(old), AUTHORITY_DAYS)
        return None if days == self.default_days(old.grant) else days

    def default_days(self, grant: Grant) -> int:
        """The default lifetime of a certificate for ``grant``, to the nearest day."""
        return round(self._lifetime(grant) / DAY)

    def _to_renew(self, base: Path, names: Sequence[str]) -> list[tuple[Path, Holder]]:
        revoked = self.revoked()
        held = read_holders(base, self._cluster_id)
        known = {path.parent.name for path, _ in held}
        if missing := [name for name in names if name not in known]:
            absent = self.absent(base).get(missing[0])
            advice = self.how_to_renew(absent) if absent else "`trex cert show` lists them"
            raise ConfigError(f"there is no folder {missing[0]!r} in {base / FOLDER}. {advice}")
        return [
            (path.parent, holder)
            for path, holder in held
            if (path.parent.name in names if names else holder.serial not in revoked)
        ]

    def absent(self, base: Path) -> dict[str, Holder]:
        """The newest unrevoked certificate of each name that has no folder in ``base``. Such a
        certificate was issued with ``--out``, or the folder was moved away."""
        here = {holder.grant.name for _, holder in read_holders(base, self._cluster_id)}
        revoked = self.revoked()
        oldest_first = sorted(_issued(base, self._cluster_id), key=lambda each: each.not_before_s)
        return {
            each.grant.name: each
            for each in oldest_first
            if each.grant.name not in here and each.serial not in revoked
        }

    def how_to_renew(self, absent: Holder) -> str:
        """Advice on how to renew a certificate of :meth:`absent`."""
        return (
            f"To renew {absent.grant.name!r}, run `{reissue_command(absent)}`, with --out if its "
            "folder is elsewhere on this machine"
        )

    def _lifetime(self, grant: Grant) -> dt.timedelta:
        voters = sorted(self.keys.public)
        voter = voter_of(grant)
        place = voters.index(voter) if voter in voters else 0
        return DAYS * DAY * (1 - SPREAD * place)

    def _prolong(self) -> None:
        """Renew the authority's own certificate with the same key. Issued certificates stay valid,
        and each holder gets the authority's new certificate at the holder's next renewal.
        """
        self._certificate = _authority_certificate(self._certificate.subject, self._key)
        _write_private(self.folder / AUTHORITY_FILE, self._certificate.public_bytes(Encoding.PEM))

    def revoked(self) -> frozenset[str]:
        """The serial numbers of all revoked certificates that were saved here."""
        return revoked_here(self.folder)

    def revoked_until(self) -> dict[str, int]:
        """Until when the cluster's list needs each serial of :meth:`revoked`, in seconds since
        1970. A serial whose certificate this folder lacks is left out."""
        needed = _read_needed(self.folder)
        if undated := self.revoked().difference(needed):  # saved by an earlier version, or unknown
            saved_s = int((self.folder / REVOKED_FILE).stat().st_mtime)
            needed |= self._needed(undated, saved_s)
        return needed

    def save_revoked(self, serials: frozenset[str], now_s: int = 0) -> None:
        """Add ``serials``, which are on the cluster's list, to the revoked ones in this folder.
        ``now_s`` is the time by the voters, which counts if the clock here is behind."""
        with self._turn():
            new = serials - self.revoked()
            needed = self._needed(new, max(now_s, int(time.time())))
            self._write_revoked(serials, needed | self.revoked_until())

    def inherit_revoked(self, serials: frozenset[str]) -> None:
        """Save the revoked ``serials`` of the cluster that this one succeeds. They come back with
        the backup. Nobody here accepts their certificates, so the list does not need them."""
        with self._turn():
            self._write_revoked(serials, dict.fromkeys(serials, 0) | self.revoked_until())

    def _needed(self, serials: frozenset[str], revoked_s: int) -> dict[str, int]:
        copies = matching(self.folder / ISSUED_FOLDER, "*.pem")
        known = _holders((path for path in copies if path.stem in serials), self._cluster_id)
        return {each.serial: needed_until_s(each.not_after_s, revoked_s) for _, each in known}

    def _write_revoked(self, serials: frozenset[str], needed: Mapping[str, int]) -> None:
        _write_private(self.folder / NEEDED_FILE, msgspec.json.encode(needed, order="sorted"))
        _write_private(self.folder / REVOKED_FILE, revoked_text(self.revoked() | serials))

    def grant_in(self, folder: Path) -> Grant | None:
        """The name, role and rights of the certificate in ``folder``; None if no certificate there
        is readable."""
        try:
            return holder_of(_read(folder / CERTIFICATE_FILE), self._cluster_id).grant
        except OSError, ConfigError:
            return None

    def last_grant(self, name: str, folder: Path) -> Grant | None:
        """The rights of the certificate for ``name`` in ``folder``, or else of the newest one that
        was issued to that name; None for a new name."""
        if (held := self.grant_in(folder)) and held.name == name:
            return held
        paths = [*_held_files(self.folder.parent), *matching(self.folder / ISSUED_FOLDER, "*.pem")]
        found = []
        for path in paths:
            with suppress(OSError, ConfigError):  # issuing is how a corrupt certificate is repaired
                holder = holder_of(_read(path), self._cluster_id)
                if holder.grant.name == name:
                    found.append((holder.not_before_s, path.stat().st_mtime_ns, holder.grant))
        return max(found, key=lambda each: each[:2])[2] if found else None

    def _why_taken(self, grant: Grant, folder: Path, *, read_all: bool) -> str:
        """The reason why credentials for ``grant`` must not replace those in ``folder``, or "" if
        there is none."""
        instead = "Choose another name or another folder (--out), or move this folder away"
        held = self.grant_in(folder) or grant  # without a certificate, the folder may be repaired
        if held.role != grant.role:
            return f"{folder} holds the credentials of {held.name!r} ({held.role}). {instead}"
        if held.prefixes and not grant.prefixes:
            return (
                f"{folder} holds the credentials of {held.name!r}, limited to "
                f"{', '.join(map(repr, held.prefixes))}. Give the same --prefix again. {instead}"
            )
        if held.read_prefixes and not grant.read_prefixes and not read_all:
            return (
                f"{folder} holds the credentials of {held.name!r}, which may only read "
                f"{', '.join(map(repr, held.readable or ()))}. Give the same --read-prefix again, "
                f"or --read-all to lift that limit. {instead}"
            )
        if grant.role != "voter" and _signs(folder):
            return f"{folder} holds the only copy of the key that a voter signs with. {instead}"
        return ""

    def _ensure_signing_key(self, voter: int, folder: Path, *, new_key: bool) -> None:
        """Put a signing key for ``voter`` into ``folder``, if the voter is new or lost its key
        (``new_key``). The authority saves the public key."""
        if voter in self.keys.public and not new_key:
            return
        # An interrupted command may have left a key.
        signing = b"" if new_key else _signing_of(folder)
        signing = signing or secrets.token_bytes(KEY_BYTES)
        public = Signer(signing, self._cluster_id, voter).public
        keys = replace(self.keys, public={**self.keys.public, voter: public})
        _folder(folder)
        _protect_holder(folder, self.folder.parent)
        _write_private(folder / KEYS_FILE, keys_text(replace(keys, signing=signing)))
        self.save_keys(keys)

    def spread_keys(self, base: Path) -> None:
        """Write the current datagram keys into every credentials folder in ``base``."""
        with self._turn():
            self._write_keys(read_holders(base, self._cluster_id), self.keys)

    def _keys_of(self, grant: Grant, folder: Path, keys: Keys) -> Keys:
        if grant.role == "voter":
            voter = voter_of(grant)
            signing = _signing_of(folder)
            if voter not in keys.public:
                raise ConfigError(
                    f"{folder / KEYS_FILE}: the authority does not know {grant.name!r}. Issue its "
                    "certificate again"
                )
            if not signing or Signer(signing, self._cluster_id, voter).public != keys.public[voter]:
                raise ConfigError(
                    f"{folder / KEYS_FILE} does not hold the key that voter {voter} signs with. "
                    "The only copy is in the directory where the voter's credentials were first "
                    "issued, so use that directory. If the key was lost with the voter's disk, "
                    "pass --new-key to create a new one"
                )
            return replace(keys, signing=signing)
        if grant.has_stream:
            return replace(keys, voter=None)
        return Keys(keys.public)

    def rotate(
        self, base: Path, *, voter: bool, stream: bool, check: Callable[[Keys], None] | None = None
    ) -> str:
        """Take the next step of a key rotation, in the authority and in every credentials folder in
        ``base``. ``voter`` and ``stream`` select the keys to rotate: the key for datagrams between
        voters, and the key for the stream to listeners. Returns a description of the step.

        If a folder's keys differ from the authority's, the folder is repaired and no step is taken.
        Otherwise ``check`` is first called with the selected keys, and may raise to prevent the
        step. Raises :class:`ConfigError` or ``OSError``; it is then safe to retry.
        """
        with self._turn():
            return self._rotate(base, check, voter=voter, stream=stream)

    def _rotate(
        self, base: Path, check: Callable[[Keys], None] | None, *, voter: bool, stream: bool
    ) -> str:
        holders = read_holders(base, self._cluster_id)
        if self._write_keys(holders, self.keys):
            return (
                "a folder of credentials did not have the current keys (an earlier step was "
                "interrupted, or an old copy was put there). It has them now, and no step was "
                "taken. Copy the directories to their machines as you would after a step, then "
                "run this command again"
            )
        keys = self.keys
        if check is not None:
            check(
                replace(
                    keys,
                    voter=keys.voter if voter else None,
                    stream=keys.stream if stream else None,
                )
            )
        steps: list[str] = []
        if voter and keys.voter is not None:
            ring, step = _next_step(keys.voter)
            keys, steps = replace(keys, voter=ring), [*steps, f"voter key: {step}"]
        if stream and keys.stream is not None:
            ring, step = _next_step(keys.stream)
            keys, steps = replace(keys, stream=ring), [*steps, f"stream key: {step}"]
        self._write_keys(holders, keys)
        self.save_keys(keys)
        return "; ".join(steps)

    def _write_keys(self, holders: Sequence[tuple[Path, Holder]], keys: Keys) -> bool:
        """Write to each certificate holder's folder those datagram ``keys`` that the holder needs,
        and return whether any file changed. All checks run before the first write."""
        due = {}
        for path, holder in holders:
            place = path.parent / KEYS_FILE
            text = keys_text(self._keys_of(holder.grant, path.parent, keys))
            if not exists(place) or _read(place) != text.encode():
                due[place] = text
        for place, text in due.items():
            _protect_holder(place.parent, self.folder.parent)
            _write_private(place, text)
        return bool(due)

    def save_keys(self, keys: Keys) -> None:
        """Save ``keys`` as the datagram keys to issue from now on. Raises ``OSError``."""
        _write_private(self.folder / KEYS_FILE, keys_text(keys))
        self.keys = keys


def _why_reserved(grant: Grant) -> str:
    """The reason why the role of ``grant`` may not have the name of ``grant``, or "" if there is
    none. Some names are reserved, because processes find their credentials by these names.
    """
    named = re.fullmatch(r"(voter)-\d+|listener|admin", grant.name)
    role = named and (named[1] or named[0])
    if role in (None, grant.role):
        return ""
    return f"the name {grant.name!r} is reserved for the role {role}. Choose another name"


def _read(path: Path) -> bytes:
    return read_regular(path)[0]


def revoked_here(folder: Path) -> frozenset[str]:
    """The serials of all revoked certificates that the authority's ``folder`` knows. Raises
    :class:`ConfigError` if a file is damaged, and ``OSError``."""
    # An earlier version overwrites REVOKED_FILE with the cluster's list, which may be shorter.
    serials = frozenset(_read_needed(folder))
    with suppress(FileNotFoundError):
        serials |= _read_revoked(folder / REVOKED_FILE)
    return serials


def _read_revoked(path: Path) -> frozenset[str]:
    try:
        return revoked_serials(_read(path).decode(errors="replace"))
    except ConfigError as error:
        raise ConfigError(
            f"{path} is damaged. Move the file away, and repeat a `trex cert revoke`"
        ) from error


def _read_needed(folder: Path) -> dict[str, int]:
    try:
        return msgspec.json.decode(_read(folder / NEEDED_FILE), type=dict[str, int])
    except FileNotFoundError:
        return {}
    except ValueError as error:
        raise ConfigError(f"{folder / NEEDED_FILE} is damaged. Remove the file") from error


def _signs(folder: Path) -> bool:
    """True if ``folder`` holds a signing key, even in a damaged file."""
    try:
        return b"signing" in _read(folder / KEYS_FILE)
    except FileNotFoundError:
        return False


def _signing_of(folder: Path) -> bytes:
    try:
        return parse_keys(_read(folder / KEYS_FILE).decode(), str(folder / KEYS_FILE)).signing
    except FileNotFoundError:
        return b""


def make_authority(base: Path, cluster: ClusterConfig) -> Authority:
    """Create an authority for ``cluster`` in ``base``, the folder of its cluster file. Issue
    credentials for each voter, ``listener`` and ``admin``. Raises :class:`ConfigError` if an
    authority exists, and ``OSError``."""
    folder = base / AUTHORITY_FOLDER
    if exists(folder / AUTHORITY_KEY_FILE):
        raise ConfigError(f"{folder} exists already, so nothing was written")
    key = Ed25519PrivateKey.generate()
    certificate = _authority_certificate(_name(f"trex {cluster.name}"), key)
    cluster_id = cluster.cluster_id_bytes
    signing = {voter: secrets.token_bytes(KEY_BYTES) for voter in cluster.voter_ids}
    public = {voter: Signer(own, cluster_id, voter).public for voter, own in signing.items()}
    keys = Keys(public, _new_ring(), _new_ring())
    _folder(folder)
    keep_from_git(base, (AUTHORITY_FOLDER, FOLDER))
    _write_private(folder / AUTHORITY_FILE, certificate.public_bytes(Encoding.PEM))
    _write_private(folder / AUTHORITY_KEY_FILE, _pem(key))
    made = Authority(folder, cluster_id, certificate, key, keys)
    made.save_keys(keys)
    for voter, own in signing.items():
        place = base / FOLDER / voter_name(voter)
        _folder(place.parent)
        _folder(place)
        _write_private(place / KEYS_FILE, keys_text(replace(keys, signing=own)))
        made.issue(Grant(voter_name(voter), "voter"), place)
    made.issue(Grant("listener", "listener"), base / FOLDER / "listener")
    made.issue(Grant("admin", "admin"), base / FOLDER / "admin")
    return made


def _next_step(ring: KeyRing) -> tuple[KeyRing, str]:
    """The encryption keys ``ring`` after the next step of a key rotation, and a description of that
    step."""
    newest = ring.keys[-1]
    if len(ring.keys) == 1:
        new = Key(next_epoch(ring), secrets.token_bytes(KEY_BYTES))
        words = (
            f"step 1 of 3: processes can decrypt with key {new.epoch}, and encrypt with "
            f"{newest.epoch}"
        )
        return KeyRing((newest, new)), words
    if ring.keys[0].epoch != (ring.keys[1].epoch % EPOCH_MAX) + 1:
        words = f"step 2 of 3: processes encrypt with key {newest.epoch}, and can decrypt with both"
        return KeyRing((newest, *ring.keys[:-1])), words
    return KeyRing((ring.first,)), f"step 3 of 3: only key {ring.first.epoch} is left"


def _new_ring() -> KeyRing:
    return KeyRing((Key(FIRST_EPOCH, secrets.token_bytes(KEY_BYTES)),))


def read_authority(base: Path, cluster: ClusterConfig) -> Authority:
    """Load the authority beside the cluster file in ``base``. Raises :class:`ConfigError` if a file
    is missing or damaged, or if other users have access to the keys."""
    folder = base / AUTHORITY_FOLDER
    return Authority(folder, cluster.cluster_id_bytes, *_read_files(folder))


def _read_files(folder: Path) -> tuple[x509.Certificate, Ed25519PrivateKey, Keys]:
    try:
        for name in (AUTHORITY_KEY_FILE, KEYS_FILE):
            found = (folder / name).stat()
            why = why_exposed(found.st_mode, found.st_uid, os.getuid())
            if why:
                raise ConfigError(f"{folder / name}: {why}. {how_to_own(folder)}")
        certificate = x509.load_pem_x509_certificate(_read(folder / AUTHORITY_FILE))
        key = load_pem_private_key(_read(folder / AUTHORITY_KEY_FILE), None)
        keys = parse_keys(_read(folder / KEYS_FILE).decode(), str(folder / KEYS_FILE))
    except PermissionError as error:
        why = f"{folder} cannot be read: {error.strerror}"
        raise ConfigError(f"{why}. {how_to_own(folder)}") from error
    except OSError as error:
        raise ConfigError(
            f"{folder} cannot be read: {error.strerror}. Run this command where `trex init` made "
            "the cluster, or copy its authority folder here"
        ) from error
    except (ValueError, TypeError) as error:
        if isinstance(error, ConfigError):
            raise
        raise ConfigError(f"{folder}: a certificate or key in it cannot be read") from None
    if not isinstance(key, Ed25519PrivateKey) or key.public_key() != certificate.public_key():
        raise ConfigError(f"{folder}: {AUTHORITY_KEY_FILE} is not the key of {AUTHORITY_FILE}")
    return certificate, key, keys


def read_holders(base: Path, cluster_id: bytes) -> Sequence[tuple[Path, Holder]]:
    """The path and holder of every certificate in the credentials folder of ``base``, sorted by
    folder name. Raises :class:`ConfigError` if a certificate cannot be read."""
    return _holders(_held_files(base), cluster_id)


def _held_files(base: Path) -> list[Path]:
    """The certificates in the credentials folder of ``base``, except in other users' folders."""
    found = []
    with suppress(PermissionError):
        for folder in matching(base / FOLDER, "*"):
            with suppress(PermissionError):
                if exists(folder / CERTIFICATE_FILE):
                    found.append(folder / CERTIFICATE_FILE)
    return found


def serials_of(base: Path, who: str, cluster_id: bytes) -> set[str]:
    """The serial numbers of the certificates that ``who`` refers to.

    These are the serials of all certificates that the authority in ``base`` issued to the name
    ``who``, and of the certificate in the folder of that name. If there are none and ``who`` is a
    serial, the result is that serial. An unknown name gives an empty set. Raises
    :class:`ConfigError` if a certificate cannot be read.
    """
    found = {holder.serial for holder in _issued(base, cluster_id) if holder.grant.name == who}
    for path, holder in read_holders(base, cluster_id):
        if who in (path.parent.name, holder.grant.name):
            found.add(holder.serial)
    serial = who.lower().lstrip("0")
    if not found and _SERIAL.fullmatch(serial):
        found.add(serial)
    return found


def serials_known(base: Path, cluster_id: bytes) -> set[str]:
    """The serials of all certificates that the authority in ``base`` issued, or that are in a
    folder there. Raises :class:`ConfigError` if a certificate cannot be read."""
    here = [holder for _, holder in read_holders(base, cluster_id)]
    return {holder.serial for holder in (*_issued(base, cluster_id), *here)}


def _issued(base: Path, cluster_id: bytes) -> Sequence[Holder]:
    found = _holders(matching(base / AUTHORITY_FOLDER / ISSUED_FOLDER, "*.pem"), cluster_id)
    return [holder for _, holder in found]


def _holders(paths: Iterable[Path], cluster_id: bytes) -> Sequence[tuple[Path, Holder]]:
    found = []
    for path in sorted(paths):
        try:
            found.append((path, holder_of(_read(path), cluster_id)))
        except (OSError, ConfigError) as error:
            raise ConfigError(f"{path}: {error}. Move it away, or issue it again") from error
    return found
