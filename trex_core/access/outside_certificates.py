"""Parses the fields that trust rules need from an external CA's certificates, and from CA
bundles."""

from __future__ import annotations

from typing import Final

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from trex_paxos.core.access.chains import UNREADABLE, Chain
from trex_paxos.core.access.issuers import Authority
from trex_paxos.core.cluster import ConfigError

_ROLE_SCHEME: Final = "trex:"


class OutsideCertificate(msgspec.Struct, frozen=True):
    """A certificate that the cluster's authority has not signed. The names are as the issuer wrote
    them, and may contain any character. Times are seconds since 1970."""

    chain: Chain
    """The chain that TLS has verified; empty for a certificate that was read from a file."""
    issuer: str
    dns_names: tuple[str, ...]
    uris: tuple[str, ...]
    common_names: tuple[str, ...]
    not_before_s: int
    not_after_s: int
    is_authority: bool
    is_for_clients: bool
    is_for_servers: bool
    issuers: tuple[Authority, ...] = ()
    """The authorities above a process's own certificate, as far as its file has them."""

    @property
    def names(self) -> tuple[str, ...]:
        """All names, each once."""
        return tuple(dict.fromkeys(self.dns_names + self.uris + self.common_names))

    @property
    def claims_role(self) -> bool:
        """True if the certificate says that its holder has a role in a TRex cluster."""
        return any(uri.lower().startswith(_ROLE_SCHEME) for uri in self.uris)


def outside_certificate(der: bytes, chain: Chain = ()) -> OutsideCertificate:
    """Read the certificate ``der``, for which TLS has verified ``chain``. Raises
    :class:`ConfigError` if the certificate cannot be read."""
    try:
        read = x509.load_der_x509_certificate(der)
        extensions = {type(each.value): each.value for each in read.extensions}
        common_names = read.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        issuer = read.issuer.rfc4514_string()
    except UNREADABLE as error:
        raise ConfigError("the certificate cannot be read") from error
    names = extensions.get(x509.SubjectAlternativeName) or x509.GeneralNames([])
    assert isinstance(names, x509.SubjectAlternativeName | x509.GeneralNames)
    uses = extensions.get(x509.ExtendedKeyUsage)
    assert uses is None or isinstance(uses, x509.ExtendedKeyUsage)
    constraints = extensions.get(x509.BasicConstraints)
    return OutsideCertificate(
        chain,
        issuer,
        dns_names=tuple(names.get_values_for_type(x509.DNSName)),
        uris=tuple(names.get_values_for_type(x509.UniformResourceIdentifier)),
        common_names=tuple(str(each.value) for each in common_names),
        not_before_s=int(read.not_valid_before_utc.timestamp()),
        not_after_s=int(read.not_valid_after_utc.timestamp()),
        is_authority=isinstance(constraints, x509.BasicConstraints) and constraints.ca,
        is_for_clients=uses is None or ExtendedKeyUsageOID.CLIENT_AUTH in uses,
        is_for_servers=uses is None or ExtendedKeyUsageOID.SERVER_AUTH in uses,
    )


def certificates_of(pem: bytes) -> tuple[bytes, ...]:
    """The certificates in ``pem``, as DER. Raises :class:`ConfigError` if there is none, or one
    cannot be read."""
    try:
        found = x509.load_pem_x509_certificates(pem)
        for each in found:
            each.subject.rfc4514_string()  # a name is parsed only at its first use
    except UNREADABLE as error:
        raise ConfigError("it contains no PEM certificate, or a damaged one") from error
    return tuple(each.public_bytes(Encoding.DER) for each in found)


def subject_of(der: bytes) -> str:
    """The subject of a certificate that :func:`certificates_of` has returned."""
    return x509.load_der_x509_certificate(der).subject.rfc4514_string()
