"""What a port reads in certificates, beside the grant of a caller of the cluster."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from trex_paxos.core.access import NAME_CHARS_MAX, Grant, holder_of
from trex_paxos.core.access.chains import ChainLink
from trex_paxos.core.access.outside import OutsideRules
from trex_paxos.core.access.outside_certificates import certificates_of, outside_certificate
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.credentials import own_files
from trex_paxos.runtime.files import read_regular
from trex_paxos.runtime.http.current import stamp_of
from trex_paxos.runtime.http.errors import not_caught_up


class Foreigner(NamedTuple):
    """The holder of a certificate of another authority. ``name`` is the certificate's common name;
    "" unless there is exactly one common name, and a user can have that name."""

    name: str
    not_after_s: float


@lru_cache(4096)
def foreigner_of(certificate: bytes, authority: bytes, cluster_id: bytes) -> Foreigner | None:
    """The foreign holder of ``certificate`` (DER); None if the cluster's ``authority`` (PEM) has
    signed the certificate. Only that signature counts: another authority can write any issuer.
    Raises :class:`ConfigError` if the certificate is unreadable, or is of another authority but
    names a role of this cluster."""
    try:
        read = x509.load_der_x509_certificate(certificate)
        names = read.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    except (ValueError, x509.InvalidVersion) as error:
        raise ConfigError("the certificate cannot be read") from error
    for own in x509.load_pem_x509_certificates(authority):
        with suppress(ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
            read.verify_directly_issued_by(own)
            return None
    try:
        holder_of(certificate, cluster_id)
    except ConfigError:
        name = str(names[0].value) if len(names) == 1 else ""
        is_usable = name.isprintable() and len(name) <= NAME_CHARS_MAX
        return Foreigner(name if is_usable else "", read.not_valid_after_utc.timestamp())
    raise ConfigError("the certificate names a role of the cluster, but is of another authority")


class Ceiling:
    """The rights of the listener's write credentials in ``folder``. ``rules`` returns the rules
    that give rights to a certificate of another authority."""

    def __init__(
        self, folder: Path, cluster_id: bytes, rules: Callable[[], OutsideRules | None]
    ) -> None:
        self._folder = folder
        self._cluster_id = cluster_id
        self._rules = rules
        self._sources: tuple[object, ...] = ()
        self._grant: Grant | None = None

    def __call__(self) -> Grant | None:
        """The newest rights that could be read; None if the certificate has never been usable.
        Raises ``RefusedError`` if the rights rest on rules that are not known yet."""
        file, rules = self._folder / own_files(self._folder).certificate, self._rules()
        if (sources := (stamp_of(file), rules)) != self._sources:
            with suppress(OSError, ConfigError):  # the writer logs the error
                self._grant = self._grant_in(read_regular(file)[0], rules)
                self._sources = sources
        return self._grant

    def _grant_in(self, pem: bytes, rules: OutsideRules | None) -> Grant | None:
        # No TLS has verified this chain. That is enough for a limit, which only takes rights away.
        chain = tuple(ChainLink(each, math.inf) for each in certificates_of(pem))
        certificate = outside_certificate(chain[0].der, chain)
        if certificate.claims_role:
            return holder_of(pem, self._cluster_id).grant
        if rules is None:
            raise not_caught_up()
        holder = rules.holder_for(certificate, time.time())
        return self._grant if holder.refusal else holder.grant
