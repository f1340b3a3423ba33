"""An overview of a group lists few of the partitions that no key names."""

from __future__ import annotations

from tests.core.metadata.partitions.records import assigned, group, state_of, working
from trex_paxos.partitions.core.observer import GroupObserver
from trex_paxos.partitions.core.view import UNTOUCHED_LISTED


def test_an_overview_lists_the_named_partitions_in_order_and_counts_the_rest():
    values = group("g", 1000) | working("g", "w", "900", "7", "007", "1000", "x")
    (overview,) = GroupObserver().look(state_of(values), 0)
    names = [each.name for each in overview.partitions]
    assert names == [*map(str, range(UNTOUCHED_LISTED + 1)), "900"]
    assert overview.total == 1000


def test_an_unlisted_partition_keeps_its_age_when_it_is_assigned():
    observer, values = GroupObserver(), group("g", 1000)
    (before,) = observer.look(state_of(values), 5)
    (after,) = observer.look(state_of(values | assigned("g", "w", "900")), 10**13)
    assert {each.since_ms for each in after.partitions} == {before.partitions[0].since_ms}
