"""Which rules seem left out of a change of root."""

from __future__ import annotations

import time

from tests.core.access.test_issuers import rules_of
from tests.helpers.outside import DAY_S, authority
from trex_paxos.health.judge.certificates import missing_roots


def test_only_a_later_and_recent_root_beside_the_same_roots_is_missed():
    old, new = authority("old", from_s=-99 * DAY_S), authority("new", from_s=-29 * DAY_S)
    newest, below = authority("newest"), authority("below", old)
    for fleet, proxy, named in (
        ((old, new), (old, authority("expired", left_s=-60)), ["proxy"]),
        ((old, authority("settled", from_s=-31 * DAY_S)), (old,), []),
        ((old, authority("old", key=old.key)), (old,), []),
        ((new, newest), (newest,), []),
        ((old, below), (old,), []),
        ((old, new), (below,), []),
        ((new,), (old,), []),
    ):
        found = missing_roots(rules_of(fleet=fleet, proxy=proxy), time.time())
        assert [name for name, _, _ in found] == named
