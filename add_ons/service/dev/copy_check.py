"""Checks whether a command's use of a clock or randomness changes the outcome.

``trex dev`` and the test clusters use this check. If the watch sees such a use, the command runs
again on two copies of the previous state, in another process. If the two runs end differently, the
caller gets an error. Only the caller's reply is changed: the result in the log stays, so a voter
without this check replays the log in the same way.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from trex_paxos.core.metadata.calls import Raised, encode_call_result, without_texts
from trex_paxos.service.definition.methods import Method
from trex_paxos.service.definition.service import Service
from trex_paxos.service.machine import ServiceMachine

CALLS_MAX: Final = 100
"""A method is no longer checked after this many calls in a row without a clock or randomness."""
REPLIES_MAX: Final = 1024
"""The number of replies that are kept for a leader that applies their slots later."""


class _Before(NamedTuple):
    """A command, the replica that is about to run the command, and a snapshot of the instance."""

    command: bytes
    machine: ServiceMachine
    chunks: Iterator[bytes]
    """The snapshot's chunks, which cost little unless they are read."""


class CopyCheck:
    """Runs a command that used a clock or randomness twice more, on copies of the state, and
    replies with an error if the two runs differ.

    All checked replicas run in one thread. The first replica to apply a slot checks for all.
    """

    def __init__(self) -> None:
        self.replies: Final[dict[int, bytes]] = {}
        """The error replies by slot, for ``ServiceMachine.replies``."""
        self._slot = 0
        self._before: _Before | None = None
        self._calls: Counter[str] = Counter()
        self._capturer: ServiceMachine | None = None

    def before(
        self, machine: ServiceMachine, method: Method, slot: int, instance: object, command: bytes
    ) -> None:
        """Keep the state of ``instance``, on which ``machine`` is about to run ``command``.

        Does nothing if ``slot`` was seen already, or CALLS_MAX calls of ``method`` in a row have
        used no clock or randomness.
        """
        if slot <= self._slot or self._calls[method.name] >= CALLS_MAX:
            return
        self._slot = slot
        with suppress(Exception):  # StateCheck reports a state that cannot be captured
            capturer = self._capturer = self._capturer or ServiceMachine(machine.service.cls)
            _set_levels(capturer, machine.level, machine.service_level)
            capturer.instance = instance
            self._before = _Before(command, machine, capturer.snapshot())
            machine.watch.due_ns[method.name] = 0

    def after(self, method: Method, slot: int) -> None:
        """If the command that has just run used a clock or randomness, run it twice on copies of
        the previous state. If the runs differ, put an error into ``replies``.
        """
        before, self._before = self._before, None
        if before is None:
            return
        uses = before.machine.watch.newest
        self._calls[method.name] = 0 if uses else self._calls[method.name] + 1
        with suppress(Exception):  # whatever the user's objects raise
            if uses and (part := self._differing_part(slot, before)):
                why = (
                    f"{'; '.join(uses[:3])}. Two runs of this call from the same state gave "
                    f"different {part}, so replicas would differ. The call has run. Use "
                    "current.time, current.random or an argument. To run the class as it is, use "
                    "check_state=False, or trex dev --no-check-state"
                )
                self.replies[slot] = encode_call_result(Raised("NotDeterministic", why))
        if len(self.replies) > REPLIES_MAX:
            del self.replies[next(iter(self.replies))]

    def _differing_part(self, slot: int, before: _Before) -> str:
        machine = before.machine
        moment = slot, machine.slot_time_ms()
        return machine.writer.run_apart(
            _run_twice, b"".join(before.chunks), before.command, *moment
        )


def _set_levels(machine: ServiceMachine, level: int, service_level: int) -> None:
    if machine.level < level:
        machine.apply(1, machine.level_command(level))
    machine.service_level = service_level


def _run_twice(service: Service, snapshot: bytes, command: bytes, slot: int, time_ms: int) -> str:
    """What differs between two runs of ``command`` from ``snapshot``: "results", "states", or "" if
    nothing does.
    """
    copy, results, starts, ends = ServiceMachine(service.cls), [], [], []
    copy.slot_time_ms = lambda: time_ms
    for _ in range(2):
        copy.restore(snapshot)
        starts.append(b"".join(copy.snapshot()))
        results.append(without_texts(copy.apply(slot, command)))
        ends.append(b"".join(copy.snapshot()))
    if results[0] != results[1]:
        return "results"
    # A class's own snapshot may write equal states as different bytes.
    return "states" if starts[0] == starts[1] and ends[0] != ends[1] else ""
