"""What all scenes share: the voters, the crowd, the waits, and the figures of a line."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from benchmarks.apart import Figures
from benchmarks.crowd.cluster import Cluster
from benchmarks.crowd.holders import Holders
from benchmarks.processes import cpu_s

LOOK_S = 0.25


@dataclass
class Stage:
    """A cluster and its holders. Losses count from one :meth:`take` to the next, so none is
    missed between two scenes."""

    cluster: Cluster
    lean: Holders
    real: Holders
    has_spares: bool
    """True if the holders are expected to keep a connection to each voter."""
    break_s: float
    wait_s: float
    """The longest wait for anything."""
    figures: Figures = field(default_factory=dict)
    """What the current scene adds to its line."""

    def __post_init__(self) -> None:
        self._elections = self.cluster.elections
        self.begin()

    def begin(self) -> None:
        """Count times from now on."""
        self._began_s = time.monotonic()
        self._cpu_before_s = {
            each.pid: cpu_s([each.pid])
            for each in (*self.cluster.processes.values(), *self.lean.processes)
        }

    @property
    def seconds(self) -> float:
        """The time since :meth:`begin`."""
        return time.monotonic() - self._began_s

    def cores(self, pid: int) -> float:
        """The share of a core that a process has used since :meth:`begin`."""
        return (cpu_s([pid]) - self._cpu_before_s.get(pid, 0)) / self.seconds

    def order(self, words: str) -> None:
        """Give all holders an order."""
        self.lean.order(words)
        self.real.order(words)

    def have_all(self, *states: str) -> bool:
        """True if all holders, lean and real, are in these states."""
        return self.lean.have_all(*states) and self.real.have_all(*states)

    def wait(self, what: str, holds: Callable[[], bool], pause_s: float = LOOK_S) -> None:
        """Wait for a condition. Raises ``TimeoutError`` with the text ``what``."""
        ends_s = time.monotonic() + self.wait_s
        while not holds():
            if time.monotonic() > ends_s:
                raise TimeoutError(what)
            time.sleep(pause_s)

    def wait_renewed(self) -> None:
        """Wait until each holder has renewed from now on, and so knows if its lease has ended."""
        self.order("expect")
        self.wait("all renew", lambda: self.have_all("joined", "renewed"))

    def wait_recovered(self) -> None:
        """Wait for two renewals of each holder. A late first one leaves less time for the next."""
        self.wait_renewed()
        self.figures["renewed_s"] = self.seconds
        self.wait_renewed()

    def wait_calm(self) -> None:
        """Wait until nothing of the last scene could help or harm the next."""
        states = ("joined", "direct", "spares") if self.has_spares else ("joined", "direct")
        self.wait("all have their connections", lambda: self.lean.have_all(*states))
        self.wait("the voters are calm", self.cluster.is_calm, pause_s=1)

    def take(self) -> Figures:
        """The figures since the last call."""
        cluster = self.cluster
        lean, real = self.lean.order("take"), self.real.order("take")
        leader = cluster.processes.get(cluster.leader)
        figures = {
            "lapsed": lean.holders["lapsed"],
            "ended": lean.holders["ended"],
            "real_lapsed": real.holders["lapsed"],
            "real_ended": real.holders["ended"],
            "joined": lean.holders["joined"],
            "renewed": lean.holders["renewed"],
            **self.figures,
            "gap_s": lean.gap_s,
            "real_gap_s": real.gap_s,
            "each": {name: count / self.lean.count for name, count in lean.events.items()},
            "real_each": {name: count / self.real.count for name, count in real.events.items()},
            "elections": cluster.elections - self._elections,
            "seconds": self.seconds,
            "leader_cores": leader and self.cores(leader.pid),
            "crowd_cores": sum(self.cores(each.pid) for each in self.lean.processes),
            "load": os.getloadavg()[0],
        }
        self.figures, self._elections = {}, cluster.elections
        self.begin()
        return figures
