"""The event log widget, with the newest event at the bottom.

The widget follows new events until the operator selects an event, and then stays there.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, Final

from textual import events
from textual.binding import Binding, BindingType

from trex_paxos.dashboard.fmt import moment, visible
from trex_paxos.dashboard.health.view import LogLine, View
from trex_paxos.dashboard.tui.widgets.lines import Line, Lines, Picture, cut, wrap
from trex_paxos.dashboard.tui.widgets.pane import Subject

SIGNS: Final = {"info": "·", "good": "✓", "warn": "!", "bad": "✗"}
STYLES: Final = {"info": "note", "good": "ok", "warn": "warn", "bad": "bad"}
TIME_COLUMNS: Final = 12
"""The width of a line's prefix: a gap, the time of day and the symbol."""
WRAP_LINES_MAX: Final = 4
"""Maximum number of screen lines for one event."""


def event_lines(event: LogLine, width: int, *, chosen: bool) -> Picture:
    """The lines of one event: the time, level, subject and text. The first line of text is
    highlighted if ``chosen``."""
    style = STYLES.get(event.level, "note")
    columns = max(10, width - TIME_COLUMNS - 1)
    subject = visible(event.subject).replace("\n", "\\n")
    text = visible(event.words).replace("\n", " ")
    words = text if text.startswith(subject) else f"{subject}: {text}"
    first, *rest = wrap(words, columns, WRAP_LINES_MAX)
    mark = " cursor" if chosen else ""
    head: Line = (
        (f" {moment(event.at_ms)} ", "dim"),
        (f"{SIGNS.get(event.level, '·')} ", style),
        (first, f"{style}{mark}"),
    )
    return (head, *(((" " * TIME_COLUMNS, ""), (line, style)) for line in rest))


def log_picture(
    log: Sequence[LogLine], last: int, width: int, height: int, *, chosen: bool
) -> Picture:
    """The ``height`` lines that end with the event at index ``last``, which is marked if
    ``chosen``. Newer events fill any lines that are left."""
    lines: list[Line] = []
    at = last
    while at >= 0 and len(lines) < height:
        lines[:0] = event_lines(log[at], width, chosen=chosen and at == last)
        at -= 1
    if len(lines) > height:
        lines = lines[len(lines) - height :]
    at = last + 1
    while at < len(log) and len(lines) < height:
        more = event_lines(log[at], width, chosen=False)
        lines += more[: height - len(lines)]
        at += 1
    if not log:
        lines = [((cut("  nothing happened yet since this was opened", width), "dim"),)]
    return tuple(lines) + ((),) * (height - len(lines))


class EventLog(Lines, can_focus=True):
    """The event log, which scrolls with the arrow keys, the page keys and the mouse wheel."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("up", "move(-1)", "Older", show=False),
        Binding("down", "move(1)", "Newer", show=False),
        Binding("pageup", "page(-1)", "A page older", show=False),
        Binding("pagedown", "page(1)", "A page newer", show=False),
        Binding("home", "oldest", "The oldest", show=False),
        Binding("end", "newest", "The newest, and follow", show=False),
    ]

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._log: Sequence[LogLine] = ()
        self._chosen: LogLine | None = None
        """The event at the bottom; None: the newest."""
        self._drawn: tuple[object, ...] = ()

    def show(self, view: View) -> None:
        """Draw the log of ``view``, if the log has changed."""
        self._log = view.log
        self.draw()

    def draw(self) -> None:
        """Draw the log. Cheap if nothing changed."""
        size = self.size
        state = (id(self._log), id(self._chosen), size, self.has_focus)
        if not size.width or state == self._drawn:
            return
        self._drawn = state
        self._held = self._log  # keep a reference, so that the id is not reused
        chosen = self._chosen is not None and self.has_focus
        self.put(log_picture(self._log, self._last, size.width, size.height, chosen=chosen))

    @property
    def _last(self) -> int:
        """The index of the event at the bottom; 0 if the chosen event is no longer kept."""
        if self._chosen is None:
            return len(self._log) - 1
        for at in range(len(self._log) - 1, -1, -1):
            if self._log[at] is self._chosen:
                return at
        return 0

    def subject(self) -> Subject | None:
        """The voter or member that the event at the bottom is about; None for any other event."""
        if not self._log:
            return None
        kind, _, name = self._log[self._last].subject.partition(" ")
        return Subject(kind, name) if name and kind in ("voter", "member") else None

    def action_move(self, by: int) -> None:
        """Scroll by ``by`` events."""
        at = max(0, self._last + by)
        self._chosen = self._log[at] if at < len(self._log) - 1 else None
        self.draw()

    def action_page(self, by: int) -> None:
        """Scroll by ``by`` screens."""
        self.action_move(by * max(1, self.size.height - 1))

    def action_oldest(self) -> None:
        """Scroll to the oldest event."""
        self.action_move(-len(self._log))

    def action_newest(self) -> None:
        """Scroll to the newest event, and follow new events."""
        self._chosen = None
        self.draw()

    def on_mouse_scroll_up(self, event: events.MouseScrollUp) -> None:
        """Scroll to older events."""
        event.stop()
        self.action_move(-3)

    def on_mouse_scroll_down(self, event: events.MouseScrollDown) -> None:
        """Scroll to newer events."""
        event.stop()
        self.action_move(3)

    def on_resize(self) -> None:
        """Redraw for the new size."""
        self.draw()

    def watch_has_focus(self, focused: bool) -> None:
        """Redraw, because the selected event is marked only while the log has the focus."""
        super().watch_has_focus(focused)
        self.draw()
