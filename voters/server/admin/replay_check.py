"""Checks that commands produce the same results when they are replayed after a restart.

A restarted voter rebuilds its state by replaying the log since its last snapshot. If a user's state
machine has been edited, or is not deterministic, the replay may produce a different state. So the
voter records a checksum of each result, and compares it during the replay. Only results that come
from a user's code are compared, and the messages of exceptions are ignored.

Edited code could return the same results and still produce a different state. So a service does
not replay calls of an edited command, and any other replay with edited code causes a warning.
"""

from __future__ import annotations

import logging
from collections import Counter
from typing import Final
from zlib import crc32

from trex_paxos.add_ons import load_add_on
from trex_paxos.core.chain import chain_run
from trex_paxos.core.machine import METADATA, Machine
from trex_paxos.core.metadata.calls import (
    describe_request,
    is_service,
    without_texts,
)
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.paxos.state import FixedRecord, State, contiguous
from trex_paxos.core.replica import name_of
from trex_paxos.core.sessions import Delivered
from trex_paxos.core.wire.messages import Kind, OutcomeStatus
from trex_paxos.runtime.interpreter.code_fingerprint import CodeHistory, parts_in_words
from trex_paxos.voters.config import CommandsEditedError, ResultsDifferError
from trex_paxos.voters.logs import log
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.storage.results import CODE_FILE, MEANING_FILE, VERSIONS_FILE, ResultFiles

SLOTS_NAMED: Final = 5
"""Maximum number of slots that a message names for each method."""
CHANGED_CODE_ADVICE: Final = (
    "Check the data. To get the old state back, kill this voter with SIGKILL before it writes a "
    "snapshot, and start the old code. Do not stop it cleanly, because that writes a snapshot."
)

_FAILED: Final = OutcomeStatus.FAILED


def has_user_code(machine: Machine) -> bool:
    """True if ``machine`` may be edited between two runs. Feature levels keep the results of the
    built-in machine the same.
    """
    return name_of(machine) != METADATA


def lost_record(state: State, files: ResultFiles) -> FixedRecord | None:
    """The record of committed slots that a crash kept out of the journal, if there is one.

    A voter applies slots before the journal marks them as committed. Only committed slots are
    applied, so a result that is recorded with the chain of accepted values proves that these values
    are committed.
    """
    first = state.fixed + 1
    values = contiguous(state.accepted, first, state.last_accepted)
    found = None
    for slot, chain in enumerate(chain_run(state.chain, first, values), first):
        if files.earlier(slot, chain) is not None:
            found = FixedRecord(slot, chain)
    return found


def has_run(slot: int, delivered: Delivered | None) -> bool:
    """True if the machine was given the value of ``slot``, whose outcome is ``delivered``."""
    return delivered is not None and delivered.slot == slot and delivered.status <= _FAILED


def replay_check_for(replica: Replica, files: ResultFiles) -> ReplayCheck:
    """The check that fits the machine of ``replica``. A service has a subclass that checks more."""
    if replica.service is None:
        return ReplayCheck(replica, files)
    check: ReplayCheck = load_add_on("service.voter").ServiceReplayCheck(replica, files)
    return check


