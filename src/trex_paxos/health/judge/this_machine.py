"""Health rules for the machine that the tool runs on: its kernel limits, its load, and how far its
clock differs from the voters' clocks.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from statistics import median_low
from typing import Final

from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.known_causes import CLOCK_APART_MS
from trex_paxos.health.finding import HERE, Finding, unchecked, well
from trex_paxos.health.fmt import age, count, plural, size

FILES_MIN: Final = 1_024
"""The lowest acceptable limit on the open files of a process."""
NEIGHBOURS_FULL: Final = 0.8
"""A table of neighbours is nearly full from this share of its limit on."""
BY_TIME_LIMIT: Final = (
    Code.VOTER_SILENT,
    Code.VOTER_UNREACHABLE,
    Code.NO_VOTER,
    Code.ARCHIVE_SILENT,
    Code.NO_HEARTBEAT,
    Code.NO_STREAM,
    Code.CUT_OFF,
)
"""The codes of findings that rest on something not arriving in time."""


def buffers(evidence: Evidence) -> Iterator[Finding]:
    """Check the receive buffer that the kernel grants."""
    if (here := evidence.here) is None:
        return
    if not here.buffer_wanted:
        yield unchecked("receive buffer", "here", "not measured: the socket could not be opened")
    elif here.buffer_bytes < here.buffer_wanted:
        yield Finding(
            "receive buffer", "note", "here",
            f"a listener asks for {size(here.buffer_wanted)}, and the kernel allows only "
            f"{size(here.buffer_bytes)}",
            f"Run `sysctl -w net.core.rmem_max={here.buffer_wanted}`. With a larger buffer, a "
            "listener loses fewer packets when it pauses.",
            Code.SMALL_BUFFER,
        )  # fmt: skip
    else:
        yield well("receive buffer", "here", f"the kernel allows {size(here.buffer_bytes)}")


def neighbours(evidence: Evidence) -> Iterator[Finding]:
    """Check that the kernel can remember more machines of this subnet."""
    for table in evidence.here.neighbours if evidence.here else ():
        if table.entries < NEIGHBOURS_FULL * table.limit:
            continue
        setting = f"net.{table.protocol.lower()}.neigh.default.gc_thresh"
        limit = 8 * max(table.entries, table.limit)
        yield Finding(
            "this machine", "warn", "here",
            f"the kernel's table of {table.protocol} neighbours has {count(table.entries)} of "
            f"{count(table.limit)} entries. When it is full, this machine drops its packets to "
            "any additional machines in its subnet",
            f"Run `sysctl -w {setting}2={limit // 2} {setting}3={limit}`, on the host if this is "
            "a container. Put both settings into a file in /etc/sysctl.d, so that they survive a "
            "reboot.",
            Code.MANY_NEIGHBOURS, "table of neighbours nearly full",
        )  # fmt: skip


def process(evidence: Evidence) -> Iterator[Finding]:
    """Check the limits of a process."""
    if (here := evidence.here) is None:
        return
    if 0 < here.files_max < FILES_MIN:
        yield Finding(
            "this machine", "note", "here",
            f"a process here may open {count(here.files_max)} files",
            "A voter needs an open file for each client connection. Raise the limit: "
            f"`ulimit -n {FILES_MIN}`.",
            Code.FEW_FILES,
        )  # fmt: skip
    running = "; python -O: assertions are off, checks of data are not" if here.optimized else ""
    files = f"{count(here.files_max)} files may be open" if here.files_max else "not looked at"
    yield well("this machine", "here", files + running)


def pauses(evidence: Evidence) -> Iterator[Finding]:
    """Say that the tool itself was paused or slow."""
    if evidence.paused_ms:
        yield Finding(
            "this machine", "note", "here",
            f"this command was paused or short of processor time for {age(evidence.paused_ms)}, "
            "so what it shows may be that old",
            "Check the load of this machine.",
            Code.TOOL_SLOW,
        )  # fmt: skip


def without_doubtful(evidence: Evidence, found: list[Finding]) -> list[Finding]:
    """``found``, with one warning in place of what a starved tool concludes from time limits."""
    # A refused connection or certificate is an answer, however late it was read.
    doubtful = ("unknown", "closed")
    sure = {f"voter {each.voter}" for each in evidence.replies if each.silence not in doubtful}
    if len(sure) == len(evidence.replies):
        return found
    kept = [each for each in found if each.code not in BY_TIME_LIMIT or each.subject in sure]
    if len(kept) == len(found):
        return found
    too_slow = Finding(
        "this machine", "warn", "here",
        "this command ran too slowly to judge the voters that it has not heard from",
        "Run it again, or on another machine.",
        Code.TOO_SLOW, "too slow to judge",
    )  # fmt: skip
    return [too_slow, *kept]


def host_names(evidence: Evidence) -> Iterator[Finding]:
    """Name the voters of this machine that others cannot reach."""
    for voter, why in evidence.here.unreachable.items() if evidence.here else ():
        yield Finding("voters", "warn", f"voter {voter}", why, "", Code.ON_LOOPBACK, "on loopback")


def clocks(evidence: Evidence) -> Iterator[Finding]:
    """Compare the wall clocks."""
    if evidence.here and evidence.here.synchronised is False:
        yield Finding(
            "clock", "note", "here",
            "the clock of this machine is not synchronised, according to the kernel",
            "Run chrony, ntpd or systemd-timesyncd. A virtual machine may get its time from its "
            "host.",
            Code.CLOCK_UNSYNCHRONISED,
        )  # fmt: skip
    offsets = evidence.offsets_ms
    if not offsets:
        yield unchecked(
            "clock", "cluster", "not compared: no voter reported its time quickly enough"
        )
        return
    yield from _apart_clocks(offsets)
    worst = max(abs(each) for each in offsets.values())
    yield well(
        "clock", "cluster",
        f"{plural(len(offsets), 'clock')} of voters within {age(worst)} of the one here",
    )  # fmt: skip


def _apart_clocks(offsets_ms: Mapping[int, int]) -> Iterator[Finding]:
    """Name each wall clock that is off. ``offsets_ms`` has how far each voter's clock is ahead of
    this machine's. The median of the voters' clocks is the reference, so a wrong clock on this
    machine is not blamed on the voters."""
    usual_ms = median_low(offsets_ms.values())
    here_is_off = abs(usual_ms) > CLOCK_APART_MS
    if here_is_off:
        yield Finding(
            "clock", "note", HERE, f"the clock here is {_apart(-usual_ms)} the voters'",
            "Synchronise the clock that is wrong. Times in logs and tables differ, and a machine "
            "rejects certificates that are not valid by its own clock.",
            Code.CLOCK,
        )  # fmt: skip
    for voter, offset_ms in sorted(offsets_ms.items()):
        if abs(offset_ms - usual_ms) > CLOCK_APART_MS:
            apart = f"{_apart(offset_ms - usual_ms)} the others'"
        elif abs(offset_ms) > CLOCK_APART_MS and not here_is_off:
            apart = f"{_apart(offset_ms)} the one here"
        else:
            continue
        yield Finding(
            "clock", "note", f"voter {voter}", f"has a clock that is {apart}",
            "Synchronise its clock. The commands that it proposes get wrong timestamps "
            "(commits.time), and it rejects certificates that are not valid by that clock.",
            Code.CLOCK,
        )  # fmt: skip


def _apart(ahead_ms: int) -> str:
    return f"{fmt.age(abs(ahead_ms))} {'ahead of' if ahead_ms > 0 else 'behind'}"
