"""The guide's store loses no acknowledged write and answers no stale read, whatever fails.

Nine processes of ``examples/ring_store.py`` run in three zones, with three voters. Each fault below
begins and ends with all nodes running, and then every owner's file is compared with the ledger.
"""

from __future__ import annotations

import resource
import sqlite3
import time
from contextlib import closing

import pytest

from tests.add_ons.node.e2e.ledger import SOON_S
from tests.add_ons.node.e2e.store import (
    PROBES,
    PROGRAM,
    TTL_MS,
    USERS,
    ZONES,
    edited,
    running_store,
)
from tests.e2e.harness import kill_all
from trex_paxos.core.metadata.nodes.faults import fault_of

SOAK_S = 600
READS_ITS_OWN_FILE = """
    if args.name in (each.id for each in node.readers(key)):
        return sql("SELECT max(value) FROM data WHERE key = ?", key)[0][0]
    return node.read("""


def rolling_restart(store):
    with store.without_failures():
        for name in store.rng.sample(list(store.ports), len(store.ports)):
            store.restart(name)
        store.wait_whole()


def _die_and_return(store, names):
    kill_all([store.process(name) for name in names])
    store.wait_status("down", *names)
    store.write_probes(without=names)
    store.start(*names)


def kill_9(store):
    _die_and_return(store, [store.any_node()])


def zone_down(store):
    _die_and_return(store, store.in_zone(store.rng.choice(ZONES)))


def pause_past_the_lease(store):
    """The node wakes with an old view and old values, and finds reads of them waiting."""
    name = store.any_node()
    store.process(name).pause()
    store.wait_status("down", name)
    store.write_probes(without=[name])
    reads = [store.ledger.begin_read(store.ports[name], key) for key in PROBES]
    store.process(name).resume()
    answered = [end() for end in reads]
    assert all(answered)


def cut_from_the_voters(store):
    with store.network.cut():
        store.wait_status("down", *store.ports)


def _serve_for_a_lease(store):
    ends_s = time.monotonic() + TTL_MS / 1000
    while time.monotonic() < ends_s:
        store.ledger.wait_for_more(USERS)


def voters_away(store):
    """For longer than a lease. A node that copies afterwards would do that in a new epoch."""

    def epochs():
        return {each.id: (each.lease, each.node.epoch) for each in store.view().nodes}

    with store.without_failures():
        before = epochs()
        kill_all([store.cluster.voter(voter) for voter in store.cluster.voter_ids])
        _serve_for_a_lease(store)
        store.ledger.wait_for_more(4 * USERS)  # no node is sure of its lease any more
        store.cluster.start_voters()
        assert epochs() == before
        _serve_for_a_lease(store)  # by then the new leader has ended each lease that is not renewed
        assert epochs() == before


def full_disk(store):
    """The node keeps its lease, and can read its file. It returns by itself when there is space."""
    key = store.rng.choice(PROBES)
    name, writer, _ = store.view().layout.ring.replicas(key)
    pid = store.process(name).pid
    with store.without_failures():
        limits = resource.prlimit(pid, resource.RLIMIT_FSIZE)
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (0, limits[1]))
        store.ledger.write(store.ports[writer], key)
        resource.prlimit(pid, resource.RLIMIT_FSIZE, limits)
    assert "disk I/O error" in fault_of(store.view(), name).why


def power_failure(store):
    """One node has missed writes before. The others may start before it or after it."""
    stale = store.any_node()
    store.stop(stale)
    store.wait_status("down", stale)
    store.write_probes(without=[stale])
    kill_all([child for child in store.cluster.children.values() if child.running])
    store.start(*store.rng.sample(list(store.ports), len(store.ports)))
    store.cluster.start_voters()


def empty_disk(store):
    """The new process has the address of the old one, which still counts as current."""
    name = store.any_node()
    store.process(name).kill()
    store.erase(name)
    store.start(name)


def restored_disk(store):
    """All nodes stop together, so the restored one would count as a source."""
    name = store.any_node()
    copy = store.cluster.directory / "copy.sqlite"
    copy.unlink(missing_ok=True)
    with closing(sqlite3.connect(store.file(name), timeout=SOON_S)) as database:
        database.execute("VACUUM INTO ?", (str(copy),))
    store.write_probes()
    kill_all([store.process(each) for each in store.ports])
    store.wait_status("down", *store.ports)
    store.erase(name)
    copy.rename(store.file(name))
    store.start(name, options=["--restored"])
    store.start(*(each for each in store.ports if each != name))


def three_join_and_three_leave(store):
    with store.moving():
        store.start(*[store.new_node(zone) for zone in ZONES])
    store.check()
    leavers = [store.rng.choice(store.in_zone(zone)) for zone in ZONES]
    with store.moving():
        for name in leavers:
            store.client.plans.leave(name)
        for name in leavers:
            assert store.process(name).wait(SOON_S) == 0, store.process(name).output
            store.forget(name)


def replacement(store):
    """The successor gets the address of the dead node."""
    dead = store.any_node()
    with store.moving():
        store.process(dead).kill()
        store.forget(dead)
        successor = store.new_node(store.zone_of(dead))
        store.client.plans.replace(dead, successor)
        store.start(successor)


MOVE_NOTHING = (
    voters_away,
    full_disk,
    rolling_restart,
    kill_9,
    pause_past_the_lease,
    zone_down,
    cut_from_the_voters,
    power_failure,
    empty_disk,
    restored_disk,
)
FAULTS = (*MOVE_NOTHING, three_join_and_three_leave, replacement)


def suffer(store, fault):
    began_s, owners = time.monotonic(), store.owners()
    print(fault.__name__, end=": ", flush=True)
    fault(store)
    store.check()
    store.ledger.wait_for_more(2 * USERS)
    if fault in MOVE_NOTHING:
        assert store.owners() == owners
    counts, failed = dict(store.ledger.counts), len(store.ledger.failed_writes)
    print(f"{time.monotonic() - began_s:.1f} s; so far {counts}, and {failed} writes failed")


@pytest.mark.timeout(900)  # some forty processes start, which takes minutes on a busy machine
def test_each_fault_once(tmp_path, request):
    with running_store(tmp_path, request.config.getoption("--seed")) as store:
        for fault in FAULTS:
            suffer(store, fault)


@pytest.mark.long
def test_ten_minutes_of_faults_in_random_order(tmp_path, request):
    with running_store(tmp_path, request.config.getoption("--seed")) as store:
        ends_s = time.monotonic() + SOAK_S
        while time.monotonic() < ends_s:
            suffer(store, store.rng.choice(FAULTS))


@pytest.mark.long
@pytest.mark.parametrize(
    ("right", "wrong", "fault", "noticed"),
    [
        ('"copy", list(ranges)', '"copy", []', kill_9, "writes are missing"),
        ("    return node.read(", READS_ITS_OWN_FILE, pause_past_the_lease, "stale reads"),
    ],
    ids=["a copy that gets nothing", "a read that is not checked"],
)
def test_a_broken_store_is_noticed(tmp_path, right, wrong, fault, noticed):
    program = edited(PROGRAM, {right: wrong}, tmp_path / "broken.py")

    def run():
        with running_store(tmp_path, 0, program) as store:
            for _ in range(5):  # a woken node may happen to catch up before it reads
                suffer(store, fault)

    with pytest.raises(AssertionError, match=noticed):
        run()
