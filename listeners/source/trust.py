"""What a listener believes: signatures of voters, whoever passes them on.

Everything that reaches the listener's state is checked here, whichever way it came: the stream and
its repairs (``trex_core.stream.proof`` finds what signed tips prove of them), catch-up, snapshots.
So the sender does not matter: a voter, another listener, or somebody who stole the stream key.

What a copy of the cluster signs does not count: it has the same keys, but other addresses
(``trex_core.wire.address_marks``).  When a voter is heard under an unknown address mark, it is
asked for its own over TLS.

The newest slots are kept on a ``shelf``, to pass them on to other listeners.
"""

from __future__ import annotations

import math
import random
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.cluster import ClusterConfig, address_mark
from trex_paxos.core.stream.proof import Proof
from trex_paxos.core.stream.repair_cache import RepairCache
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
from trex_paxos.runtime.credentials import Credentials

FAILURES_PER_S: Final = 200
"""Most signatures of datagrams found wrong in a second, and at once."""
FORGED_FREE: Final = 100
"""So many forgeries of late cost nothing genuine. When more came, each is looked at with the chance
of FORGED_FREE in as many as came: what is genuine has the same chance as each forgery, whenever it
comes. Were the chance what is left of FAILURES_PER_S, a burst just before a heartbeat would leave
none for that."""
LATE_S: Final = 0.55
"""After this time one in e counts of what came. So of a flood FORGED_FREE / LATE_S are looked at in
a second: a little less than FAILURES_PER_S, which is hardly ever used up then."""
ASK_AGAIN_S: Final = 8.0
"""A voter that is heard under an unknown mark is asked for its own again after so long, in
seconds; the time doubles with each question, up to ASK_AGAIN_S_MAX."""
ASK_AGAIN_S_MAX: Final = 64.0
SHELF_SLOTS_MAX: Final = 8192
"""Most slots kept to help other listeners with."""
SHELF_BYTES_MAX: Final = 8 << 20
"""The same in bytes of values."""


