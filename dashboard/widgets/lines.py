"""Draws styled text in a Textual widget cheaply, by redrawing only the lines that have changed.

A widget's content is called a *picture*, which is a tuple of lines. Each line is a tuple of
*pieces*, and each piece is a string together with the name of its style. The name "" means plain
text, and names can be combined, as in "lead cursor". Pictures are built by ordinary functions, so
they can be tested without a screen.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from rich.cells import cell_len, set_cell_size
from rich.segment import Segment
from rich.style import Style
from textual.geometry import Region, Size
from textual.strip import Strip
from textual.style import Style as VisualStyle
from textual.widget import Widget

from trex_paxos.health.fmt import one_line

Piece: TypeAlias = tuple[str, str]
Line: TypeAlias = tuple[Piece, ...]
Picture: TypeAlias = tuple[Line, ...]

OWNER_COLOURS: Final = (
    "#1fa896",
    "#9068e0",
    "#5cb8f0",
    "#7fbf4d",
    "#4666d1",
    "#c9a7f0",
    "#2e8555",
    "#6fd8cf",
)
"""The colours of members, for dark and light. None is red, orange or yellow, which mean trouble."""

STYLES: Final = {
    "ok": "$text-primary",
    "note": "$foreground",
    "warn": "bold $text-warning",
    "bad": "bold $text-error",
    "dim": "$foreground-muted",
    "head": "bold $foreground-muted",
    "strong": "bold",
    "key": "bold $foreground",
    "tab": "bold underline on $foreground 15%",
    "lead": "bold $text-primary",
    "stand": "bold $text-warning",
    "poll": "$text-warning",
    "follow": "$foreground-muted",
    "down": "$text-error",
    "chart": "$text-primary 65%",
    "cursor": "reverse",
    "selected": "on $foreground 12%",
    "copy": "$foreground 40%",
    **{f"owner-{at}": colour for at, colour in enumerate(OWNER_COLOURS)},
    **{f"owner-{at}-dim": f"{colour} 25%" for at, colour in enumerate(OWNER_COLOURS)},
}
"""The named styles for levels, roles and other uses, in Textual's syntax.

A colour means a state. "cursor" marks one cell; "selected" marks a row, which keeps its colours.
Colours with a "$" come from the theme. The styles are not in the style sheet, because Textual would
then compute them for every widget, used or not.
"""


def look(widget: Widget, names: str) -> Style:
    """Resolve the styles ``names`` for ``widget``. "" is plain, and "lead cursor" combines two."""
    style = widget.visual_style
    for name in names.split():
        style += VisualStyle.parse(STYLES[name])
    return style.rich_style


def width_of(line: Iterable[Piece]) -> int:
    """The width of a line, in columns."""
    return sum(cell_len(words) for words, _ in line)


def cut(words: str, width: int) -> str:
    """Truncate ``words`` to at most ``width`` columns, ending with "…" if anything is cut off."""
    if cell_len(words) <= width:
        return words
    return set_cell_size(words, width - 1).rstrip() + "…" if width > 0 else ""


def spread(left: Line, right: Line, width: int) -> Line:
    """Put ``left`` and ``right`` at the two ends of ``width`` columns. If no column would remain
    between them, leave ``right`` out."""
    gap = width - width_of(left) - width_of(right)
    return (*left, (" " * gap, ""), *right) if gap > 0 else left


def wrap(words: str, width: int, lines_max: int) -> tuple[str, ...]:
    """``words`` broken at spaces into at most ``lines_max`` lines of at most ``width`` columns.
    Text that does not fit is cut off with "…"."""
    lines: list[str] = []
    line = ""
    for word in words.split():
        longer = f"{line} {word}" if line else word
        if cell_len(longer) <= width or not line:
            line = longer
            continue
        lines.append(line)
        line = word
    lines.append(line)
    if len(lines) > lines_max:
        lines[lines_max - 1 :] = [" ".join(lines[lines_max - 1 :])]
    return tuple(cut(each, width) for each in lines)


def flowed(entries: Sequence[Line], width: int) -> list[Line]:
    """``entries`` side by side, with a gap. One that does not fit begins a new line."""
    lines: list[Line] = []
    for entry in entries:
        if lines and width_of(longer := (*lines[-1], ("   ", ""), *entry)) <= width:
            lines[-1] = longer
        else:
            *label, (words, style) = entry
            lines.append((*label, (cut(words, width - width_of(label)), style)))
    return lines


def labelled(values: Mapping[str, str], width: int) -> list[Line]:
    """Each of ``values`` after its label, as many in a line as fit."""
    entries = [((f"{label}: ", "dim"), (one_line(value), "")) for label, value in values.items()]
    return flowed(entries, width)


class Lines(Widget):
    """A widget that shows a picture. Subclasses build the picture and call :meth:`put`."""

    def __init__(self, *, id: str | None = None, classes: str | None = None) -> None:  # noqa: A002
        self._picture: Picture = ()
        self._looks: dict[str, Style] = {}
        """A cache of the styles resolved for the current theme, by name."""
        super().__init__(id=id, classes=classes)

    @property
    def picture(self) -> Picture:
        """The picture that is shown."""
        return self._picture

    def put(self, picture: Sequence[Line]) -> None:
        """Show ``picture``, redrawing only the lines that changed."""
        before, self._picture = self._picture, tuple(picture)
        if len(before) != len(self._picture):
            self.refresh(layout=self.styles.auto_dimensions)
            return
        changed = [
            Region(0, y, self.size.width, 1)
            for y, (old, new) in enumerate(zip(before, self._picture, strict=True))
            if old != new
        ]
        if changed:
            self.refresh(*changed)

    def text(self) -> str:
        """The picture as plain text."""
        return "\n".join("".join(words for words, _ in line) for line in self._picture)

    def get_content_height(self, container: Size, viewport: Size, width: int) -> int:
        """The number of lines in the picture, used if the widget's height is automatic."""
        del container, viewport, width
        return max(1, len(self._picture))

    def render_line(self, y: int) -> Strip:
        """Line ``y`` of the picture, in the colours of the theme, with control characters
        escaped."""
        plain = self._style("")
        if not 0 <= y < len(self._picture):
            return Strip.blank(self.size.width, plain)
        segments = [
            Segment(one_line(words), self._style(name)) for words, name in self._picture[y] if words
        ]
        return Strip(segments).adjust_cell_length(self.size.width, plain)

    def _style(self, name: str) -> Style:
        style = self._looks.get(name)
        if style is None:
            style = self._looks[name] = look(self, name)
        return style

    def notify_style_update(self) -> None:
        """Clear the style cache after a change of theme or focus."""
        super().notify_style_update()
        self._looks = {}
