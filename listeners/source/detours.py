"""Finds another source for catch-up when the voter that the learner chose cannot help.

Such a fallback is called a *detour*. There are two cases:

- The voter offers a snapshot, because its log no longer has the slots. Another voter's log may
  still have them, in which case the listener skips no changes.
- None of the voters known from the log responds. They may all have been replaced while the listener
  was stopped. The listener then asks the voters in the cluster file, and trusts them as a new
  listener would, using the keys in keys.toml. This trust applies only to their responses over TLS,
  never to the stream.

If that fails too, the listener is *lost*, and :class:`Detours` explains why.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from typing import Final, NamedTuple

from trex_paxos.core.wire.messages import VOTER_ID_MAX, AskOther, CatchupEntries, SnapshotOffer
from trex_paxos.listeners.source.catchup import CatchupAnswer, CatchupError, KeysError
from trex_paxos.listeners.source.network import Archives
from trex_paxos.listeners.source.open_network import OpenNetwork

AVOIDED_S: Final = 30.0
"""Seconds after a failure during which a voter's log is not tried in place of a snapshot. In a busy
cluster, the offered snapshot could be deleted while the listener waits for that voter."""


class Answered(NamedTuple):
    """An answer of ``helper``, which ``archives`` has verified."""

    archives: Archives
    helper: int
    answer: CatchupAnswer


class Detours:
    """The catch-up requests of one listener."""

    def __init__(self, network: OpenNetwork) -> None:
        self._network = network
        self.heard_s = -math.inf
        """When the listener last heard from a voter, on the monotonic clock. Set by the caller."""
        self.tip = 0
        """The highest tip of a voter that has a valid certificate, but whose key is missing."""
        self._failures: dict[int, tuple[float, CatchupError]] = {}
        """Voter -> when and why the latest request to this voter failed."""
        self._taken: Answered | None = None
        """The detour that brought the latest answer. The detour is used until its helper's tip is
        reached.
        """
        self._turn = 0

    async def ask(self, helper: int, first: int, *, skip: bool) -> Answered:
        """Ask ``helper`` for the entries from ``first``; with ``skip``, for a newer snapshot. The
        answer may be another node's, and names its sender. Raises :class:`CatchupError` if
        ``helper`` fails and no other node answers in its place."""
        taken, self._taken = self._taken, None
        if taken is not None and _continues(taken, first) and not skip:
            with suppress(CatchupError):
                found = await self._ask(taken.archives, taken.helper, first)
                if _has_entries(found):
                    self._taken = found
                    return found
        try:
            found = await self._ask(self._network.archives, helper, first, skip=skip)
        except CatchupError:
            if from_files := await self._by_files(first):
                return from_files
            raise
        if isinstance(found.answer, AskOther):
            return await self._by_files(first) or found
        return found

    async def from_a_log(self, offered: Answered, first: int) -> Answered:
        """The entries from ``first``, if another voter's log has them; otherwise ``offered``, the
        answer in which one voter offered a snapshot."""
        for voter in self._network.voters.ids:
            failed_s = self._failures[voter][0] if voter in self._failures else -math.inf
            if voter != offered.helper and time.monotonic() - failed_s > AVOIDED_S:
                with suppress(CatchupError):
                    found = await self._ask(self._network.archives, voter, first)
                    if _has_entries(found):
                        self._taken = found
                        return found
        return offered

    async def _ask(
        self, archives: Archives, helper: int, first: int, *, skip: bool = False
    ) -> Answered:
        ask = self._network.newest if skip and self._network.newest else archives.entries
        try:
            answer = await ask(helper, first)
        except CatchupError as error:
            self._failed(error)
            raise
        if isinstance(answer, AskOther):
            self._failed(CatchupError(helper, answer.reason))
        else:
            self._failures.pop(helper, None)
        return Answered(archives, helper, answer)

    def _failed(self, error: CatchupError) -> None:
        if error.helper <= VOTER_ID_MAX:
            self._failures[error.helper] = (time.monotonic(), error)
        if isinstance(error, KeysError):
            self.tip = max(self.tip, error.tip)

    async def _by_files(self, first: int) -> Answered | None:
        """If no known voter answers, ask a voter of the cluster file for the slots from ``first``,
        a different voter at each call. An answer without new entries or a snapshot does not count,
        because a voter that was removed may still run. Returns the answer; None if nobody was asked
        or no answer counts."""
        errors, voters = self._errors(), self._network.voters
        if not errors or self._network.by_files is None:
            return None
        others = [
            voter
            for voter in voters.listed
            if voter not in voters.ids or isinstance(errors[voter], KeysError)
        ]
        if not others:
            return None
        voter = others[self._turn % len(others)]
        self._turn += 1
        with suppress(CatchupError):
            found = await self._ask(self._network.by_files(), voter, first)
            if _has_entries(found) or isinstance(found.answer, SnapshotOffer):
                self._taken = found
                return found
        return None

    def _errors(self) -> dict[int, CatchupError]:
        """Why each voter has failed since any voter was last heard from; empty unless all known
        voters have failed.
        """
        failures = self._failures.copy()  # other threads read the status
        errors = {voter: error for voter, (at_s, error) in failures.items() if at_s > self.heard_s}
        return errors if errors.keys() >= set(self._network.voters.ids) else {}

    @property
    def lacks_keys(self) -> bool:
        """True if the listener can follow no voter although one answers, because that voter's
        signature cannot be checked."""
        return any(isinstance(error, KeysError) for error in self._errors().values())

    @property
    def trouble(self) -> str:
        """Why the listener can follow no voter, and what to do; "" if a voter can be followed."""
        errors = [error for _, error in sorted(self._errors().items())]
        for error in errors:
            if isinstance(error, KeysError):
                return (
                    f"It cannot follow any voter. Voter {error.helper} answers, but {error.reason}"
                )
        if not errors:
            return ""
        reasons = "".join(f"Voter {error.helper}: {error.reason}. " for error in errors)
        return (
            f"It cannot follow any voter. {reasons}If the voters were changed or moved, copy the "
            "new cluster file and new credentials to this machine, and restart the listener"
        )


def _has_entries(found: Answered) -> bool:
    return isinstance(found.answer, CatchupEntries) and bool(found.answer.values)


def _continues(found: Answered, first: int) -> bool:
    """True if ``first`` follows the entries of ``found``, whose sender has more."""
    answer = found.answer
    return isinstance(answer, CatchupEntries) and answer.end.slot + 1 == first <= answer.tip.slot
