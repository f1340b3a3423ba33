"""Counting the calls of a service's methods. The counts belong to one process: they are not
replicated, and no result depends on them."""

from __future__ import annotations

from collections.abc import Iterable
from time import perf_counter_ns
from typing import Final

from trex_paxos.core.metadata.calls import CallResult, Returned
from trex_paxos.core.wire.messages import MethodFigures
from trex_paxos.service.definition.methods import Method


class MethodCount:
    """The calls of one method that have run here."""

    __slots__ = ("calls", "errors", "is_command", "longest_ns", "name", "time_ns")

    def __init__(self, method: Method) -> None:
        self.name: Final = method.name
        self.is_command: Final = method.is_command
        self.calls = self.errors = self.time_ns = self.longest_ns = 0

    def add(self, began_ns: int, result: CallResult) -> CallResult:
        """Count a call that began at ``began_ns`` of ``perf_counter_ns``, and return ``result``.

        This method does not wrap the call: one more frame would change where a recursion ends.
        """
        took_ns = perf_counter_ns() - began_ns
        self.calls += 1
        self.time_ns += took_ns
        if took_ns > self.longest_ns:  # noqa: PLR1730 - half the time of max()
            self.longest_ns = took_ns
        if type(result) is not Returned:
            self.errors += 1
        return result

    @property
    def figures(self) -> MethodFigures:
        """The calls, errors and running times that have been counted so far."""
        times_us = self.time_ns // 1000, self.longest_ns // 1000
        return MethodFigures(self.name, self.is_command, self.calls, self.errors, *times_us)


def counts_for(methods: Iterable[Method]) -> dict[str, MethodCount]:
    """A new count for each of ``methods``, by name."""
    return {method.name: MethodCount(method) for method in methods}
