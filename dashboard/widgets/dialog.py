"""The base class of all dialogs."""

from __future__ import annotations

from textual.await_complete import AwaitComplete
from textual.screen import ModalScreen


class Dialog[T](ModalScreen[T]):
    """A dialog that closes only once, even if a repeated key or click is already in its queue."""

    def dismiss(self, result: T | None = None) -> AwaitComplete:
        """Close this dialog if it is on top. Textual would close whichever screen is on top."""
        return super().dismiss(result) if self.is_active else AwaitComplete()
