"""The base class of the tabs whose table can be sorted and filtered: Listeners and Members."""

from __future__ import annotations

from typing import ClassVar

from textual import on
from textual.widgets import Input

from trex_paxos.dashboard.widgets.pane import Pane
from trex_paxos.dashboard.widgets.rows import RowTable, line_of
from trex_paxos.health.fmt import plural


class FilterInput(Input):
    """A one-line ``Input`` beside a list, hidden while empty and not being edited.

    Enter returns the focus to the list and keeps the text. Escape, which the pane handles, clears
    the text.
    """

    def __init__(self, placeholder: str) -> None:
        super().__init__(placeholder=placeholder, compact=True)
        self.display = False

    def ask(self) -> None:
        """Show and focus the input line."""
        self.display = True
        self.focus()

    def settle(self) -> None:
        """Keep the typed text, or hide an empty input line."""
        self.display = bool(self.value)

    def forget(self) -> None:
        """Clear and hide the line."""
        self.value = ""
        self.display = False

    def summary(self, shown: int, one: str, many: str) -> str:
        """Describe that ``shown`` entries match: ``3 names begin with 'a'``. ``one`` and ``many``
        are the words after the number, in the singular and the plural."""
        return f"{plural(shown, one, many)} with {line_of(self.value)!r}"


class ListPane(Pane):
    """A tab with a sort order and a filter by prefix. This class keeps both and handles the input
    that changes them. A subclass binds the keys, lays out ``_filter`` and draws the rows."""

    ORDERS: ClassVar[tuple[str, ...]]
    """The columns that the table can be sorted by, the default first."""
    ASCENDING: ClassVar[tuple[str, ...]]
    """The columns of ORDERS that are sorted in ascending order unless reversed."""
    ORDER_ALIASES: ClassVar[dict[str, str]] = {}
    """Columns whose heading, when clicked, sorts by another column."""

    def __init__(self, placeholder: str, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._filter = FilterInput(placeholder)
        self._order = self.ORDERS[0]
        self._reverse = False

    def _draw(self) -> None:
        """Draw the tab with the current order and filter."""
        raise NotImplementedError

    def _focus_list(self) -> None:
        """Give the focus back to the list."""
        raise NotImplementedError

    @property
    def _sorted_by(self) -> tuple[str, bool]:
        """The sort column, and whether the order is descending."""
        return self._order, (self._order not in self.ASCENDING) != self._reverse

    def action_sort(self) -> None:
        """Sort by the next column of ORDERS."""
        self._order = self.ORDERS[(self.ORDERS.index(self._order) + 1) % len(self.ORDERS)]
        self._reverse = False
        self._draw()

    def action_reverse(self) -> None:
        """Reverse the order."""
        self._reverse = not self._reverse
        self._draw()

    def action_filter(self) -> None:
        """Open the input line of the filter."""
        self._filter.ask()

    @on(RowTable.HeaderClicked)
    def _header_clicked(self, event: RowTable.HeaderClicked) -> None:
        name = self.ORDER_ALIASES.get(event.name, event.name)
        if name == self._order:
            self._reverse = not self._reverse
        elif name in self.ORDERS:
            self._order, self._reverse = name, False
        self._draw()

    @on(Input.Changed)
    def _input_changed(self, event: Input.Changed) -> None:
        event.stop()
        if event.input is self._filter:
            self._draw()

    @on(Input.Submitted)
    def _input_submitted(self, event: Input.Submitted) -> None:
        event.stop()
        if event.input is self._filter:
            self._filter.settle()
        self._focus_list()
