"""Defines a *grant*: the identity and permissions that a certificate gives to its holder.

This module also encodes a grant as the URI in a certificate, and parses the list of revoked
certificates.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import Final, Literal, TypeAlias, get_args
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

import msgspec
from cryptography import x509

from trex_paxos.core.access.chains import UNREADABLE
from trex_paxos.core.access.outside_certificates import OutsideCertificate
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.errors import quoted
from trex_paxos.core.metadata.commands import ConfigEntry, range_of

Role: TypeAlias = Literal["voter", "listener", "reader", "writer", "admin"]
ROLES: Final[tuple[Role, ...]] = get_args(Role)
SCHEME: Final = "trex"
PREFIXES_MAX: Final = 32
"""Maximum number of prefixes in one certificate, for writing and for reading each."""
PREFIX_CHARS_MAX: Final = 256
NAME_CHARS_MAX: Final = 128
_FOLLOWS: Final = ("follow", "1")

RESERVED_PREFIX: Final = "trex/"
"""Prefix of the cluster's own keys. Only an admin may change them."""
REVOKED_KEY: Final = RESERVED_PREFIX + "revoked"
"""The key of the revocation list: a JSON array of the serials of all revoked certificates."""


class Grant(msgspec.Struct, frozen=True):
    """The identity and permissions that the cluster's authority gives to a holder. ``prefixes``
    limit what a writer may change, and ``read_prefixes`` what a reader or writer may read; without
    any, there is no such limit. A writer that ``follows`` also has the rights of a listener."""

    name: str
    role: Role
    prefixes: tuple[str, ...] = ()
    read_prefixes: tuple[str, ...] = ()
    follows: bool = False
    rule: str = ""
    """The rule that has given these rights to a certificate of another authority (``outside``)."""

    def __post_init__(self) -> None:
        if not 0 < len(self.name) <= NAME_CHARS_MAX or not self.name.isprintable():
            raise ConfigError(
                f"a name must have 1 to {NAME_CHARS_MAX} printable characters, not {self.name!r}"
            )
        if self.prefixes and self.role != "writer":
            raise ConfigError(f"only a writer can be limited by prefixes, not the role {self.role}")
        for prefixes in (self.prefixes, self.read_prefixes):
            if len(prefixes) > PREFIXES_MAX:
                raise ConfigError(
                    f"{len(prefixes)} prefixes are too many. The limit is {PREFIXES_MAX}"
                )
        for prefix in self.prefixes + self.read_prefixes:
            if not 0 < len(prefix) <= PREFIX_CHARS_MAX:
                raise ConfigError(
                    f"a prefix must have 1 to {PREFIX_CHARS_MAX} characters: {prefix!r}"
                )
            if any("\ud800" <= each <= "\udfff" for each in prefix):
                raise ConfigError(f"a prefix must be text in UTF-8, and {prefix!r} is not")
        if why := _why_senseless(self):
            raise ConfigError(why)

    @property
    def readable(self) -> tuple[str, ...] | None:
        """The prefixes of all that the holder may read; None without a limit on reading.

        These are the read prefixes and the write prefixes, ascending. No prefix in the result
        begins with another.
        """
        if not self.read_prefixes:
            return None
        kept: list[str] = []
        for prefix in sorted(self.read_prefixes + self.prefixes):
            if not kept or not prefix.startswith(kept[-1]):
                kept.append(prefix)
        return tuple(kept)

    @property
    def has_stream(self) -> bool:
        """True if the holder may receive the stream and download missed slots."""
        return self.follows or self.role in ("listener", "admin", "voter")


def _why_senseless(grant: Grant) -> str:
    """Why ``read_prefixes`` or ``follows`` contradict the rest of ``grant``; "" if they do not."""
    if grant.follows and grant.read_prefixes:
        return (
            "--follow cannot be combined with --read-prefix, because the stream contains all data. "
            "Leave out --follow, and watch through a listener's HTTP or etcd port"
        )
    if grant.follows and grant.role != "writer":
        return "--follow is only for the role writer. " + (
            "For a reader that receives the stream, use the role listener"
            if grant.role == "reader"
            else f"The role {grant.role} already receives the stream"
        )
    if grant.read_prefixes and grant.role not in ("reader", "writer"):
        return (
            f"--read-prefix is only for readers and writers. The role {grant.role} receives the "
            "stream, which contains all data"
        )
    if grant.read_prefixes and grant.role == "writer" and not grant.prefixes:
        return (
            "a writer with --read-prefix needs --prefix too, because a writer can read everything "
            "that it can write. Add --prefix, or use the role reader"
        )
    return ""


