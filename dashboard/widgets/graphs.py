"""The graphs of commit rate and latency, with a scale and a time axis."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import groupby
from typing import Final

from trex_paxos.dashboard.state.view import Second, View
from trex_paxos.dashboard.widgets.lines import Line, Lines, Picture, spread
from trex_paxos.health.fmt import count, micros

BARS: Final = " ▁▂▃▄▅▆▇█"
ZERO: Final = "_"
NO_DATA: Final = "·"
SCALE_COLUMNS: Final = 9
"""The width of the scale at the left."""
SECONDS_MIN: Final = 10
"""Fewer seconds than this are not stretched to the whole width."""


def round_up(value: int) -> int:
    """The top of a scale for ``value``: a round number, whose half is a whole number."""
    unit: int = 10 ** (len(str(value)) - 1)
    return next(step * unit for step in (2, 4, 6, 8, 10) if step * unit >= value)


def graph(values: Sequence[int | None], rows: int, figure: Callable[[int], str]) -> list[Line]:
    """``rows`` lines with a bar for each value; None means no data. ``figure`` labels the scale."""
    top = round_up(max((each or 0 for each in values), default=0))
    # Rounded up, so that the smallest value still differs from zero.
    eighths = [-(-(each or 0) * rows * 8 // top) for each in values]
    labels = {0: "0", rows - 1: figure(top)} if any(each is not None for each in values) else {}
    if labels and rows >= 5:
        labels[(rows - 1) // 2] = figure(top // 2)
    lines: list[Line] = []
    for row in reversed(range(rows)):
        by_height = " " * 8 * row + BARS + BARS[-1] * 8 * rows
        cells = [by_height[each] for each in eighths]
        bars = [("".join(cells), "chart")]
        if row == 0:
            empty = {None: NO_DATA, 0: ZERO}
            cells = [empty.get(value, cell) for value, cell in zip(values, cells, strict=True)]
            runs = groupby(cells, key=lambda cell: cell == NO_DATA)
            bars = [("".join(run), "dim" if is_gap else "chart") for is_gap, run in runs]
        scale = f"{labels[row]} ┤" if row in labels else "│"
        lines.append(((scale.rjust(SCALE_COLUMNS), "dim"), *bars))
    return lines


def _latency_words(seconds: Sequence[Second], width: int) -> Line:
    """The newest latency that was measured, with its age if that is not the last second's."""
    label = (" p99 latency ", "")
    newest = next((each for each in reversed(seconds) if each.commits and each.p99_us), None)
    if newest is None:
        return (label, ("not measured", "dim"))
    if ago_s := seconds[-1].at_s - newest.at_s:
        return (label, (f"{micros(newest.p99_us)}, {ago_s} s ago", "dim"))
    median = ((f"p50 {micros(newest.p50_us)} ", "dim"),)
    return spread((label, (micros(newest.p99_us), "strong")), median, width)


def graphs(view: View, width: int, height: int) -> Picture:
    """Commit rate and latency by the second, the newest at the right, in ``height`` lines. The
    second that is under way is left out."""
    columns = max(1, width - SCALE_COLUMNS - 1)
    seconds = view.seconds[-columns - 1 : -1]
    span_s = max(SECONDS_MIN, len(seconds))
    padded = (Second(0, 0, 0, 0, is_known=False),) * (span_s - len(seconds)) + seconds
    shown = [padded[at * span_s // columns] for at in range(columns)]
    commits = [each.commits if each.commits or each.is_known else None for each in shown]
    p99s = [each.p99_us if each.commits and each.p99_us else None for each in shown]

    rate = ("not known", "dim") if commits[-1] is None else (f"{count(commits[-1])}/s", "strong")
    hint = ((f"{NO_DATA} = no data " if None in p99s else "", "dim"),)
    times = f"╵{span_s} s ago"
    if columns >= 2 * len("╵1000 s ago  now╵"):
        times = times.ljust(columns - span_s // 2 * columns // span_s) + f"╵{span_s // 2} s ago"
    times = times.ljust(columns - 4) + "now╵"
    axis: Line = ((" " * SCALE_COLUMNS + times, "dim"),)
    between: Picture = (axis, ()) if height >= 14 else ()
    rows = max(0, height - 3 - len(between))
    return (
        spread(((" commits ", ""), rate), hint, width),
        *graph(commits, rows - rows // 2, count),
        *between,
        _latency_words(seconds, width),
        *graph(p99s, rows // 2, lambda us: micros(us).replace(".00", "")),
        axis,
    )


class Graphs(Lines):
    """The widget that shows the graphs, as high as the space that it has."""

    _view = View()
    _drawn: tuple[object, ...] = ()

    def show(self, view: View) -> None:
        """Draw ``view``, if another second has been completed."""
        self._view = view
        state = (view.seconds[-2:-1], self.size)
        if self.size.width and state != self._drawn:
            self._drawn = state
            self.put(graphs(view, *self.size))

    def on_resize(self) -> None:
        """Redraw for the new size."""
        self.show(self._view)
