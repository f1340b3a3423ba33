"""The example's lock table as three processes, through kills and deploys."""

import os
import secrets
import select
import signal
import sys
from contextlib import ExitStack, closing
from subprocess import PIPE, Popen
from uuid import uuid4

import pytest

from tests.engine.test_guide import EXAMPLES
from tests.helpers.waiting import SOON_S
from trex_paxos.admin.ports import PortBlock
from trex_paxos.engine import FileStorage, format_storage

VOTERS = (1, 2, 3)
OLD = (EXAMPLES / "locks.py").read_text()
NEW = OLD.replace("ends <= now:", "ends <= now and number <= 5000:")
"""This breaks the duty: it refuses the long locks that the old code has granted."""


class Table:
    def __init__(self, folder, stack):
        self.folder, self.stack, self.processes = folder, stack, {}
        self.ports = stack.enter_context(closing(PortBlock())).ports
        self.environment = os.environ | {"CLUSTER_KEY": secrets.token_hex()}
        cluster_id = uuid4()
        for voter in VOTERS:
            with FileStorage(folder / f"voter-{voter}") as storage:
                format_storage(storage, cluster_id, voter=voter, voters=VOTERS)

    def start(self, program, *voters):
        for voter in VOTERS:
            program = program.replace(f":700{voter}", f":{self.ports[voter]}")
        for voter in voters:
            command = [sys.executable, "-c", program, str(voter)]
            pipes = {"stdin": PIPE, "stdout": PIPE, "stderr": PIPE, "text": True}
            process = Popen(command, cwd=self.folder, env=self.environment, **pipes)
            self.processes[voter] = self.stack.enter_context(process)
            self.stack.callback(process.kill)

    def stop(self, number, *voters):
        for voter in voters:
            self.processes[voter].send_signal(number)
        return [self.processes[voter].wait(SOON_S) for voter in voters]

    def type(self, voter, line):
        print(line, file=self.processes[voter].stdin, flush=True)

    def answer(self, voter):
        process = self.processes[voter]
        assert select.select([process.stdout], [], [], SOON_S)[0], "no answer"
        line = process.stdout.readline().strip()
        assert line, process.stderr.read()
        return None if line == "refused" else int(line)

    def ask(self, voter, line):
        self.type(voter, line)
        return self.answer(voter)


@pytest.mark.e2e
def test_a_lock_has_one_owner_through_kills_and_deploys(tmp_path):
    with ExitStack() as stack:
        table = Table(tmp_path, stack)
        table.start(OLD, *VOTERS)
        printer = table.ask(1, "take printer 9000")
        table.type(2, "take printer 9000")
        door = table.ask(1, "take door 1")
        table.stop(signal.SIGKILL, 1)
        assert table.ask(3, "take door 9000") > door, "the dead owner's lock runs out"
        freed = table.ask(3, f"free printer {printer}")
        printer = table.answer(2)
        assert printer > freed, "the waiter is woken, and not before"

        table.start(OLD, 1)
        for voter in (1, 2, 3, 1):  # each has then stored the commit of the lock
            assert table.ask(voter, f"free door {door}") is None
        table.stop(signal.SIGKILL, *VOTERS)
        table.start(NEW, 2)
        assert "run the old code once" in table.processes[2].communicate(timeout=SOON_S)[1]

        table.start(OLD, *VOTERS)
        for voter in VOTERS:
            assert table.ask(voter, f"free door {door}") is None
        assert table.stop(signal.SIGTERM, *VOTERS) == [0, 0, 0]
        table.start(NEW, *VOTERS)
        table.type(1, "take printer 60")
        freed = table.ask(3, f"free printer {printer}")
        assert freed and table.answer(1) > freed, "the lock has held through the deploy"
