"""Tracks which certificates are in use and will expire soon. This module is pure: callers pass in
the wall-clock time.

:func:`is_due` decides whether a certificate is *due* for renewal. Each process checks its own
certificates and reports the result, so neither an old report nor the reader's clock can cause a
warning.

Only certificates that are due are recorded, so the record is empty on a healthy cluster. Several
programs may share a certificate name and be renewed at different times. A renewal therefore clears
only the *earlier* uses of the old certificate, and the warning returns if it is used again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple, Protocol

from msgspec.structs import replace

from trex_paxos.core.wire.messages import CertificateUse, EndingCertificate, ListenerReport

CERTIFICATE_WARN_S: Final = 30 * 86400
"""No certificate is due earlier than this many seconds before it expires."""
DAYS: Final = 365
"""How long a certificate of the cluster's authority is valid by default, in days."""
BACKDATED_S: Final = 600
"""The cluster's authority backdates a certificate by this many seconds, because clocks differ."""
UNUSED_MS: Final = 25 * 3_600_000
"""A certificate is forgotten after this time without a use. A daily job stays known."""
UNUSED_RENEWED_MS: Final = 2 * 3_600_000
"""Replaces UNUSED_MS once a newer certificate of that name was seen. An hourly job stays known."""
UNUSED_OUTSIDE_MS: Final = 60_000
"""Replaces both for a certificate of another authority, whose machine may be gone for good."""
NAMES_MAX: Final = 256
"""Maximum number of recorded names. The names whose certificates expire first are kept."""
PER_NAME_MAX: Final = 4
"""Maximum number of recorded certificates of one name. The most recently used are kept."""
NAMED_MAX: Final = 8
"""Maximum number of certificates that a status or a tool names."""
SHORT_NAME_BYTES: Final = 64
"""Maximum length of a certificate's name in a datagram of the stream."""


class Dated(Protocol):
    """The dates of a certificate, in seconds since 1970, and who has issued it."""

    @property
    def not_before_s(self) -> int:
        """When the certificate begins."""

    @property
    def not_after_s(self) -> int:
        """When the certificate expires."""

    @property
    def is_outside(self) -> bool:
        """True if the certificate is of another authority than the cluster's."""


class Standing(NamedTuple):
    """When a certificate expires (0: there is none), and whether it is due for renewal."""

    until_s: int = 0
    is_due: bool = False
    is_outside: bool = False


def lifetime_days(certificate: Dated) -> int:
    """For how many days the cluster's authority issued ``certificate``: to the nearest day, and at
    least 1."""
    return max(1, round((certificate.not_after_s - certificate.not_before_s - BACKDATED_S) / 86400))


def is_due(certificate: Dated, now_s: float) -> bool:
    """True if ``certificate`` should have been renewed by now.

    One of the cluster is due in the last third of its life. Other authorities renew as late as nine
    tenths, so theirs are due in the last twentieth. That leaves room for their backdating.
    """
    life_s = certificate.not_after_s - certificate.not_before_s
    last_part_s = life_s / 20 if certificate.is_outside else max(0, life_s - BACKDATED_S) / 3
    return certificate.not_after_s - now_s < min(last_part_s, CERTIFICATE_WARN_S)


def is_issuer_due(not_before_s: int, not_after_s: int, issued: Dated, now_s: float) -> bool:
    """True if an authority with these dates, above the certificate ``issued``, should have been
    renewed by now.

    It is due in the last twentieth of its life. But an issuer may stop as soon as a new certificate
    would outlast it. So it is also due in its last third, once two more would not fit.
    """
    life_s, issued_life_s = not_after_s - not_before_s, issued.not_after_s - issued.not_before_s
    last_part_s = max(life_s / 20, min(life_s / 3, 2 * issued_life_s))
    return 0 < not_after_s - now_s < min(last_part_s, CERTIFICATE_WARN_S)


def standing_of(certificate: Dated, now_s: float) -> Standing:
    """Judge ``certificate``."""
    return Standing(certificate.not_after_s, is_due(certificate, now_s), certificate.is_outside)


def is_reported_due(until_s: int, reported: bool | None, now_s: float) -> bool:
    """True if a certificate that expires at ``until_s`` (0: unknown) is due, as its holder has
    ``reported``. With None, only the time until the expiry counts."""
    if reported is None:
        return 0 < until_s < now_s + CERTIFICATE_WARN_S
    return reported or 0 < until_s <= now_s


def most_urgent(standings: Iterable[Standing]) -> Standing:
    """The certificate that expires first among those that are due, or else among all."""
    known = (each for each in standings if each.until_s)
    return min(known, key=lambda each: (not each.is_due, each.until_s), default=Standing())


def first_to_end(found: Iterable[EndingCertificate]) -> tuple[EndingCertificate, ...]:
    """The NAMED_MAX holders whose certificates expire first, in that order, and each
    holder once.
    """
    first: dict[tuple[str, str], EndingCertificate] = {}
    for each in sorted(found, key=lambda each: (each.until_s, each.unused_s, each.name)):
        first.setdefault((each.kind, each.name), each)
    return tuple(first.values())[:NAMED_MAX]


