"""Deciding which commands are watched for clocks and randomness, and warning of what is found."""

from __future__ import annotations

import itertools
import sys
from collections.abc import Callable
from contextlib import suppress
from time import perf_counter_ns
from types import CodeType
from typing import Final, TypeVar

from trex_paxos.service.calls.watching.observation import CallObservation
from trex_paxos.service.calls.watching.places import SourceUse
from trex_paxos.service.calls.watching.unseen import uses_in
from trex_paxos.service.definition.marks import ServiceError
from trex_paxos.service.definition.notices import Notices
from trex_paxos.service.definition.service import Service

INIT: Final = "__init__"
FIRST_CALLS: Final = 3
"""This many first calls of each command are watched for clocks and randomness, whatever the
cost.
"""
PAUSE_RATIO: Final = 100
"""After its first calls, a command goes unwatched for this many times as long as the last watched
call took.

So each call of a quiet service is watched, and a busy service spends a hundredth of the time on
watched calls.
"""
BURST_NS: Final = 500_000_000
"""How far the pauses between watched calls may be put off, so that a short series of calls is
watched in full.
"""
REPLAY_NS: Final = 2_000_000_000
"""For this long, each call of a replay is watched for clocks and randomness."""
USES_MAX: Final = 10
"""Maximum number of reported uses of clocks and randomness. Other warnings need room too."""

WATCHES_MAX: Final = 6_000_000
"""Python lets a process set and remove a profile function only 8 million times. After that no
profiler or debugger would start."""
_GROWTH_NS: Final = 10_000
"""Each watched call of the process makes the shortest pause this much longer.

So WATCHES_MAX lasts for five years. After a day the pause is about a second.
"""

_watches: Final = itertools.count()
_T = TypeVar("_T")


class CommandWatch:
    """Watches the commands of one replica of ``service``, and warns of clocks and randomness.

    Raises :class:`ServiceError` if the class's ``harmless_uses`` is malformed.
    """

    def __init__(self, service: Service, notices: Notices) -> None:
        self.found: Final[dict[tuple[str, str], str]] = {}
        """A text for each use, by method and place, such as "Shop.buy reads the clock at …"."""
        self.newest: list[str] = []
        """The descriptions of the uses in the newest watched call."""
        self.due_ns: Final = dict.fromkeys((INIT, *service.methods), 0)
        """The ``perf_counter_ns`` from which the next call of each method should be watched."""
        self._spare_ns = 0
        self._title = service.cls.__name__
        self._package = service.cls.__module__.partition(".")[0]
        self._harmless = _harmless_of(service.cls)
        self._notices = notices
        self._first_calls = dict.fromkeys(self.due_ns, FIRST_CALLS)
        self._unseen: dict[tuple[CodeType, bool], list[SourceUse]] = {}

    def begin_replay(self) -> None:
        """Watch all replayed calls for clocks and randomness, as long as that does not delay a
        voter's start by much.
        """
        self._spare_ns = REPLAY_NS

    def end_replay(self) -> None:
        """Warn if a call since :meth:`begin_replay` has used a clock or randomness."""
        self._spare_ns = 0
        if uses := [what for (method, _), what in self.found.items() if method != INIT]:
            self._notices.add(
                "replayed uses",
                "This voter has replayed calls that are not deterministic. So its state may now "
                "differ from what it was before this start, and from what callers were told. Check "
                f"the data, and correct the class: {'; '.join(uses)}",
            )

    def run(self, method: str, work: Callable[..., _T], *args: object) -> _T:
        """Return ``work(*args)``, which runs ``method``, and warn of each use of a clock or
        randomness.

        While the program has a profiler in this thread, or after WATCHES_MAX calls, nothing is
        watched.
        """
        self.newest = []
        began_ns, number, observation = perf_counter_ns(), next(_watches), None
        if sys.getprofile() is None and number < WATCHES_MAX:
            with suppress(Exception):  # no fault of the watch may change a result
                observation = CallObservation(self._package)
                observation.begin()
        try:
            return work(*args)
        finally:
            if observation is not None:
                with suppress(Exception):
                    observation.end()
                    self._report(method, observation)
            self._pause(method, began_ns, number * _GROWTH_NS)

    def _pause(self, method: str, began_ns: int, least_ns: int) -> None:
        now_ns = perf_counter_ns()
        took_ns = now_ns - began_ns
        if self._first_calls[method] > 1:
            self._first_calls[method] -= 1
        elif self._spare_ns > 0:
            self._spare_ns -= took_ns
        else:
            # The paused methods share the time.
            others = sum(each > now_ns for each in self.due_ns.values())
            since_ns = max(self.due_ns[method], now_ns - BURST_NS)
            self.due_ns[method] = since_ns + max(took_ns * PAUSE_RATIO, least_ns) * (1 + others)

    def _report(self, method: str, observation: CallObservation) -> None:
        uses = []
        for code, names in observation.own_code:
            key = code, observation.is_cut
            if key not in self._unseen:
                self._unseen[key] = []
                with suppress(Exception):  # whatever the objects in the user's module raise
                    self._unseen[key] += uses_in(code, names, is_cut=observation.is_cut)
            uses += self._unseen[key]
        for use in (*sorted(observation.uses), *uses):
            if self._is_harmless(method, use):
                continue
            what = f"{self._title}.{method} {_what(use)}"
            self.newest.append(what)
            if (method, use.place) not in self.found and len(self.found) < USES_MAX:
                self.found[method, use.place] = what
                self._notices.add((method, use.place), f"{what}. {_advice(method, use)}")

    def _is_harmless(self, method: str, use: SourceUse) -> bool:
        names = [use.source.name, use.library, use.library.partition(".")[0]]
        names += [f"{method}: {name}" for name in names]
        return not self._harmless.isdisjoint([method, *filter(None, names)])


def _harmless_of(cls: type) -> frozenset[str]:
    listed = getattr(cls, "harmless_uses", ())
    listed = listed if isinstance(listed, tuple | list | set | frozenset) else (listed,)
    if not all(isinstance(each, str) for each in listed):
        raise ServiceError(
            f'{cls.__name__}.harmless_uses must be a tuple of names, such as ("time.monotonic",)'
        )
    return frozenset(listed)


def _what(use: SourceUse) -> str:
    verb = "reads the clock" if use.source.is_clock else "draws random numbers"
    called = f", called by {use.library}" if use.library else ""
    doubt = "" if use.is_sure else " if that line runs"
    return f"{verb} at {use.place} ({use.source.name}{called}){doubt}"


def _advice(method: str, use: SourceUse) -> str:
    remedy = "Use current.random, or an argument. Make secrets in the caller"
    if method == INIT:
        remedy = "Leave that to a command, which can use current.time and current.random"
    elif use.source.is_clock and use.library:
        remedy = "Give the library a clock that returns current.time, or pass the time to it"
    elif use.source.is_clock:
        remedy = "Use current.time, or an argument"
    name = use.library.partition(".")[0] or use.source.name
    return (
        "Each replica gets another value, and so does a voter that replays its journal after a "
        f"crash. {remedy}. If neither state nor result depends on it, write in the class: "
        f"harmless_uses = ({f'{method}: {name}'!r},)"
    )
