"""The wording that all tools use for a client's or listener's certificate that expires soon."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from trex_paxos.core.errors import quoted
from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.wire.messages import EndingCertificate, Status, VoterDigest
from trex_paxos.dashboard import fmt

NAME_BYTES_MAX: Final = 512
UNUSED_S_MIN: Final = 60
"""If a certificate has been unused for this long, the text says when it was last used."""
_COPY: Final = "A running process reads the new files by itself."
_ADVICE: Final = {
    "client": "Run `trex cert renew {name}` where the authority is, and copy the folder to every "
    f"program that has this name. {_COPY}",
    "listener": "Run the `trex cert renew` that `listener.certificate.ends` in the listener's log "
    f"gives, and copy the folder to that machine. {_COPY}",
    "port": "Replace the file that `port.certificate.ends` or `port.certificate.invalid` in the "
    "listener's log names. The new file is used without a restart.",
    "caller": "Run `trex cert renew {name}`, or ask the authority of --client-ca that has issued "
    "the certificate. Then the caller must connect with the new one.",
}
_OUTSIDE_ADVICE: Final = (
    "Another authority issues it. Check the program that renews it on that machine. The event "
    "`{kind}.certificate.ends` in the log there names the files."
)
_WHERE: Final = {"port": ", at its HTTP or etcd port", "caller": ", at a listener's port"}


class Words(NamedTuple):
    """What a tool says of one certificate. ``text`` follows ``subject`` in a sentence."""

    subject: str
    text: str
    advice: str


def end_in_words(left_s: int) -> str:
    """When a certificate with ``left_s`` seconds left ends: "ends in 3 d", "ended 5 min ago"."""
    span = fmt.age(abs(left_s) * 1_000)
    return f"ends in {span}" if left_s > 0 else f"ended {span} ago"


def words_for(ending: EndingCertificate, now_ms: int) -> Words:
    """The text and advice for the certificate ``ending``.

    The certificate's name comes from a user, and is made safe for a terminal.
    """
    name = one_line(ending.name, NAME_BYTES_MAX)
    holder = "listener" if ending.kind == "port" else one_line(ending.kind, NAME_BYTES_MAX)
    ends = end_in_words(ending.until_s - now_ms // 1_000)
    text = f"has a certificate that {ends}{_WHERE.get(ending.kind, '')}"
    if ending.unused_s >= UNUSED_S_MIN:
        text += f", last used {fmt.age(ending.unused_s * 1_000)} ago"
    template = _OUTSIDE_ADVICE if ending.is_outside else _ADVICE.get(ending.kind, "")
    advice = template.format(name=quoted(name), kind=holder)
    return Words(f"{holder} {name}", text, advice)


def named_by(reports: Iterable[Status | VoterDigest]) -> Iterator[EndingCertificate]:
    """The expiring certificates that the voters list in ``reports``."""
    for report in reports:
        yield from report.ending_certificates or ()
