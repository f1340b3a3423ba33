"""Verifies the data that a listener receives, trusting only the voters' signatures.

Everything that reaches the listener's state is checked here: the stream and its repairs, catch-up
responses, and snapshots. (``trex_core.stream.proof`` works out which runs of slots the signed tips
prove.) So it does not matter whether the sender is a voter, another listener, or an attacker who
has the stream key.

Signatures from a copy of the cluster are rejected. A copy has the same keys but different
addresses, so messages carry an *address mark*, a hash of the voters' addresses
(``trex_core.wire.address_marks``). When a message has an unknown mark, the listener asks that voter
for its mark over TLS.

The newest slots are kept in a repair cache, to serve other listeners.
"""

from __future__ import annotations

import asyncio
import math
import random
import time
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.cluster import ClusterConfig, address_mark
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.stream.proof import Proof
from trex_paxos.core.stream.repair_cache import RepairCache
from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.core.wire.address_marks import Marks, mark_in
from trex_paxos.core.wire.crypto import SIGNATURE_BYTES, Verifier
from trex_paxos.core.wire.messages import (
    CHAIN_BYTES,
    NO_BALLOT,
    Ballot,
    CatchupEntries,
    SignedTip,
    SnapshotOffer,
)
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net.gate import Gate

FAILURES_PER_S: Final = 200
"""Maximum number of failed signature checks of datagrams, per second and in a burst."""
FORGED_FREE: Final = 100
"""Up to this many recent forgeries, every datagram is checked. With N recent forgeries beyond that,
each datagram is checked with probability FORGED_FREE / N. A genuine datagram thus has the same
probability as a forgery, at any time of arrival. If the probability depended on the remaining
FAILURES_PER_S budget, a burst just before a heartbeat would leave no budget for the heartbeat."""
LATE_S: Final = 0.55
"""The time constant, in seconds, of the exponential decay of the count of recent forgeries. In a
flood, FORGED_FREE / LATE_S datagrams are checked per second. That is a little below FAILURES_PER_S,
so that budget is rarely used up."""
ASK_AGAIN_S: Final = 8.0
"""Seconds before a voter is asked again for its address mark (a hash of the voters' addresses). The
time doubles with each request, up to ASK_AGAIN_S_MAX."""
ASK_AGAIN_S_MAX: Final = 64.0
REPAIR_CACHE_SLOTS_MAX: Final = 8192
"""Maximum number of slots cached for other listeners."""
REPAIR_CACHE_BYTES_MAX: Final = 8 << 20
"""Maximum bytes of values cached for other listeners."""


def _first_requests(voters: Iterable[int]) -> dict[int, tuple[float, Doubling[float]]]:
    """For each voter, when it may be asked for its address mark, and the pause after that."""
    return {voter: (0.0, Doubling(ASK_AGAIN_S, ASK_AGAIN_S_MAX)) for voter in voters}


