"""A program that uses gevent as the manual says: a listener with a store, and a read replica."""

from __future__ import annotations

import subprocess
import sys

from tests.e2e.harness import DEADLINE_S
from trex_paxos.dashboard.local import LocalCluster

SERVICE = """
from trex_paxos.service import command, query

class Counter:
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1

    @query
    def read(self) -> int:
        return self.count
"""
PROGRAM = """
from gevent import monkey
monkey.patch_all(thread=False)
from counter import Counter
from trex_paxos import connect_blocking, connect_service_blocking, open_replica_blocking
from trex_paxos.listeners import BlockingListener

with (
    connect_blocking(deadline_s=60) as client,
    connect_service_blocking(Counter, deadline_s=60) as counter,
    BlockingListener(name="app", directory="store") as listener,
    open_replica_blocking(Counter) as replica,
):
    for number in range(3):
        counter.add()
        slot = client.put(f"key-{number}", "value").slot
        replica.wait_applied(slot, 60)
        keys = listener.sql("SELECT count(*) FROM config", at_least=slot, deadline_s=60)
        print(keys.rows[0][0], replica.local.read())
"""
SLOW_FORK = """
from gevent import monkey
monkey.patch_all(thread=False)
import threading
from trex_paxos.service.snapshots.processes import Child

child = Child.forked(lambda channel: channel.send(channel.receive()))

def talk():
    assert next(child.receiving()) == b"", "the reader gives way while the fork is silent"
    child.send(bytes(5_000_000))
    print(len(child.receive()))

thread = threading.Thread(target=talk)
thread.start()
thread.join()
"""


def test_another_thread_can_wait_for_the_fork_of_a_snapshot():
    command = [sys.executable, "-c", SLOW_FORK]
    done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.stdout == "5000000\n", done.stderr


def test_a_store_and_a_read_replica_work_under_gevent(tmp_path):
    (tmp_path / "counter.py").write_text(SERVICE)
    with LocalCluster(tmp_path, voters=1) as cluster:
        serve = ("run", "--id", "1", "--service", "counter:Counter")
        cluster.start("voter-1", "trex_paxos.voters", *serve, extra={"PYTHONPATH": str(tmp_path)})
        done = subprocess.run(
            [sys.executable, "-c", PROGRAM],
            cwd=tmp_path,
            env=cluster.environment,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
        )
    assert (done.stdout, done.returncode) == ("1 1\n2 2\n3 3\n", 0), done.stderr
