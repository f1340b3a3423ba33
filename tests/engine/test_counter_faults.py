"""The guide's counter, on the shipped network and storage, in processes that are killed and paused.

Each addition is another power of two, so a total shows which additions it contains.
"""

import itertools
import random
import secrets
import socket
import sys
import threading
from bisect import bisect_left
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from uuid import uuid4

import pytest

from tests.helpers.waiting import SOON_S, until
from tests.linear.checker import NotLinearizable, Register, judge
from tests.linear.history import History
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child
from trex_paxos.engine import FileStorage, format_storage

pytestmark = pytest.mark.e2e
PROGRAM = Path(__file__).with_name("counter_voter.py")
VOTERS = (1, 2, 3)
ADDITIONS_MAX = 10_000
"""Python converts no number of more than 4,300 digits."""


class Counters:
    def __init__(self, ports):
        self.addresses = [f"127.0.0.1:{ports[voter]}" for voter in VOTERS]
        self.environment = {"CLUSTER_KEY": secrets.token_hex()}
        self.children, self.history, self.bits = {}, History(), itertools.count()
        cluster_id = uuid4()
        for voter in VOTERS:
            with FileStorage(f"voter-{voter}") as storage:
                format_storage(storage, cluster_id, voter=voter, voters=VOTERS)

    def start(self, *voters):
        for voter in voters:
            command = [sys.executable, PROGRAM, str(voter), *self.addresses]
            log = Path(f"voter-{voter}.log").resolve()
            self.children[voter] = Child(f"voter {voter}", command, log, self.environment)

    def attempt(self, voter, kind):
        """Make one call, and note it in the history. Returns it if it was answered."""
        with socket.socket(socket.AF_UNIX) as sock, suppress(OSError):
            sock.connect(f"calls-{voter}")
            sock.settimeout(SOON_S)
            number = str(1 << next(self.bits)) if kind == "append" else ""
            op = self.history.begin(f"voter {voter}", kind, "total", number)
            sock.sendall(f"{number}\n".encode())
            if total := b"".join(iter(lambda: sock.recv(1 << 16), b"")):
                self.history.end(op, "done", read=total.decode())
                return op
        return None

    def do(self, voter, kind):
        return until(
            lambda: self.attempt(voter, kind),
            explain=lambda: [child.output for child in self.children.values()],
        )

    def serve_at(self, voters):
        for kind, voter in itertools.product(("get", "append"), voters):
            self.do(voter, kind)


@pytest.fixture
def counters(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(PortBlock()) as block:
        counters = Counters(block.ports)
        try:
            yield counters
        finally:
            for child in counters.children.values():
                child.kill()


def judge_as_counter(ops):
    seen = sorted(int(op.read) for op in ops if op.outcome == "done")

    def counter(now, op):
        total = int(now.value or 0) + int(op.value or 0)
        if op.outcome == "done":
            return Register(str(total)) if total == int(op.read) else None
        # For a short search, an unanswered addition is tried only where the next total has it.
        later = bisect_left(seen, total)
        return Register(str(total)) if later < len(seen) and seen[later] & total == total else None

    judge(ops, counter)


def test_the_counter_is_linearizable_under_kills_and_pauses(counters):
    stopped = threading.Event()

    def call(seed, voter):
        choose = random.Random(seed).choice
        for _ in range(ADDITIONS_MAX // 6):
            is_answered = counters.attempt(voter, choose(("append", "get")))
            if stopped.wait(0.02 if is_answered else 0.2):
                return

    counters.start(*VOTERS)
    counters.serve_at(VOTERS)
    with ThreadPoolExecutor(6) as threads:
        callers = [threads.submit(call, *each) for each in enumerate(VOTERS * 2)]
        try:
            for voter in VOTERS:  # a leader stays until its own turn, so each round hits one
                counters.children[voter].kill()
                counters.serve_at(set(VOTERS) - {voter})
                counters.start(voter)
                counters.serve_at(VOTERS)
            for voter in VOTERS:
                counters.children[voter].pause()
                try:
                    counters.serve_at(set(VOTERS) - {voter})
                finally:
                    counters.children[voter].resume()
                counters.serve_at([voter])  # at once, while it may still think that it leads
            for child in counters.children.values():
                child.kill()
            counters.start(*VOTERS)
            counters.serve_at(VOTERS)
        finally:
            stopped.set()
    for caller in callers:
        caller.result()

    last_addition, last_read = counters.do(1, "append"), counters.do(2, "get")
    ops = counters.history.register()["total"]
    judge_as_counter(ops)
    print(f"{len(ops)} operations are linearizable")
    assert not any("Traceback" in log.read_text() for log in Path().glob("*.log"))

    last_read.read = str(int(last_read.read) - int(last_addition.value))  # a stale read
    with pytest.raises(NotLinearizable):
        judge_as_counter(ops)
