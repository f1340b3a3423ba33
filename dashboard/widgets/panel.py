"""The frame around each section of a tab. Its borders are defined in the style sheet."""

from __future__ import annotations

from textual.containers import Vertical
from textual.content import Content
from textual.widget import Widget

from trex_paxos.health.fmt import one_line


class Panel(Vertical):
    """A part of a tab. Its top edge has its title."""

    def __init__(self, title: str, *children: Widget, id: str | None = None) -> None:  # noqa: A002
        super().__init__(*children, id=id)
        self._title = ("", "")
        self.name_as(title)

    def name_as(self, title: str, note: str = "") -> None:
        """Show ``title`` as it is, since it may hold a user's text, and a fainter ``note`` after
        it. Cheap if both are unchanged."""
        if (title, note) != self._title:
            self._title = (title, note)
            faint = (note and f" {note}", "not bold $foreground-muted")
            self.border_title = Content.assemble(one_line(title), faint)
