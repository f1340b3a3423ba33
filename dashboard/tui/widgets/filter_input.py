"""The input line of a list, for a name prefix or a key.

It is hidden until it is opened. Enter returns the focus and keeps the text. Escape, which the pane
handles, clears it.
"""

from __future__ import annotations

from textual.widgets import Input

from trex_paxos.dashboard.fmt import plural
from trex_paxos.dashboard.tui.widgets.rows import line_of


class Ask(Input):
    """A one-line ``Input`` beside a list, hidden while it is empty and not being edited."""

    def __init__(self, placeholder: str) -> None:
        super().__init__(placeholder=placeholder, compact=True)
        self.display = False

    def ask(self) -> None:
        """Show the line and focus it."""
        self.display = True
        self.focus()

    def settle(self) -> None:
        """Keep the typed text, or hide the line if it is empty."""
        self.display = bool(self.value)

    def forget(self) -> None:
        """Clear and hide the line."""
        self.value = ""
        self.display = False

    def summary(self, shown: int, one: str, many: str) -> str:
        """Describe how many entries match: ``3 names begin with 'a'``."""
        return f"{plural(shown, one, many)} with {line_of(self.value)!r}"
