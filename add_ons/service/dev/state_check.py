"""The check of a service's state after each command, for ``trex dev`` and the test clusters.

A snapshot finds the same faults, but much later, and cannot say which method caused them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.service.definition.methods import Method
from trex_paxos.service.definition.notices import Notices
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.dev.copy_check import CopyCheck
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.service.shards.machine import machine_for
from trex_paxos.service.snapshots import state

SMALL_BYTES: Final = 16_000
"""The size up to which a state, or a bucket, is checked after each command."""
SMALL_DATABASE_BYTES: Final = 256_000
"""As ``SMALL_BYTES``, for a class with a SQLite database. An empty table takes 4,096 bytes."""
CHECKS_MAX: Final = 50
"""All checks together read at most this multiple of the size limit, to keep long runs fast.

Each check counts as at least half the size limit, because a check starts two processes.
"""


class StateCheck:
    """Checks after commands that the state of the class ``cls`` survives a snapshot, and reports
    the first fault. All checked replicas run in one thread.
    """

    def __init__(self, cls: type, report: Callable[[str], None]) -> None:
        self._service = service_of(cls)
        self._report = report
        has_database = bool(self._service.initial.databases)
        self._small_bytes = SMALL_DATABASE_BYTES if has_database else SMALL_BYTES
        self._bytes_left = CHECKS_MAX * self._small_bytes
        self._slot = 0
        self._copies = CopyCheck()
        self._has_reported = False
        self._unchecked: dict[int, tuple[object, int]] = {}
        """The instances that are no longer checked, by id, each with the last checked slot."""

    def machine(self) -> ServiceMachine:
        """A new replica of the service, whose state is checked after commands."""
        machine = machine_for(self._service.cls)
        machine.before_command = partial(self._before_command, machine)
        machine.after_command = partial(self._after_command, machine.notices)
        machine.replies = self._copies.replies
        return machine

    def check_rest(self) -> None:
        """Check the states that are no longer checked after each command."""
        for instance, slot in self._unchecked.values():
            self._check(
                instance, f"A command after slot {slot}, when the check after each command ended,"
            )
        self._unchecked.clear()

    def _before_command(
        self, machine: ServiceMachine, method: Method, slot: int, instance: object, command: bytes
    ) -> None:
        if not self._has_reported and id(instance) not in self._unchecked:
            self._copies.before(machine, method, slot, instance, command)

    def _after_command(self, notices: Notices, method: Method, slot: int, instance: object) -> None:
        self._copies.after(method, slot)
        if self._has_reported or id(instance) in self._unchecked:
            return
        if is_first := slot > self._slot:  # else another replica has checked this slot
            self._slot = slot
            self._check(instance, f"{method.title}, in slot {slot},", notices)
        with suppress(Exception):  # whatever the user's objects raise
            size = state.estimated_bytes(self._service, instance)
            self._bytes_left -= max(size, self._small_bytes // 2) if is_first else 0
            if size > min(self._small_bytes, self._bytes_left):
                self._unchecked[id(instance)] = instance, slot

    def _check(self, instance: object, who: str, notices: Notices | None = None) -> None:
        if self._has_reported:
            return
        try:
            why = state.why_not_restorable(self._service, instance, notices)
        except StateUnwritable as error:  # the verification was aborted
            why = str(error)
        if why:
            self._has_reported = True
            self._report(f"{who} has left a state that a snapshot cannot bring back.\n  {why}")
