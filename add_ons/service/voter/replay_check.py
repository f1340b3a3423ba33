"""What a replay checks for a service, beside the results: the meaning of the replayed calls, the
use of clocks and randomness, and the versions of the listed packages."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Final, cast

from trex_paxos.core.metadata.calls import ServiceCall, decode_request, is_service
from trex_paxos.core.metadata.commands import CommandError
from trex_paxos.runtime.interpreter.code_fingerprint import Code, part_of
from trex_paxos.service.calls.meaning import CallMeaning
from trex_paxos.service.calls.origin import Origin, decode_origin, version_changes
from trex_paxos.service.definition.variables import names_in
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.voters.server.admin.replay_check import ReplayCheck
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.storage.results import MEANING_FILE, VERSIONS_FILE, ResultFiles


class ServiceReplayCheck(ReplayCheck):
    """Checks whether a restarted voter's replay of a service's calls may have given another state
    than their first run.
    """

    def __init__(self, replica: Replica, files: ResultFiles) -> None:
        assert isinstance(replica.machine, ServiceMachine)
        self._machine: Final = replica.machine
        self._machine.watch.begin_replay()
        super().__init__(replica, files)
        self._calls: dict[tuple[str, tuple[str, ...]], None] = {}
        """The replayed methods, with the arguments that were given."""
        self._meaning = b""

    def check_meaning(self, *, is_from_start: bool) -> None:
        """Note the types, defaults and initial values that the replayed calls depend on, and that
        have changed since the voter's last run, and the edited commands.

        ``is_from_start`` means that the replay began without a snapshot.
        """
        self._machine.watch.end_replay()
        meaning = CallMeaning(self._machine.service)
        recorded, self._meaning = self.files.notes[MEANING_FILE], meaning.data
        self._changes = meaning.changes(recorded, self._calls, is_from_start=is_from_start)
        # An edit that adds a level, or rolls one back, is meant to leave old calls as they were.
        if not meaning.has_other_level(recorded):
            self._edits = self._code.new_edits(self._parts_used_by, self._methods_in_snapshot())

    def _methods_in_snapshot(self) -> list[tuple[Code, str]]:
        """If the snapshot held calls in place of a state: their methods, with the original code."""
        if (kept := self._machine.rerun) is None:
            return []
        methods = {call.method for each in kept.calls if (call := _call_in(each.command))}
        return [(kept.code, method) for method in methods]

    def _parts_used_by(self, name: str, code: Code) -> set[str]:
        """The parts of ``code`` that are the method ``name``, or functions that it mentions,
        directly or not. A query is left out, since it cannot change the state."""
        service = self._machine.service
        methods = service.methods
        queries = {each.name for each in methods.values() if not each.is_command}
        todo: list[object] = [methods[name].function] if name in methods else []
        parts: set[str] = set()
        met: set[FunctionType] = set()
        for each in todo:  # the list grows meanwhile
            if isinstance(each, property):
                todo += each.fget, each.fset
            elif isinstance(each, FunctionType | classmethod | staticmethod):
                function = inspect.unwrap(cast("FunctionType", each))
                if isinstance(function, FunctionType) and function not in met:
                    met.add(function)
                    if (part := part_of(function)) in code:
                        parts.add(part)
                        todo += _mentioned(function, service.cls, queries)
        return parts

    def _ran_again(self, slot: int, command: bytes) -> None:
        if call := _call_in(command):
            self._code.replayed(slot, call.method)
            self._calls[call.method, tuple(call.arguments)] = None

    def _notes(self) -> dict[str, bytes]:
        versions = self._machine.origin.versions
        encoded = Origin(versions).encode() if versions else b""
        return {MEANING_FILE: self._meaning, VERSIONS_FILE: encoded}

    def _warn(self, text: str) -> None:
        self._machine.notices.add("replay", text)

    def _likely_causes(self) -> list[str]:
        causes = list(self._machine.watch.found.values()) if self._slots else []
        causes += self._changes
        last = decode_origin(self.files.notes[VERSIONS_FILE]).versions
        for package, old, new in version_changes(last, self._machine.origin.versions):
            causes.append(f"{package} was {old or 'absent'} then, and is {new or 'absent'} now")
        return causes


def _mentioned(function: FunctionType, cls: type, queries: set[str]) -> Iterator[object]:
    """What the names in ``function`` may stand for: its globals, the members of the modules and
    classes among those, and the members of ``cls`` other than its ``queries``."""
    names, known = set(names_in(function.__code__)), function.__globals__
    yield from map(known.get, names)
    for owner in (*cls.__mro__, *known.values()):
        if issubclass(type(owner), type | ModuleType):
            wanted = names - queries if owner in cls.__mro__ else names
            yield from map(vars(owner).get, wanted)


def _call_in(command: bytes) -> ServiceCall | None:
    with suppress(CommandError):
        if is_service(command) and isinstance(call := decode_request(command), ServiceCall):
            return call
    return None
