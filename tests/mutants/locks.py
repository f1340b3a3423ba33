"""Mutants of locks, leases and transactions, most of which whole worlds must notice: see
``tests/simulation/test_locks.py``. Others stand with the files that they change."""

from __future__ import annotations

from typing import Final

from tests.mutants.core import CLAIMS, TRANSACTIONS
from tests.mutants.sources import KEEPER, LEASES, one

_WORLDS: Final = (
    "simulation/test_locks.py::test_locks_where_only_their_holders_and_leaders_come_to_harm"
)

LOCKS: Final = (
    one(
        "lease-is-over-too-soon",
        "by the leader's clock a lease lasts as long as its holder was told",
        LEASES,
        "        end = self._clock_ms + self._passed_ms(now_ms) + time_ms\n",
        "        end = self._clock_ms + self._passed_ms(now_ms) + time_ms // 2\n",
        _WORLDS,
    ),
    one(
        "holder-is-not-looked-at",
        "who asks for a lock waits for its holder",
        CLAIMS,
        "        return self.holders < self.permits or",
        "        return self.holders >= 0 or",
        _WORLDS,
    ),
    one(
        "waiter-is-passed-over",
        "what becomes free goes to the first who waits",
        CLAIMS,
        "queue.ids.since(queue.newest + 1)",
        "queue.ids.since(queue.newest + 2)",
        _WORLDS,
    ),
    one(
        "renewed-since-the-answer",
        "a holder counts its time from when it asked for the renewal",
        KEEPER,
        "            self._extend(lease, now_s)\n",
        "            self._extend(lease, clock_s())\n",
        "voters/driver/test_connection_state.py::test_a_renewal_counts_from_when_it_was_asked_for",
    ),
    one(
        "compared-in-vain",
        "a transaction is done only if what it compares holds",
        TRANSACTIONS,
        "            held = work.holds(compare) and held\n",
        "            held = work.holds(compare) or held\n",
        _WORLDS,
    ),
)
