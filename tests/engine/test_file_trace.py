"""strace shows that ``FileStorage`` has synced a command before a vote or an answer leaves."""

import re
import shutil
import subprocess
import sys
from collections import defaultdict

import pytest

from tests.conftest import ROOT
from tests.core.engine.group import CLUSTER, opened
from tests.helpers.waiting import SOON_S
from trex_paxos.core.wire.frames import Channel, unframe
from trex_paxos.core.wire.messages import Accepted

pytestmark = pytest.mark.e2e

TWO_VOTERS = """
import asyncio, os, socket, sys
from contextlib import ExitStack
from tests.core.engine.group import CLUSTER, Tape
from trex_paxos.engine import *
import trex_paxos.engine.voter

trex_paxos.engine.voter.QUICK_APPEND_S = 60  # strace makes each sync slow


class Slots(Tape):
    def apply(self, slot, command):
        return b"%d %b\\n" % (slot, command)


class Plain:
    '''Without encryption, so that the trace shows the votes.'''

    def __init__(self, end):
        self.end = end
        end.setblocking(False)

    def send_now(self, voter, data):
        return self.end.send(data)

    async def send(self, voter, data):
        self.end.send(data)

    async def receive(self):
        return await asyncio.get_running_loop().sock_recv(self.end, 65536)


with ExitStack() as stack:
    for me, end in enumerate(socket.socketpair(type=socket.SOCK_DGRAM), 1):
        storage = stack.enter_context(FileStorage(f"{sys.argv[1]}/voter-{me}"))
        format_storage(storage, CLUSTER, voter=me, voters=[1, 2])
        in_loop = sys.argv[2] == "True"
        voter = open_engine_blocking(Slots(), storage, Plain(end), append_in_loop=in_loop)
        stack.enter_context(voter)
    for number in range(20):
        os.write(1, voter.submit(b"<%d>" % number, 60))
"""


def from_hex(text):
    return bytes.fromhex(text.replace("\\x", ""))


def slots_voted_in(data, voter):
    _, messages = opened(3 - voter, data)
    votes = [message for message in messages if isinstance(message, Accepted)]
    return [slot for vote in votes for slot in range(vote.first, vote.last + 1)]


def events_in(trace):
    """The votes and the answers: for each, its slot and what a voter had synced by then."""
    written, synced, syncing = defaultdict(bytes), defaultdict(bytes), {}
    votes, answers = [], []
    for line in trace:
        thread, call = line.split(maxsplit=1)
        data = from_hex("".join(re.findall(r'"((?:\\x\w\w)*)"', call)))
        file = from_hex("".join(re.findall(r"^\w+\(\d+<((?:\\x\w\w)+)>", call)))
        voter = int(file[-1:]) if re.search(rb"/voter-\d$", file) else None
        if call.startswith("pwrite64"):
            written[voter] += data
        elif call.startswith("fdatasync"):
            syncing[thread] = voter, written[voter]
        elif call.startswith("sendto") and len(data) > 1:  # one byte wakes an event loop
            sender = unframe(data, CLUSTER.bytes, Channel.ENGINE).sender
            votes += [(slot, synced[sender]) for slot in slots_voted_in(data, sender)]
        elif call.startswith("write(1<"):
            answers += [(int(data.split()[0]), synced[each]) for each in (1, 2)]
        if thread in syncing and re.search(r"\) += 0", call):
            voter, data = syncing.pop(thread)
            synced[voter] = data
    return votes, answers


@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
@pytest.mark.parametrize("append_in_loop", [False, True])
def test_a_command_is_synced_before_a_vote_or_an_answer_leaves(tmp_path, append_in_loop):
    command = ["strace", "-f", "-y", "-xx", "-s", "70000", "-o", tmp_path / "trace"]
    command += ["--seccomp-bpf", "-e", "trace=pwrite64,fdatasync,sendto,write"]
    command += ["-e", "inject=fdatasync:delay_enter=10ms"]  # time for an early vote to leave
    command += [sys.executable, "-c", TWO_VOTERS, tmp_path, str(append_in_loop)]
    ran = subprocess.run(command, capture_output=True, cwd=ROOT, timeout=2 * SOON_S)
    if b"not permitted" in ran.stderr:
        pytest.skip("strace is not permitted here")
    assert ran.returncode == 0, ran.stderr.decode()
    commands = {int(slot): text for slot, text in map(bytes.split, ran.stdout.splitlines())}
    assert len(commands) == 20
    for events in events_in((tmp_path / "trace").read_text().splitlines()):
        for slot, text in commands.items():
            assert {text in synced for each, synced in events if each == slot} == {True}, slot
