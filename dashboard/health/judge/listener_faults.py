"""The findings about listeners' faults, for ``trex status``, the doctor and the dashboard."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from trex_paxos.core.stream.freshness import OLD_MS
from trex_paxos.core.stream.listener_faults import Fault
from trex_paxos.core.wire.messages import Status
from trex_paxos.dashboard.fmt import plural
from trex_paxos.dashboard.health.finding import Finding, Level


class Text(NamedTuple):
    """What the tools say of a fault. ``state`` follows "are", and ``words`` a listener's name."""

    state: str
    words: str
    advice: str
    level: Level = "warn"


TEXTS: Final = {
    Fault.TOO_OLD: Text(
        "too old for the cluster",
        "is too old for the cluster's feature level, and cannot follow",
        "Upgrade TRex in the listener's program, and start the program again.",
    ),
    Fault.OLD_RING: Text(
        "serving an old ring",
        f"has an old ring: no majority of the voters has confirmed it for over {OLD_MS // 1000} s",
        "Check the listener's load and its network to the voters. Its log gives the cause.",
    ),
    Fault.STORE_STOPPED: Text(
        "without a working store",
        "has a store that has stopped, so its SQL queries fail",
        "Free space on its disk, or repair the disk. The store then goes on by itself.",
    ),
    Fault.OLD_FILE: Text(
        "using an old cluster file",
        "has a cluster file that names too few of today's voters, and may find none at a restart",
        "Bring the listener the new cluster file and new credentials, and restart it.",
    ),
    Fault.VANISHED: Text(
        "silent for over a minute",
        "has been silent for over a minute, and was not stopped cleanly",
        "If it still runs, it is paused or cut off, and its ring may be old.",
        level="note",
    ),
}


def finding(fault: Fault, name: str) -> Finding:
    """The finding that the listener ``name`` has ``fault``."""
    state, words, advice, level = TEXTS[fault]
    code = f"listener_{fault}"
    return Finding("listeners", level, f"listener {name}", words, advice, code, state)


def in_statuses(statuses: Iterable[Status]) -> Iterator[Finding]:
    """The faults that the voters have heard of. Of many listeners, only some are named."""
    reported = [each for status in statuses for each in status.listener_faults]
    for fault, text in TEXTS.items():
        same = [each for each in reported if each.fault == fault]
        names = sorted({name for each in same for name in each.names})
        for name in names:
            yield finding(fault, name)
        total = max((each.total for each in same), default=0)
        if total > len(names):
            words = f"has {plural(total, 'listener')} {text.state}"
            yield Finding("listeners", text.level, "cluster", words, "`trex listeners` shows them.")
