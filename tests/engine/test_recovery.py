"""The guide's recipe with real processes: a lost majority, and a backup under load."""

import itertools
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest

from tests.engine.test_faults import PROGRAM, VOTERS
from tests.helpers.waiting import SOON_S

pytestmark = pytest.mark.e2e


def run(service, *arguments, **variables):
    variables = {**os.environ, "KV_URLS": " ".join(service.urls.values()), **variables}
    command = [sys.executable, PROGRAM, *map(str, arguments)]
    done = subprocess.run(
        command, env=variables, capture_output=True, text=True, timeout=SOON_S, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stderr


def lose_disks(service, voters):
    for child in service.children.values():
        child.kill()
    for voter in voters:
        for path in service.folder.glob(f"voter-{voter}.db*"):
            path.unlink()


def found_again(service, state):
    lose_disks(service, VOTERS)
    cluster_id = str(uuid4())
    for voter in VOTERS:
        run(service, "format", voter, "--state", state, KV_CLUSTER=cluster_id)
    service.start(*VOTERS)


def test_one_survivor_brings_back_the_last_answer(service):
    service.start(*VOTERS)
    service.do(1, "put", "a")
    leader = service.leader()
    absent, survivor = set(VOTERS) - {leader}
    service.children[absent].kill()  # so the survivor must accept each command
    puts = {key: service.do(leader, "put", key) for key in "abc"}
    lose_disks(service, [leader, absent])

    assert "not a majority" in run(service, "salvage", survivor, "--state", "saved")
    found_again(service, "saved")
    for voter, (key, put) in itertools.product(VOTERS, puts.items()):
        assert service.do(voter, "get", key).read == put.value
    assert service.do(absent, "put", "d").slot > puts["c"].slot + (1 << 31)


def test_a_backup_under_load_has_all_that_was_answered_before_it(service):
    stopped, puts = threading.Event(), []

    def write(voter):
        for number in itertools.takewhile(lambda _: not stopped.is_set(), range(100_000)):
            key = f"{voter}-{number}"
            puts.append((key, service.do(voter, "put", key)))

    service.start(*VOTERS)
    with ThreadPoolExecutor(3) as threads:
        writers = [threads.submit(write, voter) for voter in VOTERS]
        try:
            service.until(lambda: len(puts) >= 30)
            follower = service.leader() % 3 + 1
            before = puts.copy()
            backup = service.http.get(f"{service.urls[follower]}/backup").raise_for_status()
            enough = len(puts) + 30
            service.until(lambda: len(puts) >= enough)
        finally:
            stopped.set()
    for writer in writers:
        writer.result()

    (service.folder / "backup").write_bytes(backup.content)
    found_again(service, "backup")
    for key, put in before:
        assert service.do(2, "get", key).read == put.value
    last_key, last = max(puts, key=lambda each: each[1].slot)
    assert service.do(3, "get", last_key).read is None
    assert service.do(1, "put", "a").slot > last.slot