def of_listener(report: ListenerReport, now_ms: int) -> Iterator[EndingCertificate]:
    """The certificates in a listener's report that are due for renewal."""
    now_s = now_ms // 1000
    own_s, port_s = report.certificate_until_s, report.port_certificate_until_s
    if is_reported_due(own_s, report.is_certificate_due, now_s):
        yield EndingCertificate(
            "listener", report.name, own_s, is_outside=report.is_certificate_outside
        )
    if port_s != own_s and is_reported_due(port_s, report.is_port_certificate_due, now_s):
        yield EndingCertificate("port", report.name, port_s)
    if report.caller_until_s:
        yield EndingCertificate("caller", report.caller, report.caller_until_s)


def _is_in_use(use: CertificateUse, now_ms: int) -> bool:
    unused_ms_max = UNUSED_RENEWED_MS if use.renewed_ms else UNUSED_MS
    return use.used_ms > use.renewed_ms and now_ms - use.used_ms <= unused_ms_max


def _is_recent(use: CertificateUse, now_ms: int) -> bool:
    # abs(): a clock that was far ahead for a while must not leave a warning for ever.
    return abs(now_ms - use.used_ms) <= (UNUSED_OUTSIDE_MS if use.is_outside else UNUSED_MS)


class CertificateUses:
    """The recent uses of certificates that are due for renewal."""

    def __init__(self) -> None:
        self._uses: dict[str, dict[int, CertificateUse]] = {}
        """The uses by the name in the certificate, and then by the certificate's expiry."""
        self._turn = 0

    def used(self, name: str, standing: Standing, now_ms: int, *, replaces_s: int = 0) -> None:
        """Record that a program uses a certificate of ``name``.

        ``replaces_s`` is the expiry of the certificate that the same program had before, if known.
        """
        until_s = standing.until_s
        for old in tuple(self._uses.get(name, {}).values()):
            # A renewal for fewer days may end before the old certificate.
            is_newer = until_s > old.until_s or (until_s < old.until_s and not standing.is_due)
            is_first_sight = is_newer and until_s > old.newest_until_s
            if is_first_sight or old.until_s == replaces_s != until_s:
                self.merge(replace(old, newest_until_s=until_s, renewed_ms=now_ms))
        if standing.is_due:
            self.merge(CertificateUse(name, until_s, now_ms, is_outside=standing.is_outside))

    def merge(self, use: CertificateUse) -> None:
        """Add ``use``, which may come from another voter. The order of calls does not matter.

        A new name is ignored while twice NAMES_MAX names are known. Of each name, only the
        PER_NAME_MAX certificates that were used last are kept.
        """
        if use.name not in self._uses and len(self._uses) >= 2 * NAMES_MAX:
            return  # until `forget` has made space
        of_name = self._uses.setdefault(use.name, {})
        known = of_name.get(use.until_s, use)
        of_name[use.until_s] = replace(
            use,
            used_ms=max(use.used_ms, known.used_ms),
            newest_until_s=max(use.newest_until_s, known.newest_until_s),
            renewed_ms=max(use.renewed_ms, known.renewed_ms),
        )
        if len(of_name) > PER_NAME_MAX:
            del of_name[min(of_name.values(), key=lambda each: each.used_ms).until_s]

    def forget(self, now_ms: int) -> None:
        """Drop old uses, and the names beyond NAMES_MAX. Call this about once a second."""
        recent = [each for each in self._all() if _is_recent(each, now_ms)]
        recent.sort(key=lambda each: (not _is_in_use(each, now_ms), each.until_s))
        self._uses = {}
        for each in recent:
            if each.name in self._uses or len(self._uses) < NAMES_MAX:
                self._uses.setdefault(each.name, {})[each.until_s] = each

    def ending(self, kind: str, now_ms: int) -> tuple[EndingCertificate, ...]:
        """The certificates in use that expire first.

        ``kind`` is as in :class:`EndingCertificate`.
        """
        return first_to_end(
            EndingCertificate(
                kind,
                each.name,
                each.until_s,
                unused_s=max(0, now_ms - each.used_ms) // 1000,
                is_outside=each.is_outside,
            )
            for each in self._all()
            if _is_in_use(each, now_ms)
        )

    def next_page(self) -> tuple[CertificateUse, ...]:
        """The next uses, at most NAMED_MAX, to send to the other voters. Successive pages cover all
        uses.
        """
        uses = self._all()
        if self._turn >= len(uses):
            self._turn = 0
        first, self._turn = self._turn, self._turn + NAMED_MAX
        return tuple(uses[first : self._turn])

    def _all(self) -> list[CertificateUse]:
        return [use for of_name in self._uses.values() for use in of_name.values()]
