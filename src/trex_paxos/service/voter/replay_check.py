"""What a replay checks for a service, beside the results: the meaning of the replayed calls, the
use of clocks and randomness, and the versions of the listed packages."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from trex_paxos.core.metadata.calls import ServiceCall, decode_request, is_service
from trex_paxos.core.metadata.commands import CommandError
from trex_paxos.service.calls.meaning import CallMeaning
from trex_paxos.service.calls.origin import Origin, decode_origin, version_changes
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
        have changed since the voter's last run.

        ``is_from_start`` means that the replay began without a snapshot.
        """
        self._machine.watch.end_replay()
        meaning = CallMeaning(self._machine.service)
        recorded, self._meaning = self.files.notes[MEANING_FILE], meaning.data
        self._changes = meaning.changes(recorded, self._calls, is_from_start=is_from_start)

    def _ran_again(self, slot: int, command: bytes) -> None:
        if call := _call_in(command):
            self._code.replayed(slot)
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


def _call_in(command: bytes) -> ServiceCall | None:
    with suppress(CommandError):
        if is_service(command) and isinstance(call := decode_request(command), ServiceCall):
            return call
    return None