class Trust:
    """The belief of one listener in the voters whose public keys it knows, from keys.toml and from
    the log. ``counters`` counts what was not believed as ``dropped_<reason>``."""

    def __init__(
        self, cluster: ClusterConfig, credentials: Credentials, counters: Counter[str]
    ) -> None:
        self.voters = Voters(cluster)
        """Whose word counts, and where they are asked."""
        self._credentials = credentials
        self._verifier = Verifier(credentials.keys.public, cluster.cluster_id_bytes)
        self._counters = counters
        self.marks: Final = Marks(address_mark(cluster), self._strange)
        self.ask: Callable[[int, int], None] | None = None
        """Asks a voter for its address mark, since it was heard under the one given."""
        self._ask_again = dict.fromkeys(cluster.voter_ids, (0.0, ASK_AGAIN_S))
        """Voter -> when it may be asked for its mark again, and how long to wait after that."""
        self._failures_left = float(FAILURES_PER_S)
        self._forged = 0.0  # of late, and passed over
        self._forged_s = 0.0
        self.proof: Final = Proof(self._verify, self._count)
        self.shelf: Final = RepairCache(
            self._count,
            cluster.stream.repair_bytes_per_s_max,
            slots_max=SHELF_SLOTS_MAX,
            bytes_max=SHELF_BYTES_MAX,
        )

    def _count(self, name: str) -> None:
        self._counters[name] += 1

    def use(self, voters: Voters) -> None:
        """Believe ``voters`` from now on, and nobody else."""
        new = set(voters.ids).difference(self._ask_again)
        self.voters = voters
        self._verifier.use(voters.keys(self._credentials.keys.public))
        self._ask_again |= dict.fromkeys(new, (0.0, ASK_AGAIN_S))
        for voter in new:  # its cluster file is another than ours: learn its mark before it leads
            self._strange(voter, 0)

    # --- copies of the cluster ----------------------------------------------------------------

    def _strange(self, voter: int, mark: int) -> None:
        """``voter`` was heard under ``mark``, which is not known, or is new: ask it, now and
        then."""
        due_s, wait_s = self._ask_again.get(voter, (math.inf, 0.0))
        now_s = time.monotonic()
        if self.ask is not None and now_s >= due_s:
            self._ask_again[voter] = now_s + wait_s, min(2 * wait_s, ASK_AGAIN_S_MAX)
            self.ask(voter, mark)

    def given(self, voter: int, tip: SignedTip) -> None:
        """``voter`` sent ``tip`` over TLS, from its address in the log or in the cluster file. So
        the address mark in it is one of this cluster."""
        mark = mark_in(tip.ballot)
        if (
            mark != self.marks.given_by(voter)
            and tip.voter == voter
            and self._verifier.tip(voter, tip.ballot, tip.slot, tip.chain, tip.signature)
        ):
            self.marks.given(voter, mark)

    # --- datagrams, of which forgeries may come in any number ---------------------------------

    def may_verify(self) -> bool:
        """Whether a datagram's signature may be looked at: forgeries cost only so much a second."""
        if not self._forged:
            return True
        now_s = time.monotonic()
        passed_s, self._forged_s = now_s - self._forged_s, now_s
        earned = passed_s * FAILURES_PER_S
        self._failures_left = min(self._failures_left + earned, float(FAILURES_PER_S))
        self._forged *= math.exp(-passed_s / LATE_S)
        if self._forged < 1 and self._failures_left >= FAILURES_PER_S:
            self._forged = 0.0  # until the next one no clock is asked
        draw = random.random()  # noqa: S311 - gives each a chance, and hides nothing
        if self._failures_left >= 1 and draw * self._forged < FORGED_FREE:
            return True
        self._forged += 1
        return False

    def spend(self) -> None:
        """A signature was checked and is wrong."""
        if not self._forged:
            self._forged_s = time.monotonic()
        self._forged += 1
        self._failures_left -= 1

    def _verify(
        self, voter: int, ballot: Ballot, slot: int, chain: bytes, signature: bytes
    ) -> bool:
        if not self._verifier.knows(voter):
            return False  # it may vote by now: what it signed waits, and costs nothing
        mark = mark_in(ballot)
        if not self.marks.counts(voter, mark):
            return False
        good = self._verifier.tip(voter, ballot, slot, chain, signature)
        if good:
            self.marks.signed(voter, mark)
        else:
            self.spend()
        return good

    def words(self, voter: int, said: bytes, signature: bytes) -> bool:
        """Whether ``voter`` signed this message about itself."""
        good = len(signature) == SIGNATURE_BYTES and self._verifier.words(voter, said, signature)
        if not good:
            self.spend()
        return good

    # --- answers over TCP, which come when asked for ------------------------------------------

    def readable(self, answer: CatchupEntries) -> CatchupEntries:
        """``answer`` without a tip that a voter signed whom this listener does not know yet. So
        another one may lead it on to the change that names that voter."""
        if self._verifier.knows(answer.tip.voter):
            return answer
        return replace(answer, tip=answer.end)

    def entries(self, answer: CatchupEntries) -> bool:
        """Whether voters signed what the answer says. Raises ``ContradictionError``."""
        end, tip = answer.end, answer.tip
        chain = answer.chain_before
        if len(chain) != CHAIN_BYTES or tip.slot < end.slot:
            return False
        if answer.values:
            if end.slot != answer.first + len(answer.values) - 1:
                return False
            chain = chain_run(chain, answer.first, answer.values)[-1]
        elif end.slot >= answer.first:
            return False  # it knows better
        if chain != end.chain or not (self.proof.tip(end) and self.proof.tip(tip)):
            return False
        self.proof.compare(
            answer.first - 1 if answer.values else end.slot, answer.chain_before, end
        )
        return True

    def offer(self, offer: SnapshotOffer) -> bool:
        """Whether a voter signed the offer. Raises ``ContradictionError``."""
        if not self._verifier.offer(offer):
            return False
        tip = SignedTip(offer.slot, offer.chain, NO_BALLOT, offer.signer, offer.signature)
        self.proof.compare(offer.slot, offer.chain, tip)
        return True

    # --- what was delivered -------------------------------------------------------------------

    def delivered(self, run: FixedRun) -> None:
        """``run`` was delivered. Requires that it follows what was."""
        self.proof.delivered(run)
        if self.shelf.last != run.first - 1:
            self.shelf.reset(run.first - 1, run.chain_before)
        self.shelf.add(run)
