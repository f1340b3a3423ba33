"""The calls that one write or read makes to the owners of the key, with actions and state."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.node.core.part import growing_pause_ms
from trex_paxos.node.core.stamps import (
    Complaint,
    Kind,
    StampedRequest,
    StampError,
    answer_in,
    request_text,
)

RETRY_MS_MIN: Final = 20
"""The pause before an owner is called again after a failure.

Each further pause is twice as long.
"""
RETRY_MS_MAX: Final = 1000

Mark: TypeAlias = tuple[int, ...]
"""Numbers from the view of the ring, such as an owner's lease, that must stay the same for that
owner's answer to count.
"""


class Call(msgspec.Struct, frozen=True):
    """Have the program send a request of ``kind`` to ``member``, and send the text ``stamp`` along,
    unless that text is empty.

    The outcome must be reported under the number ``id``.
    """

    id: int
    kind: Kind
    member: Member
    stamp: str


class Barrier(msgspec.Struct, frozen=True):
    """Wait until the view has all that the voters have committed.

    The outcome is reported like the outcome of a :class:`Call`. The view for the next step must be
    taken after the wait has ended.
    """

    id: int


class Abandon(msgspec.Struct, frozen=True):
    """The outcome of the call ``id`` is of no use any more."""

    id: int


class Sleep(msgspec.Struct, frozen=True):
    """Take the next step at the next outcome or change of the ring, when the view reaches ``slot``
    (0: none), or after ``ms``."""

    ms: int
    slot: int = 0


class Succeeded(msgspec.Struct, frozen=True):
    """The write or read has succeeded.

    A write may be acknowledged, and ``members`` have stored the write. A read may return the result
    of the call ``id``.
    """

    members: tuple[Member, ...]
    id: int = 0


class TimedOut(msgspec.Struct, frozen=True):
    """The deadline has passed. ``why`` says what was missing."""

    why: str


CallAction: TypeAlias = Call | Barrier | Abandon | Sleep | Succeeded | TimedOut
"""Each step ends with a ``Sleep``, ``Succeeded`` or ``TimedOut``. These occur nowhere else."""


class Attempt(msgspec.Struct, omit_defaults=True):
    """The state of the calls, with retries, that one write or read makes to one owner or to the
    voters.

    ``mark`` has numbers such as the owner's lease. When they change, a new attempt begins.
    """

    mark: Mark = ()
    id: int = 0
    """The number of the last call."""
    stamp: str = ""
    """The text that was sent along with the last call, to which the answer must belong."""
    called_ms: int = 0
    took_ms: int = 0
    is_running: bool = False
    is_answered: bool = False
    is_sure: bool = False
    version: str = ""
    failures: int = 0
    again_ms: int = 0
    error: str = ""
    waited_ms: int = 0
    """How long a write has waited for this owner while suspecting that the owner fails."""


class Calls(msgspec.Struct, kw_only=True, omit_defaults=True):
    """The state of one write or read of ``key`` in ``cluster``, with the deadline ``ends_ms``.

    ``id`` is 16 random hexadecimal digits. ``sender`` names the node or the gateway. All times must
    be from the same clock, which may be any clock.
    """

    cluster: bytes
    sender: str
    key: bytes
    id: str
    ends_ms: int
    owners: dict[str, Attempt] = {}
    voters: Attempt = msgspec.field(default_factory=Attempt)
    count: int = 0
    """How many calls this write or read has made."""
    heard: int = 0
    """The newest slot with a change of the nodes that any answer has reported."""
    version: str = ""
    """The version of a write. Once set, the version never changes: an owner may have stored it."""

    def answered(self, call: int, stamp: str, now_ms: int, version: str = "") -> None:
        """Record the answer to call number ``call``, and the ``version`` that the owner has stored.

        ``stamp`` is the text that came back for TRex. If that text does not belong to the request,
        the call counts as failed. An answer to a call that no longer runs is ignored.
        """
        attempt = self._running(call)
        if attempt is None:
            return
        attempt.is_sure = True  # an owner without stamps has checked the read itself
        if attempt.stamp:
            try:
                answer = answer_in(stamp, attempt.stamp)
            except StampError as error:
                self.failed(call, str(error), now_ms)
                return
            self.heard, attempt.is_sure = max(self.heard, answer.stamp), answer.is_sure
        attempt.is_running, attempt.is_answered, attempt.version = False, True, version
        attempt.took_ms = now_ms - attempt.called_ms

    def failed(self, call: int, error: str, now_ms: int) -> None:
        """Record that call number ``call`` has failed, and schedule a retry after a pause that
        grows with each failure. Does nothing if the call no longer runs.
        """
        attempt = self._running(call)
        if attempt is None:
            return
        attempt.is_running, attempt.error = False, error
        attempt.failures += 1
        pause_ms = growing_pause_ms(attempt.failures, RETRY_MS_MIN, RETRY_MS_MAX, self.id)
        attempt.again_ms = now_ms + pause_ms

    def _running(self, call: int) -> Attempt | None:
        attempts = (*self.owners.values(), self.voters)
        return next((each for each in attempts if each.is_running and each.id == call), None)

    def _align(self, marks: Mapping[str, Mark]) -> list[CallAction]:
        """Begin a new attempt for each owner whose entry in ``marks`` (numbers such as the owner's
        lease) is new or has changed, and forget the owners without an entry.

        Returns an ``Abandon`` for each running call of the attempts that were dropped.
        """
        before, self.owners = self.owners, {}
        for name, mark in marks.items():
            is_same = name in before and before[name].mark == mark
            self.owners[name] = before.pop(name) if is_same else Attempt(mark)
        return [Abandon(each.id) for each in before.values() if each.is_running]

    def _is_due(self, attempt: Attempt, now_ms: int) -> bool:
        """True if a call is due now. Each owner gets a first call even if the deadline is short."""
        if attempt.is_running or attempt.is_answered:
            return False
        return not attempt.failures or attempt.again_ms <= now_ms < self.ends_ms

    def _call(self, view: NodeRing, member: Member, kind: Kind, now_ms: int) -> Call:
        """Build the next call to the owner ``member``, and record that the call is running."""
        attempt, call = self.owners[member.id], self._request(view, member, kind)
        attempt.id, attempt.stamp, attempt.is_running = call.id, call.stamp, True
        attempt.called_ms = now_ms
        return call

    def _request(
        self, view: NodeRing, member: Member, kind: Kind, complaint: Complaint | None = None
    ) -> Call:
        self.count += 1
        if not view.carries_stamps(member):
            return Call(self.count, kind, member, "")
        request = StampedRequest(
            kind=kind,
            to=member.id,
            lease=member.lease,
            stamp=max(view.stamp, self.heard),
            id=f"{self.id}{self.count}",
            token=key_token(self.key),
            version=self.version,
            complaint=complaint,
        )
        return Call(self.count, kind, member, request_text(request, self.cluster))

    def _ask_voters(self, now_ms: int) -> list[CallAction]:
        if not self._is_due(self.voters, now_ms):
            return []
        self.count += 1
        self.voters.id, self.voters.is_running = self.count, True
        return [Barrier(self.count)]

    def _waiting(
        self, view: NodeRing, actions: list[CallAction], why: str, now_ms: int, wake_ms: int
    ) -> list[CallAction]:
        """``actions``, followed by a sleep until ``wake_ms`` at the latest.

        After the deadline, ``TimedOut(why)`` takes the place of the sleep, unless ``actions`` begin
        a call.
        """
        if now_ms >= self.ends_ms and all(isinstance(each, Abandon) for each in actions):
            return [*actions, TimedOut(why)]
        retries = [each.again_ms for each in (*self.owners.values(), self.voters)]
        times = [each for each in (*retries, wake_ms, self.ends_ms) if each > now_ms]
        sleep_ms = min(times) - now_ms if now_ms < self.ends_ms else 0
        return [*actions, Sleep(sleep_ms, self.heard if self.heard > view.slot else 0)]

    def _why_behind(self, view: NodeRing) -> str:
        """Why ``view`` is too old to judge the answers; "" if the view is new enough.

        No answer may report a change of the nodes that ``view`` lacks (ST11).
        """
        if self.heard <= view.slot:
            return ""
        return (
            f"an owner knows the ring as of slot {self.heard}, and {self.sender} only as of "
            f"{view.slot}. Check that its listener follows the log"
        )

    def _unanswered(self, members: Iterable[Member]) -> list[str]:
        return [each.id for each in members if not self.owners[each.id].is_answered]
