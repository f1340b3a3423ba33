"""When a serial leaves the list of revoked certificates."""

from __future__ import annotations

from trex_paxos.core.access import revoked_text
from trex_paxos.core.access.pruning import (
    LIST_BYTES_MAX,
    SERIALS_IN_KEY_MAX,
    is_filling,
    may_leave,
    needed_until_s,
)

WEEK_S = 7 * 86400
END_S = 1_800_000_000


def test_a_serial_leaves_a_week_after_its_expiry():
    needed = {"ab": needed_until_s(END_S, revoked_s=END_S - 9 * WEEK_S)}
    assert may_leave(needed, [END_S + WEEK_S]) == set()
    assert may_leave(needed, [END_S + WEEK_S + 1]) == {"ab"}


def test_a_serial_stays_for_a_week_after_its_revocation_too():
    needed = {"ab": needed_until_s(END_S, revoked_s=END_S + 9 * WEEK_S)}
    assert may_leave(needed, [END_S + 10 * WEEK_S]) == set()
    assert may_leave(needed, [END_S + 10 * WEEK_S + 1]) == {"ab"}


def test_the_slowest_clock_decides():
    needed, late_s = {"ab": END_S, "of-the-old-cluster": 0}, END_S + 9 * WEEK_S
    assert may_leave(needed, [late_s, END_S, late_s]) == {"of-the-old-cluster"}
    assert may_leave(needed, [late_s, 0]) == set()


def test_the_limit_is_what_fits_and_the_warning_comes_at_half_of_it():
    def size(count):
        return len(revoked_text(frozenset(f"{each:040x}" for each in range(count))))

    assert size(SERIALS_IN_KEY_MAX) <= LIST_BYTES_MAX < size(SERIALS_IN_KEY_MAX + 1)
    assert SERIALS_IN_KEY_MAX == 24_383, "as docs/limits.md says"
    assert [is_filling(count, 10) for count in (4, 5)] == [False, True]