def may_read(grant: Grant, name: str) -> bool:
    """True if ``grant`` may read the key, member, lock or election called ``name``."""
    return not grant.read_prefixes or name.startswith(grant.read_prefixes + grant.prefixes)


def cut(grant: Grant, start: str, end: str) -> tuple[tuple[str, str], ...]:
    """The readable parts of the range of names from ``start`` to before ``end``, ascending.

    Each part is a non-empty (start, end) range. An end of "" means no upper bound.
    """
    return tuple(parts_within(grant.readable or ("",), start, end))


def parts_within(readable: Sequence[str], start: str, end: str) -> Iterator[tuple[str, str]]:
    """Yield the parts of the range of names from ``start`` to before ``end`` that begin with one of
    the prefixes ``readable``. As :func:`cut`, but the cost grows only with the parts that are
    taken.
    """
    for prefix in readable[max(0, bisect_right(readable, start) - 1) :]:
        if end and prefix >= end:
            return
        low, high = range_of(prefix, start, end)
        if not high or low < high:
            yield low, high


def why_unreadable(grant: Grant, what: str) -> str:
    """The error message for a read outside the prefixes that ``grant`` may read. ``what`` completes
    "may not read", as in "the key 'a'" or "the stream".
    """
    reach = ", ".join(map(repr, grant.readable or ()))
    limit = f"{grant.name!r} may only read what begins with {reach}, and not {what}"
    if grant.rule:
        return f"{limit}. {from_rule(grant)}"
    return (
        f"{limit}. To read that, use a certificate from `trex cert issue` (or a user from `trex "
        "user add`) with a different --read-prefix, or with --read-all"
    )


def from_rule(grant: Grant) -> str:
    """Advice for a holder whose rule gives too few rights, without a full stop."""
    return (
        f"These permissions come from the trust rule {grant.rule!r}, which `trex cert trust` can "
        "change"
    )


def issue_command(grant: Grant) -> str:
    """The shell command that issues a certificate for ``grant``."""
    limits = "".join(f"--prefix {quoted(prefix)} " for prefix in grant.prefixes)
    limits += "".join(f"--read-prefix {quoted(prefix)} " for prefix in grant.read_prefixes)
    if grant.follows:
        limits += "--follow "
    elif grant.prefixes and not grant.read_prefixes:
        limits += "--read-all "
    if any(prefix[-1:].isalnum() for prefix in (*grant.prefixes, *grant.read_prefixes)):
        limits += "--force "  # a new cluster does not know the name yet
    return f"trex cert issue --role {grant.role} {limits}{quoted(grant.name)}"


def why_no_stream(grant: Grant) -> str:
    """Why ``grant`` may neither receive the stream nor download the log, and how to get that right;
    "" if the grant has the right.
    """
    if grant.has_stream:
        return ""
    if grant.rule:
        return (
            f"{grant.name!r} may not receive the stream, which needs the role listener, or a "
            f"writer with --follow. {from_rule(grant)}"
        )
    command = "trex cert issue --role listener NAME"
    # Do not advise lifting a limit that was chosen with --read-prefix.
    if grant.role == "writer" and grant.read_prefixes in ((), grant.prefixes):
        command = issue_command(msgspec.structs.replace(grant, read_prefixes=(), follows=True))
        command += " --read-all" if grant.read_prefixes else ""
    if grant.read_prefixes:
        return (
            f"{grant.name!r} has the role {grant.role} with a limit on reading, so it may not "
            "receive the stream, which contains all data. Watch through a listener's HTTP or etcd "
            f"port, or use credentials that may read all data: `{command}`"
        )
    lacks = f"{grant.name!r} has the role {grant.role}. To receive the stream, it needs"
    follow = ", or --follow" if grant.role == "writer" else ""
    return f"{lacks} the role listener{follow}: `{command}`"


def uri_of(grant: Grant, cluster_id: bytes) -> str:
    """The URI that encodes ``grant`` in a certificate of the cluster."""
    pairs = [("prefix", prefix) for prefix in grant.prefixes]
    pairs += [("read", prefix) for prefix in grant.read_prefixes]
    pairs += [_FOLLOWS] if grant.follows else []
    query = urlencode(pairs, quote_via=quote, safe="")
    uri = f"{SCHEME}://{cluster_id.hex()}/{grant.role}/{quote(grant.name, safe='')}"
    return f"{uri}?{query}" if query else uri


