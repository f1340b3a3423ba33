"""What ``trex partitions show`` makes of a group, and when a command's tree gets SIGKILL."""

import signal
from types import SimpleNamespace

import pytest

from trex_paxos.cli.wrapper import processes
from trex_paxos.core.metadata.partitions.layout import Troubles
from trex_paxos.partitions.cli import trees, views
from trex_paxos.partitions.core.view import GroupInfo, PartitionInfo, WorkerInfo


def owned(name, owner="a", token=7):
    return PartitionInfo(str(name), "owned", owner, None, token, owner, 1000)


def worker(name, **troubles):
    return WorkerInfo(name, "working", True, None, 1, 20, 20, Troubles(**troubles))


def test_alike_partitions_share_a_row_and_the_urgent_come_first():
    partitions = (
        *map(owned, (0, 1, 2, 9, 10, 12)),
        PartitionInfo("3", "moving", "a", None, 7, "b", 1000),
        PartitionInfo("4", "unowned", None, None, 0, "c", 31_000, is_since_exact=False),
    )
    rows = views.partition_rows(GroupInfo("g", 13, partitions, ()), 61_000)
    assert [tuple(row.values()) for row in rows] == [
        ("4", "unowned", None, "at most 30 s", None, "c"),
        ("3", "moving", "a", "60 s", 7, "b"),
        ("0-2, 9-10, 12", "owned", "a", "60 s", 7, None),
    ]


def test_a_large_group_has_short_lists_and_its_troubles_first():
    partitions = tuple(owned(n, f"w{n % 2}") for n in range(10_000))
    hangs = worker("z", overdue=("5", "6"), overdue_count=25)
    group = GroupInfo("g", 10_000, partitions, (*(worker(f"w{n}") for n in range(499)), hangs))
    listed = views.partition_rows(group, 0)[0]["partitions"]
    assert listed == "0, 2, 4, 6, 8, 10, 12, 14, 16, 18, 20, 22 and 4,988 more"
    assert views.worker_rows(group)[0]["troubles"] == ["25 overdue"]
    assert [words for words, _ in views.paragraphs(group, 0, is_cut=True)] == [
        "10,000 partitions: 10,000 owned. 500 workers",
        "At worker 'z', the work on 5-6 and 23 more was told to stop, and has not",
        "Not all is shown",
    ]


def test_the_ends_of_waits_a_slow_failure_and_a_deadly_partition_are_described():
    slow = Troubles({"3": "TimeoutError"}, 1, failed_ms=88_000, failed_after_ms=25_000)
    workers = (
        WorkerInfo("a", "probation", True, None, 1, 0, 0, Troubles(), 0, 135_000),
        WorkerInfo("b", "working", True, None, 1, 1, 1, slow, 2, 120_000),
    )
    group = GroupInfo("g", 4, (owned(3, "b"),), workers, deadly=("1",))
    text = "\n".join(map(" | ".join, views.paragraphs(group, 100_000, is_cut=False)))
    assert "Partition 1 was at several of the workers that have died" in text
    assert "'a' is on probation for another 35 s" in text
    assert "TimeoutError (12 s ago, in a call of 25 s)" in text
    assert "'b' gets no further partitions for another 20 s" in text


@pytest.mark.parametrize(
    ("held", "sure_until_s", "kill_at_s"),
    [(True, 200, 110), (False, 100, 101), (False, 108, 101), (False, 50, 100)],
    ids=["moved", "lapsed", "revoked", "after a pause"],
)
def test_sigkill_comes_before_a_lost_lease_ends(monkeypatch, held, sure_until_s, kill_at_s):
    sent = []
    monkeypatch.setattr(processes, "is_stopped", lambda _: False)
    monkeypatch.setattr(processes, "send", lambda _, number: sent.append((number, trees.clock_s())))
    tree = trees.Tree(5, SimpleNamespace(held=held, sure_until_s=sure_until_s, ttl_ms=12_000))
    for now_s in range(100, 111):
        monkeypatch.setattr(trees, "clock_s", lambda now_s=now_s: now_s)
        tree.signal([5], 10)
    assert sent[:2] == [(signal.SIGTERM, 100), (signal.SIGKILL, kill_at_s)]


def test_a_name_of_5000_digits_is_only_a_name():
    group = GroupInfo("g", 2, (), (worker("a", returned=("1", "9" * 5000), returned_count=2),))
    assert "has returned" in list(views.paragraphs(group, 0, is_cut=False))[1][0]
