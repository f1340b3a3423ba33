"""The query of docs/monitoring.md for the reports on nodes."""

from __future__ import annotations

from tests.listeners.nodes import NOW_MS, NodeFeed
from tests.listeners.store.reading import opened, run
from tests.readme import README, blocks
from trex_paxos.core.metadata.nodes import faults


def test_the_query_of_the_manual_names_who_has_reported_whom_and_why(tmp_path):
    feed = NodeFeed()
    feed.form("abc")
    row = feed.metadata.members["s/a0"]
    report = faults.report_on(feed.view(), row, "s/b1", "disk full", NOW_MS)
    feed.accepted(faults.reporting(feed.view(), row, report))
    (query,) = blocks("sql", README.parent / "docs" / "monitoring.md")
    with opened(tmp_path / "l") as store:
        feed.store_in(store)
        (found,) = run(store, query).rows
    assert list(found) == ["ring-fetched/s/a0@fault", "s/b1", "disk full"]