class Trust:
    """Verifies a listener's input against the voters' public keys from keys.toml and the log.
    ``counters`` counts rejected input as ``dropped_<reason>``."""

    def __init__(
        self, cluster: ClusterConfig, credentials: Credentials, counters: Counter[str]
    ) -> None:
        self.voters = Voters(cluster)
        """The trusted voters and their addresses."""
        self._credentials = credentials
        self._verifier = Verifier(credentials.keys.public, cluster.cluster_id_bytes)
        self._counters = counters
        self.marks: Final = Marks(address_mark(cluster), self._on_unknown_mark)
        self.ask: Callable[[int, int], None] | None = None
        """A callback that asks a voter for its address mark, given the voter and the unknown
        mark."""
        self.want_keys: Callable[[], None] | None = None
        """Has the voters asked for their public keys. None if these keys come from a file."""
        self.has_asked_for_keys: Final = asyncio.Event()
        """Set unless the first request for the voters' public keys is under way."""
        self.has_asked_for_keys.set()
        self.gate: Final = Gate(credentials)
        """Admits relays and followers of other authorities."""
        self._ask_again = _first_requests(cluster.voter_ids)
        """Voter -> when the voter may be asked for its mark again, and how long to wait after
        that.
        """
        self._failures = TokenBucket(FAILURES_PER_S, FAILURES_PER_S)
        self._forged = 0.0  # recent forgeries and unchecked datagrams
        self._forged_s = 0.0
        self.proof: Final = Proof(self._verify, self.count)
        self.cache: Final = RepairCache(
            self.count,
            cluster.stream.repair_bytes_per_s_max,
            slots_max=REPAIR_CACHE_SLOTS_MAX,
            bytes_max=REPAIR_CACHE_BYTES_MAX,
        )

    def count(self, name: str) -> None:
        """Count an event of the listener."""
        self._counters[name] += 1

    def use(self, voters: Voters) -> None:
        """Trust ``voters`` from now on, and no others."""
        before = self.voters
        new = [
            voter
            for voter in voters.ids
            if voter not in self._ask_again
            or set(voters.archives(voter)) - set(before.archives(voter))
        ]
        self.voters = voters
        self._verifier.use(voters.keys(self._credentials.keys.public))
        self._ask_again |= _first_requests(new)
        for voter in new:  # an added or moved voter: learn its mark before it leads
            self._on_unknown_mark(voter, 0)

    def has_key(self, voter: int) -> bool:
        """True if a key of ``voter`` is trusted."""
        return self._verifier.knows(voter)

    # --- copies of the cluster ----------------------------------------------------------------

    def _on_unknown_mark(self, voter: int, mark: int) -> None:
        """Ask ``voter`` for its address mark (a hash of the voters' addresses), unless the voter
        was asked recently. ``mark`` is the unknown mark that was seen, or 0 for a new voter."""
        if voter not in self._ask_again:
            return
        due_s, pause = self._ask_again[voter]
        now_s = time.monotonic()
        if self.ask is not None and now_s >= due_s:
            self._ask_again[voter] = now_s + pause.take(), pause
            self.ask(voter, mark)

    def has_twin(self, voter: int) -> bool:
        """True if the disk that votes as ``voter``, or a copy of that disk, sends under an unknown
        address mark (a hash of the voters' addresses). Any other disk of that id is waiting to
        replace the voting disk, or was replaced."""
        disk = self.marks.stranger(voter)
        return any(seat.id == voter and seat.incarnation == disk for seat in self.voters.seats) or (
            disk is not None and not self.voters.seats
        )

    def given(self, voter: int, tip: SignedTip) -> None:
        """Accept the address mark (a hash of the voters' addresses) in ``tip``, which ``voter``
        sent over TLS from the address in the log or in the cluster file. That proves that the mark
        belongs to this cluster, and not to a copy.

        If no key of that voter is known, the voter's certificate must suffice: otherwise the voters
        would ignore the reports in which this listener says that the key is missing.
        """
        mark = mark_in(tip.ballot)
        if (
            mark != self.marks.given_by(voter)
            and tip.voter == voter
            and (
                not self.has_key(voter)
                or self._verifier.tip(voter, tip.ballot, tip.slot, tip.chain, tip.signature)
            )
        ):
            self.marks.given(voter, mark)

    # --- datagrams, which may be forged in any number -----------------------------------------

    def may_verify(self) -> bool:
        """True if a datagram's signature may be checked now. This limits the CPU time spent on
        forgeries."""
        if not self._forged:
            return True
        now_s = time.monotonic()
        passed_s, self._forged_s = now_s - self._forged_s, now_s
        failures_left = self._failures.refill(now_s)
        self._forged *= math.exp(-passed_s / LATE_S)
        if self._forged < 1 and failures_left >= FAILURES_PER_S:
            self._forged = 0.0  # no clock reads until the next forgery
        draw = random.random()  # noqa: S311 - samples evenly, and hides nothing
        if failures_left >= 1 and draw * self._forged < FORGED_FREE:
            return True
        self._forged += 1
        return False

    def spend(self) -> None:
        """Record a failed signature check, which counts against the limit that :meth:`may_verify`
        applies."""
        if not self._forged:
            self._forged_s = time.monotonic()
            self._failures.refill(self._forged_s)
        self._forged += 1
        self._failures.spend(1)

    def _verify(
        self, voter: int, ballot: Ballot, slot: int, chain: bytes, signature: bytes
    ) -> bool:
        if not self._verifier.knows(voter):
            return False  # maybe a new voter: the runs wait, and are not counted as forged
        mark = mark_in(ballot)
        if not self.marks.counts(voter, mark):
            return False
        good = self._verifier.tip(voter, ballot, slot, chain, signature)
        if good:
            self.marks.signed(voter, mark)
        else:
            self.spend()
        return good

    def words(self, voter: int, signed: bytes, signature: bytes) -> bool:
        """True if ``signature`` is that of ``voter`` over ``signed``, the bytes of a heartbeat. A
        failure counts against the limit for forgeries."""
        good = len(signature) == SIGNATURE_BYTES and self._verifier.words(voter, signed, signature)
        if not good:
            self.spend()
        return good

    # --- answers over TCP, which come only on request -----------------------------------------

    def readable(self, answer: CatchupEntries) -> CatchupEntries:
        """Return ``answer``, but without its tip (the signed newest committed slot) if the tip's
        signer is not known here yet. Entries signed by a known voter can then lead the listener to
        the change that adds that signer."""
        if self._verifier.knows(answer.tip.voter):
            return answer
        return replace(answer, tip=answer.end)

    def entries(self, answer: CatchupEntries) -> bool:
        """True if voters' signatures prove the answer. Raises ``ContradictionError`` if the signed
        answer contradicts what is already proven."""
        end, tip = answer.end, answer.tip
        chain = answer.chain_before
        if len(chain) != CHAIN_BYTES or tip.slot < end.slot:
            return False
        if answer.values:
            if end.slot != answer.first + len(answer.values) - 1:
                return False
            chain = chain_run(chain, answer.first, answer.values)[-1]
        elif end.slot >= answer.first:
            return False  # the helper's own tip shows that the helper has these slots
        if chain != end.chain or not (self.proof.tip(end) and self.proof.tip(tip)):
            return False
        self.proof.compare(
            answer.first - 1 if answer.values else end.slot, answer.chain_before, end
        )
        return True

    def offer(self, offer: SnapshotOffer) -> bool:
        """True if a voter signed the offer. Raises ``ContradictionError`` if the signed offer
        contradicts what is already proven."""
        if not self._verifier.offer(offer):
            return False
        tip = SignedTip(offer.slot, offer.chain, NO_BALLOT, offer.signer, offer.signature)
        self.proof.compare(offer.slot, offer.chain, tip)
        return True

    # --- what was delivered -------------------------------------------------------------------

    def delivered(self, run: FixedRun) -> None:
        """Record that the consecutive slots of ``run`` were delivered. They must follow the slots
        that were delivered before."""
        self.proof.delivered(run)
        if self.cache.last != run.first - 1:
            self.cache.reset(run.first - 1, run.chain_before)
        self.cache.add(run)
