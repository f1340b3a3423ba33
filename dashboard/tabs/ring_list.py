"""The filterable list of ring names at the top of the Members tab."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final

from trex_paxos.dashboard.state.ring_standings import RingStanding
from trex_paxos.dashboard.tabs.list_pane import FilterInput
from trex_paxos.dashboard.widgets.lines import Line, Lines, flowed
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.health.finding import SIGNS


class RingList(Panel):
    """Lists the rings whose names contain the text of ``filter``."""

    def __init__(self) -> None:
        self.filter: Final = FilterInput("a part of the ring's name…")
        self._lines: Final = Lines(classes="ring-names")
        super().__init__("Rings", self.filter, self._lines, id="ring-list")

    def matching(self, names: Sequence[str]) -> list[str]:
        """The ``names`` that pass the filter. Those that begin with its text come first, so that
        "api" finds the ring api before admin-api."""
        text = self.filter.value.strip().lower()
        places = {name: (name or "default").lower().find(text) for name in names}
        return sorted((name for name in names if places[name] >= 0), key=lambda n: places[n] > 0)

    def show(
        self, names: Sequence[str], shown: str, rings: Mapping[str, RingStanding], width: int
    ) -> None:
        """List the page of ``names`` that has the ring ``shown``, and mark the sick ``rings``."""
        self.display = len(names) > 1 or self.filter.display
        entries: list[Line] = []
        for name in self.matching(names):
            words, style = name or "default", ""
            if (ring := rings.get(name)) and ring.is_sick:
                words, style = f"{SIGNS[ring.level]} {words}", ring.level
            entries.append(((words, f"{style} cursor" if name == shown else style),))
        lines = flowed(entries, width)
        height = max(1, self.app.size.height // 12)
        marked = (at for at, line in enumerate(lines) for _, style in line if "cursor" in style)
        page, pages = next(marked, 0) // height, math.ceil(len(lines) / height)
        nothing = [(("No ring has such a name: escape shows all again.", "dim"),)]
        self._lines.put(lines[page * height :][:height] or nothing)
        title = f"{len(entries)} of {len(names)} match" if self.filter.value else str(len(names))
        if pages > 1:
            title += f", page {page + 1} of {pages}"
        self.name_as(f"Rings: {title} (f: find, n: next)")
