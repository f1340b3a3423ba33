"""Finds all the members that make a loop or a filter fail, in a single run of the template.

A member that causes an error, for example by ``member.attributes.missing | int``, is left out, and
the template runs again. If the error ended the run immediately, there would be one run for each
such member. So a loop, or a filter over a list, first tries its remaining items, and fails
afterwards. The output of such a run is never used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any, Final

from jinja2.runtime import LoopContext

from trex_paxos.render.members import Roster

# ruff: noqa: ANN401 - a template can pass any value

_LAZY: Final = ("map", "select", "reject", "selectattr", "rejectattr")
_EAGER: Final = ("sort", "groupby", "min", "max", "sum")


class _SkippedError(Exception):
    """A loop has skipped members, so the template must run again."""


class Skips:
    """The errors in one pass over a list."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._known = len(roster.left_out)
        self._has_skipped = False

    def skip(self, error: Exception, loop: LoopContext | None = None) -> bool:
        """True if the pass should continue, because ``error`` has left another member out."""
        if not self._roster.explains(error, self._known):
            return False
        self._known, self._has_skipped = len(self._roster.left_out), True
        if loop is not None and not isinstance(error, _SkippedError):
            loop.index0 -= 1  # the next member takes this place, as it will in the next run
        return True

    def passes(self, test: Callable[[], object]) -> bool:
        """The result of a loop's ``if``, which is false for a member that makes it fail."""
        try:
            return bool(test())
        except Exception as error:
            if not self.skip(error):
                raise
            return False

    def finish(self) -> None:
        """End the run if a member was skipped. The rest of the template would work with an
        outdated list, and might leave out the wrong members."""
        if self._has_skipped:
            raise _SkippedError


def skipping_filters(filters: dict[str, Any], roster: Callable[[], Roster]) -> dict[str, Any]:
    """Replacements for those ``filters`` that work on lists. ``roster`` returns the current one."""

    def wrapped(function: Any, strategy: Callable[..., Any]) -> Any:
        @wraps(function)
        def apply(context: Any, value: Any, *args: Any, **options: Any) -> Any:
            def apply_to(items: Any) -> Any:
                return function(context, items, *args, **options)

            if value.__class__ is list or isinstance(value, Iterator):
                return strategy(apply_to, value, roster()) if value else apply_to(value)
            return apply_to(value)

        return apply

    strategies = dict.fromkeys(_LAZY, _resuming) | dict.fromkeys(_EAGER, _probing)
    return {name: wrapped(filters[name], strategy) for name, strategy in strategies.items()}


def _resuming(apply_to: Callable[[Any], Any], value: Any, roster: Roster) -> Iterator[Any]:
    """Apply a filter that takes one item at a time, and restart it after an item that fails."""
    skips, remaining = Skips(roster), iter(value)
    while True:
        try:
            yield from apply_to(remaining)
            break
        except Exception as error:
            if not skips.skip(error):
                raise
    skips.finish()


def _probing(apply_to: Callable[[Any], Any], value: Any, roster: Roster) -> Any:
    """Apply a filter that combines all items. If a member makes it fail, try the other items alone
    and in pairs, which leaves out each member that has the same fault."""

    def fails(*places: int) -> bool:
        try:
            apply_to([items[place] for place in sorted(places)])
        except Exception:  # noqa: BLE001 - the next run reports an error that no member causes
            return True
        return False

    items = list(value)
    known = len(roster.left_out)
    try:
        return apply_to(items)
    except Exception:
        if len(roster.left_out) == known:
            raise
        places = range(len(items))
        culprit = next((place for place in places if roster.may_be_newest(items[place])), 0)
        if sum(map(fails, places)):
            raise
        # Two missing values count as equal, so a comparison may fail only with a present one.
        others = [place for place in places if place != culprit]
        partner = next((place for place in others if fails(culprit, place)), None)
        for place in others:
            if partner is not None and place != partner:
                fails(partner, place)
        raise