class ReplayCheck:
    """Records the results of ``replica`` in ``files``, and compares them with the results of
    earlier runs.
    """

    def __init__(self, replica: Replica, files: ResultFiles) -> None:
        self.files: Final = files
        self._replica = replica
        self._has_metadata = isinstance(replica.machine, MetadataMachine)
        self._counts: Counter[str] = Counter()
        """The number of results that differ, by method."""
        self._slots: dict[str, list[int]] = {}
        """The first slots whose results differ, by method."""
        self._changes: list[str] = []
        """The ways in which the service's class now gives the replayed calls a different
        meaning.
        """
        self._edits: set[str] = set()
        """The edited commands of a service that have been replayed, or their edited helpers."""
        cls = replica.service.cls if replica.service else type(replica.machine)
        self._code = CodeHistory(cls, files.notes[CODE_FILE])

    def applied(self, slot: int, delivered: Delivered | None) -> bool:
        """Record the result of the slot that the replica has just applied. Returns False if the
        result differs from an earlier run's.
        """
        chain, command = self._replica.chain, self._replica.value.command
        checksum = 0  # if no command has run
        if delivered is not None and has_run(slot, delivered):
            body = delivered.body
            if delivered.status:  # the message of the exception follows the class name
                body = body.partition(b"\n")[0]
            elif self._has_metadata:
                body = without_texts(body) if is_service(command) else b""
            checksum = crc32(body, delivered.status)
        files = self.files
        files.add(slot, chain, checksum)
        if slot >= files.earlier_end or files.earlier(slot, chain) in (None, checksum):
            return True
        self._differs(slot, command)
        return False

    def _differs(self, slot: int, command: bytes) -> None:
        method = "apply"
        if self._has_metadata:
            kind, name = describe_request(command)
            method = name if name and kind == "call" else kind
        self._counts[method] += 1
        if self._counts[method] <= SLOTS_NAMED:
            self._slots.setdefault(method, []).append(slot)

    def replayed(self, slot: int, delivered: Delivered | None) -> None:
        """Record the result of a slot that is replayed before the voter starts. A result that
        differs from an earlier run's is noted for :meth:`require_same`.
        """
        self.applied(slot, delivered)
        value = self._replica.value
        if value.kind == Kind.COMMAND and has_run(slot, delivered):
            self._ran_again(slot, value.command)

    def check_meaning(self, *, is_from_start: bool) -> None:
        """End the replay. Does nothing here: a service's subclass checks that the replayed calls
        mean the same to the class as in the last run. ``is_from_start`` says that the replay began
        without a snapshot.
        """

    def record_meaning(self, snapshot_slot: int) -> None:
        """Store which code this run uses and, for a service, what calls mean to the class, so that
        the next run can compare. Call this once the voter starts."""
        code = self._code.continued(snapshot_slot, self._replica.applied)
        notes = {MEANING_FILE: b"", CODE_FILE: code, VERSIONS_FILE: b""}
        self.files.keep_notes(notes | self._notes())

    @property
    def doubt(self) -> str:
        """Why the replay may have made a different state than the first run; "" if nothing says
        so.
        """
        found = []
        if changes := self._code.changes:
            found.append(f"under changed code ({parts_in_words(changes)})")
        if self._counts or self._changes:
            found.append(f"with different results ({self._differences()})")
        if not found:
            return ""
        return (
            f"Logged calls have been replayed {' and '.join(found)}. The state may therefore "
            "differ from the one that they originally produced, even where their results are the "
            "same"
        )

    def warn_of_changed_code(self) -> None:
        """Warn the operator if the starting voter has replayed calls under changed code."""
        if self._code.changes:
            self._warn(f"{self.doubt}. {CHANGED_CODE_ADVICE}")

    def require_same(self) -> None:
        """Raise :class:`ResultsDifferError` if a replayed command gave another result than in an
        earlier run, or a replayed call now means something else to the service's class."""
        if self._counts or self._changes:
            raise ResultsDifferError(self._differences())

    def require_accepted(self, *, new_results: bool, edited_commands: bool) -> None:
        """After the replay, raise what :meth:`require_same` raises, or :class:`CommandsEditedError`
        if a service has replayed an edited command. The options are the differences that the
        operator has accepted, and ``new_results`` covers both."""
        if new_results:
            return
        self.require_same()
        if self._edits and not edited_commands:
            raise CommandsEditedError(parts_in_words(self._edits))

    def accept(self) -> None:
        """Let the new results replace all earlier results. Raises ``OSError`` if the earlier
        results cannot be deleted.
        """
        self.files.forget()
        if self._counts or self._changes:
            log(logging.WARNING, "voter.results.accepted", changed=self._differences())
        self._counts.clear()
        self._slots.clear()
        self._changes.clear()
        self._code.forget()

    def _differences(self) -> str:
        parts = []
        for method, slots in self._slots.items():
            more = self._counts[method] - len(slots)
            named = ", ".join(map(str, slots)) + (f" and {more:,} more" if more else "")
            parts.append(f"`{method}` in slot{'s' if slots[1:] else ''} {named}")
        return "; ".join(parts + self._likely_causes())

    # --- hooks that the check of a service overrides ----------------------------------------

    def _ran_again(self, slot: int, command: bytes) -> None:  # noqa: ARG002
        if not self._has_metadata:
            self._code.replayed(slot)

    def _notes(self) -> dict[str, bytes]:
        return {}

    def _warn(self, text: str) -> None:
        log(logging.WARNING, "voter.code.changed", why=text)

    def _likely_causes(self) -> list[str]:
        return []
