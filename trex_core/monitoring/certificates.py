"""Which certificates are in use and expire soon. Pure: callers pass the wall clock.

Only certificates within CERTIFICATE_WARN_S of their expiry are recorded, so for most of the year
the record is empty. Several programs may share a name, and be renewed at different times. So a
renewal only cancels the *earlier* uses of the old certificate: one further use brings the warning
back.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.wire.messages import CertificateUse, EndingCertificate, ListenerReport

CERTIFICATE_WARN_S: Final = 30 * 86400
"""Seconds before a certificate expires at which logs, status, doctor and dashboard start to
warn."""
UNUSED_MS: Final = 25 * 3_600_000
"""A certificate is forgotten after this time without a use. A daily job stays known."""
UNUSED_RENEWED_MS: Final = 2 * 3_600_000
"""Replaces UNUSED_MS once a newer certificate of that name was seen. An hourly job stays known."""
NAMES_MAX: Final = 256
"""Maximum number of recorded names. The names whose certificates expire first are kept."""
PER_NAME_MAX: Final = 4
"""Maximum number of recorded certificates of one name. The most recently used are kept."""
NAMED_MAX: Final = 8
"""Maximum number of certificates that a status or a tool names."""
SHORT_NAME_BYTES: Final = 64
"""Maximum length of a certificate's name in a datagram of the stream."""


def is_ending(until_s: int, now_ms: int) -> bool:
    """True if a certificate that is valid until ``until_s`` (seconds since 1970; 0: unknown) is due
    for renewal: less than CERTIFICATE_WARN_S are left.
    """
    return 0 < until_s < now_ms // 1000 + CERTIFICATE_WARN_S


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
    presents_own = report.port_certificate_until_s == report.certificate_until_s
    for kind, name, until_s in (
        ("listener", report.name, report.certificate_until_s),
        ("port", report.name, 0 if presents_own else report.port_certificate_until_s),
        ("caller", report.caller, report.caller_until_s),
    ):
        if is_ending(until_s, now_ms):
            yield EndingCertificate(kind, name, until_s)


def _is_in_use(use: CertificateUse, now_ms: int) -> bool:
    unused_ms_max = UNUSED_RENEWED_MS if use.renewed_ms else UNUSED_MS
    return use.used_ms > use.renewed_ms and now_ms - use.used_ms <= unused_ms_max


class CertificateUses:
    """The recent uses of certificates that are due for renewal."""

    def __init__(self) -> None:
        self._uses: dict[str, dict[int, CertificateUse]] = {}
        """The uses by the name in the certificate, and then by the certificate's expiry."""
        self._turn = 0

    def used(self, name: str, until_s: int, now_ms: int, *, replaces_s: int = 0) -> None:
        """Record that a program uses the certificate of ``name`` that expires at ``until_s``.

        ``replaces_s`` is the expiry of the certificate that the same program had before, if known.
        """
        for old in tuple(self._uses.get(name, {}).values()):
            is_first_sight = until_s > max(old.until_s, old.newest_until_s)
            if is_first_sight or old.until_s == replaces_s != until_s:
                self.merge(replace(old, newest_until_s=until_s, renewed_ms=now_ms))
        if is_ending(until_s, now_ms):
            self.merge(CertificateUse(name, until_s, now_ms))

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
        # abs(): a clock that was far ahead for a while must not leave a warning for ever.
        recent = [each for each in self._all() if abs(now_ms - each.used_ms) <= UNUSED_MS]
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
            EndingCertificate(kind, each.name, each.until_s, max(0, now_ms - each.used_ms) // 1000)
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