def grant_of(uris: Sequence[str], cluster_id: bytes) -> Grant:
    """Decode the grant in the URIs of a certificate. Raises :class:`ConfigError` unless there is
    exactly one grant, and that grant is valid for this cluster."""
    ours = [uri for uri in uris if uri.startswith(f"{SCHEME}://")]
    if len(ours) != 1:
        raise ConfigError(
            "the certificate must contain exactly one TRex role, but has none or several"
        )
    try:
        parts = urlsplit(ours[0])
        role, name = parts.path.removeprefix("/").split("/")
        query = parse_qsl(parts.query, keep_blank_values=True, strict_parsing=bool(parts.query))
        # An unknown key may be a limit that this release cannot enforce.
        good = all(pair[0] in ("prefix", "read") or pair == _FOLLOWS for pair in query)
        good = good and not parts.fragment
        good = good and "/" not in unquote(name)  # a slash marks a holder of another authority
        # urlsplit leaves out control characters instead of refusing them.
        good = good and ours[0].isascii() and ours[0].isprintable()
    except ValueError:
        good = False
    if not good:
        raise ConfigError("the role in the certificate cannot be understood")
    if parts.netloc != cluster_id.hex():
        raise ConfigError("the certificate belongs to another cluster")
    known = next((each for each in ROLES if each == role), None)
    if known is None:
        raise ConfigError(
            "the certificate's role is unknown: it is invalid, or comes from a newer version of "
            "TRex"
        )
    writes, reads = (tuple(v for k, v in query if k == key) for key in ("prefix", "read"))
    return Grant(unquote(name), known, writes, reads, _FOLLOWS in query)


class Holder(msgspec.Struct, frozen=True):
    """The content of a certificate: the ``grant``, the validity period in seconds since 1970, and
    the ``serial`` number in hexadecimal, by which the certificate can be revoked.
    """

    grant: Grant
    serial: str
    not_before_s: int
    not_after_s: int
    is_outside: bool = False
    """True if the certificate is of another authority than the cluster's."""
    certificate: OutsideCertificate | None = None
    """What such a certificate says, so that changed rules can be applied to an open connection."""
    refusal: str = ""
    """Why no rule admits such a certificate; "" for a holder with rights."""


def holder_of(certificate: bytes, cluster_id: bytes) -> Holder:
    """The grant, serial number and period of validity of a certificate in PEM or DER. The signature
    is not checked here: the caller must know that the cluster's authority has made it. Raises
    :class:`ConfigError` if the bytes are not a certificate of this cluster.
    """
    try:
        if certificate.lstrip().startswith(b"-----BEGIN"):
            read = x509.load_pem_x509_certificate(certificate)
        else:
            read = x509.load_der_x509_certificate(certificate)
        names = read.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
        begins, ends = read.not_valid_before_utc, read.not_valid_after_utc
    except (*UNREADABLE, x509.ExtensionNotFound) as error:
        raise ConfigError(
            "the certificate cannot be read, or has no subject alternative name"
        ) from error
    return Holder(
        grant_of(uris, cluster_id),
        f"{read.serial_number:x}",
        int(begins.timestamp()),
        int(ends.timestamp()),
    )


def voter_name(voter: int) -> str:
    """The name in the certificate of ``voter``."""
    return f"voter-{voter}"


def why_not_voter(grant: Grant, voter: int) -> str:
    """Why a certificate with ``grant`` does not prove that the holder is voter ``voter``; "" if the
    certificate proves that.
    """
    if grant.role == "voter" and grant.name == voter_name(voter):
        return ""
    return f"its certificate belongs to {grant.name!r} ({grant.role}), not to voter {voter}"


def voter_of(grant: Grant) -> int:
    """The id of the voter that ``grant`` belongs to, or 0 if the grant is not a voter's."""
    number = grant.name.removeprefix("voter-")
    good = grant.role == "voter" and number.isascii() and number.isdigit() and len(number) <= 5
    return int(number) if good else 0


class DamagedListError(ConfigError):
    """The list of revoked certificates cannot be read."""


def revoked_serials(text: str) -> frozenset[str]:
    """Parse the value of REVOKED_KEY into the serial numbers of the revoked certificates. Raises
    :class:`ConfigError` if the value is malformed.
    """
    try:
        return frozenset(msgspec.json.decode(text.encode(), type=list[str]))
    except (ValueError, UnicodeError) as error:
        why = f"{REVOKED_KEY} is not a JSON array of serials. `trex doctor` says how to repair it"
        raise DamagedListError(why) from error


def revoked_in(entry: ConfigEntry | None) -> frozenset[str]:
    """The serials in the entry of REVOKED_KEY; none if the key is absent. Raises
    :class:`ConfigError` if the value is malformed."""
    return frozenset() if entry is None else revoked_serials(entry.value)


def revoked_text(serials: frozenset[str]) -> str:
    """The inverse of :func:`revoked_serials`."""
    return msgspec.json.encode(sorted(serials)).decode()
