"""The dashboard's footer, which lists as many keyboard shortcuts as fit on the screen."""

from __future__ import annotations

from typing import Any, Final

from textual.app import ComposeResult
from textual.widgets import Footer

PADDING_COLUMNS: Final = 3
"""The number of spaces around a key and the key's description."""


class FittedFooter(Footer):
    """A footer that shows a key whole or not at all. The help and the palette have the rest."""

    def compose(self) -> ComposeResult:
        """Yield the first keys that fit, and the last key, which opens the palette."""
        keys: list[Any] = list(super().compose())  # Textual's class for these keys is not public
        widths = [len(key.key_display + key.description) + PADDING_COLUMNS for key in keys]
        while len(keys) > 1 and sum(widths) > self.app.size.width:
            del keys[-2], widths[-2]
        yield from keys

    def on_resize(self) -> None:
        """Choose the keys for the new width."""
        self.refresh(recompose=True)
