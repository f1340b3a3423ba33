"""Recognizes faults that show up as symptoms elsewhere, such as wrong keys and clocks.

A rule that reports a symptom, such as a voter that is cut off, asks ``Evidence.known_causes`` for
advice. If there is none, the rule lists the possible causes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from trex_paxos.core.request_errors import Unavailable
from trex_paxos.core.wire.messages import Eras, Status
from trex_paxos.health.evidence.majority import Health, listed
from trex_paxos.health.evidence.reply import Reply
from trex_paxos.health.fmt import age

CLOCK_APART_MS: Final = 1_000
"""Wall clocks that differ by more than this get a note.

Consensus does not use wall clocks, but certificates do, and a difference makes logs hard to read.
"""
VOTERS_FIRST: Final = "Repair the voters first: listeners stay behind until writes succeed again."
_ROTATION: Final = (
    "Voter {} is at a different step of a key rotation than {}, so their {} keys do not match. "
    "Copy every voter's directory from `credentials` to its machine, and check with "
    "`trex keys show`."
)


def eras_of(found: Mapping[int, Status] | Mapping[int, Status | Unavailable]) -> Eras | None:
    """The voter sets that the most up-to-date voter reports. None if no voter reports any."""
    known = [each for each in found.values() if isinstance(each, Status) and each.eras is not None]
    return max(known, key=lambda each: each.fixed).eras if known else None


class KnownCauses:
    """For each symptom, advice that names the cause, or "" if the evidence shows none.

    ``voter`` is the voter that has the symptom. Without one, all voters are examined.
    """

    def __init__(
        self,
        statuses: Mapping[int, Status],
        replies: Iterable[Reply],
        revoked: frozenset[int],
        offsets_ms: Mapping[int, int],
        now_ms: int,
        health: Health,
    ) -> None:
        self._statuses = statuses
        self._replies = {each.voter: each for each in replies}
        self._revoked = revoked
        self._offsets_ms = offsets_ms
        self._now_ms = now_ms
        self._health = health

    def with_unrecorded_key(self) -> list[int]:
        """The voters that sign with another key than the log has for their disk."""
        eras = eras_of(self._statuses)
        keys = {(each.id, each.incarnation): each.key for each in eras.now.seats} if eras else {}
        return [
            voter
            for voter, status in self._statuses.items()
            if status.seat
            and keys.get((voter, status.incarnation)) not in (None, b"", status.seat.key)
        ]

    def of_cut_link(self, voter: int | None = None) -> str:
        """Voters do not hear each other."""
        return self._rotation(voter, "voter")

    def of_unverified_data(self, voter: int | None = None) -> str:
        """Data that needs a voter's signature does not arrive."""
        suspects = self._suspects(voter)
        if unrecorded := [each for each in self.with_unrecorded_key() if each in suspects]:
            return f"The signing key of {listed(unrecorded)} is not in the log. Fix that first."
        return ""

    def of_missing_stream(self) -> str:
        """The stream, or a part of it, does not arrive."""
        return self.of_unverified_data() or self._rotation(None, "stream")

    def of_missing_heartbeats(self, voter: int) -> str:
        """A voter answers over TCP, but its heartbeats do not arrive."""
        if advice := self.of_unverified_data(voter):
            return advice
        if self._revoked:  # a revoked voter relays none either
            revoked = listed(sorted(self._revoked))
            return f"The revoked certificate of {revoked} can cause this. Fix that first."
        return self._rotation(voter, "stream")

    def of_lagging_listener(self) -> str:
        """A listener is behind, or has an old ring."""
        return VOTERS_FIRST if self._health.writes is False or not self._health.leader else ""

    def clue_to_silence(self, voter: int) -> str:
        """A sentence to put before the advice about a voter that does not answer over TCP."""
        reply = self._replies.get(voter)
        is_tls = reply is not None and reply.silence in ("closed", "certificate")
        return self.clue_to_expiry(voter) if is_tls else self._listen_host(voter)

    def clue_to_expiry(self, voter: int) -> str:
        """A sentence to put before the advice about a voter's expired or expiring certificate."""
        if (reply := self._replies.get(voter)) is None:
            return ""
        ahead_ms = self._offsets_ms.get(voter, 0)
        if not ahead_ms and reply.status and reply.status.time_ms:
            ahead_ms = max(0, reply.status.time_ms - self._now_ms)  # a late answer looks behind
        if abs(ahead_ms) <= CLOCK_APART_MS:
            return self._listen_host(voter)
        return (
            f"Its clock is {age(abs(ahead_ms))} {'ahead of' if ahead_ms > 0 else 'behind'} the one "
            "here, and each machine checks certificates by its own clock. Correct the wrong clock "
            "first. "
        )

    def _listen_host(self, voter: int) -> str:
        reply = self._replies.get(voter)
        if reply and reply.listen_host and reply.silence in ("refused", "unknown"):
            return f"The cluster file sets its listen_host to {reply.listen_host}. "
        return ""

    def _suspects(self, voter: int | None) -> list[int]:
        return [voter] if voter is not None and voter in self._replies else list(self._statuses)

    def _rotation(self, voter: int | None, ring: str) -> str:
        """Advice if ``voter`` and another voter cannot decrypt each other's messages with their
        "voter" or "stream" keys."""
        held = {
            each: epochs
            for each, status in self._statuses.items()
            if (epochs := status.voter_epochs if ring == "voter" else status.stream_epochs)
        }
        for suspect in filter(held.__contains__, self._suspects(voter)):
            own = held[suspect]
            others = [each for each, its in held.items() if its[0] not in own or own[0] not in its]
            if others:
                return _ROTATION.format(suspect, listed(others), ring)
        return ""
