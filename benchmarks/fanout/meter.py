"""What the voters, their archives and this whole machine use during a scene."""

from __future__ import annotations

import time
from collections import Counter
from pathlib import Path

from benchmarks.apart import Figures
from benchmarks.fanout.fleet import Fleet
from benchmarks.links.network import sent_bytes
from benchmarks.processes import cpu_s, resident_mib


def _accepted(pid: int) -> int:
    """How many connections the host of a process has accepted."""
    lines = Path(f"/proc/{pid}/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(values[names.index("PassiveOpens")])


class Meter:
    """Counts from its creation on."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet
        self._before = self._read()

    def _read(self) -> Counter[tuple[str, int]]:
        fleet = self._fleet
        ticks = list(map(int, Path("/proc/stat").read_text().split()[1:9]))
        read = {
            ("seconds", 0): time.monotonic(),
            ("ticks", 0): sum(ticks),
            ("idle", 0): ticks[3] + ticks[4],
        }
        for pid in fleet.archives():
            read["archive", pid] = cpu_s([pid])
        for group in (*fleet.real, *fleet.lean):
            read["followers", group.process.pid] = cpu_s([group.process.pid])
        for voter, process in fleet.cluster.processes.items():
            read["sent", voter] = sent_bytes([fleet.cluster.hosts[voter]])
            read["accepted", voter] = _accepted(process.pid)
        return Counter(read)

    def figures(self) -> Figures:
        """The use so far. Of several voters or archives, the busiest counts."""
        used = self._read() - self._before

        def all_of(kind: str) -> list[float]:
            return [amount for (each, _), amount in used.items() if each == kind] or [0]

        seconds = used["seconds", 0]
        return {
            "seconds": seconds,
            "voter_mb_s": max(all_of("sent")) / seconds / 1e6,
            "connects": sum(all_of("accepted")),
            "archive_cores": max(all_of("archive")) / seconds,
            "archive_mib": round(max(map(resident_mib, self._fleet.archives()), default=0)),
            "followers_cores": sum(all_of("followers")) / seconds,
            "busy": 1 - used["idle", 0] / max(1, used["ticks", 0]),
        }
