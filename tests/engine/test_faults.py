"""The guide's key-value service in real processes: killed, paused, and traced."""

import itertools
import random
import re
import secrets
import shutil
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from uuid import uuid4

import httpx
import pytest
from nacl.exceptions import CryptoError
from nacl.secret import SecretBox

from tests.conftest import ROOT
from tests.helpers.waiting import SOON_S, until
from tests.linear.checker import NotLinearizable, blind, judge
from tests.linear.history import History
from trex_paxos.core.engine.messages import open_envelope
from trex_paxos.core.wire.frames import Channel, Identity, unframe
from trex_paxos.core.wire.messages import Accepted
from trex_paxos.dashboard.local import Child
from trex_paxos.engine import MESSAGE_BYTES_MAX, SqliteStorage, format_storage

pytestmark = pytest.mark.e2e
PROGRAM = ROOT / "examples" / "engine" / "key_value.py"
VOTERS = (1, 2, 3)
KEYS = "abcd"


class Service:
    def __init__(self, folder, ports, http):
        self.folder, self.http = folder, http
        self.urls = {voter: f"http://127.0.0.1:{ports[voter]}" for voter in VOTERS}
        self.cluster_id, self.key = uuid4(), secrets.token_bytes(32)
        self.environment = {"KV_URLS": " ".join(self.urls.values()), "KV_KEY": self.key.hex()}
        self.children = {}
        self.history = History()
        self.numbers = itertools.count()
        for voter in VOTERS:
            with SqliteStorage(folder / f"voter-{voter}.db") as storage:
                format_storage(storage, self.cluster_id, voter=voter, voters=VOTERS)

    def start(self, *voters, program=PROGRAM, version=None):
        environment = self.environment | (version or {})
        for voter in voters:
            command = [sys.executable, program, "serve", str(voter)]
            log = self.folder / f"voter-{voter}.log"
            self.children[voter] = Child(f"voter {voter}", command, log, environment)

    def until(self, look):
        return until(look, explain=lambda: [child.output for child in self.children.values()])

    def ask_for_leader(self):
        with suppress(httpx.TransportError):
            return self.http.get(f"{self.urls[1]}/leader").json()

    def leader(self):
        return self.until(self.ask_for_leader)

    def attempt(self, voter, kind, key):
        """Send one request, and note it in the history. Returns it if it was done."""
        value = f"<value {next(self.numbers)}>" if kind == "put" else None
        op = self.history.begin(f"voter {voter}", kind, key, value)
        try:
            reply = self.http.request(kind, f"{self.urls[voter]}/keys/{key}", content=value)
        except httpx.ConnectError:
            self.history.end(op, "not_done")
            return None
        except httpx.TransportError:
            return None
        if reply.is_error:
            if reply.json()["ran"] is False:
                self.history.end(op, "not_done")
            return None
        if kind == "put":
            self.history.end(op, "done", reply.json()["slot"])
        else:
            self.history.end(op, "done", read=reply.json())
        return op

    def do(self, voter, kind, key):
        return self.until(lambda: self.attempt(voter, kind, key))

    def serves_at(self, voters):
        # Reads come first: a write would hide the loss of the one before.
        for kind, voter, key in itertools.product(("get", "put"), voters, KEYS):
            self.do(voter, kind, key)


def kill_the_leader(service):
    leader = service.leader()
    service.children[leader].kill()
    service.serves_at(set(VOTERS) - {leader})
    service.start(leader)


def pause_the_leader(service):
    leader = service.leader()
    service.children[leader].pause()
    try:
        service.serves_at(set(VOTERS) - {leader})
    finally:
        service.children[leader].resume()
    service.serves_at([leader])  # at once, while it may still think that it leads


def kill_all(service):
    for child in service.children.values():
        child.kill()
    service.start(*VOTERS)


def test_the_history_under_kills_and_pauses_is_linearizable(service):
    stopped = threading.Event()

    def call(seed, voter):
        choose = random.Random(seed).choice
        while not stopped.is_set():
            if not service.attempt(voter, choose(("put", "get")), choose(KEYS)):
                stopped.wait(0.2)  # leave the processor to the voter that starts

    service.start(*VOTERS)
    service.serves_at(VOTERS)
    with ThreadPoolExecutor(6) as threads:
        callers = [threads.submit(call, *each) for each in enumerate(VOTERS * 2)]
        try:
            for fault in (kill_the_leader, pause_the_leader, kill_all) * 2:
                fault(service)
                service.serves_at(VOTERS)
        finally:
            stopped.set()
    for caller in callers:
        caller.result()

    last_read = service.do(1, "get", "a")
    by_key = service.history.register()
    for ops in by_key.values():
        judge(ops, blind)
    print(f"{sum(map(len, by_key.values()))} operations are linearizable")

    last_read.read = None  # as if all writes were lost
    with pytest.raises(NotLinearizable):
        judge([op for op in by_key["a"] if op.kind == "put" and op.ended] + [last_read], blind)


def test_the_port_refuses_bad_requests(service):
    service.start(1)
    url = service.urls[1]

    def post(body):
        with suppress(httpx.ConnectError):
            return service.http.post(f"{url}/paxos", content=body).status_code

    largest = SecretBox(service.key).encrypt(bytes(MESSAGE_BYTES_MAX))
    assert service.until(lambda: post(largest)) == 200
    assert post(largest + b"!") == 413
    assert post(SecretBox(bytes(32)).encrypt(b"another key")) == 403
    assert post(b"") == 403
    assert service.http.put(f"{url}/voters/4").status_code == 404
    assert service.http.put(f"{url}/keys/a", content=b"\xff").status_code == 400


def slots_voted_in(data, service):
    try:
        envelope = SecretBox(service.key).decrypt(data)
    except CryptoError:  # HTTP's headers
        return ()
    cluster_id = service.cluster_id.bytes
    receiver = unframe(envelope, cluster_id, Channel.ENGINE).counter
    _, _, messages = open_envelope(envelope, Identity(cluster_id, receiver, 1))
    votes = [message for message in messages if isinstance(message, Accepted)]
    return [slot for vote in votes for slot in range(vote.first, vote.last + 1)]


def synced_at_vote(trace, service):
    """For each slot, the bytes of the -wal file that were synced when its first vote left."""
    wal = "".join(f"\\x{byte:02x}" for byte in b"-wal") + ">"
    written = synced = b""
    syncing = {}
    found = {}
    for line in trace:
        thread, call = line.split(maxsplit=1)
        quoted = re.findall(r'"((?:\\x\w\w)*)"', call)
        data = bytes.fromhex("".join(quoted).replace("\\x", ""))
        if call.startswith("pwrite64") and wal in call:
            written += data
        elif call.startswith(("fsync", "fdatasync")) and wal in call:
            syncing[thread] = written
        elif call.startswith("sendto"):
            for slot in slots_voted_in(data, service):
                found.setdefault(slot, synced)
        if thread in syncing and re.search(r"\) += 0", call):
            synced = syncing.pop(thread)
    return found


@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
def test_sqlite_has_synced_a_command_before_the_vote_for_it_leaves(service, tmp_path):
    service.start(*VOTERS)
    service.serves_at(VOTERS)
    # Each commit now needs both others. Both are traced, since either may come to lead.
    service.children[3].kill()
    command = [shutil.which("strace"), "-f", "-y", "-xx", "-s", "70000"]
    command += ["-e", "trace=pwrite64,fsync,fdatasync,sendto"]
    command += ["-e", "inject=fsync,fdatasync:delay_enter=30ms"]  # time for an early vote to leave
    tracers = []
    try:
        for voter in (1, 2):
            target = ["-o", f"trace-{voter}", "-p", str(service.children[voter].pid)]
            tracers.append(Child("strace", command + target, tmp_path / "strace.log", {}))
            tracers[-1].wait_for_line("attached|not permitted", SOON_S)
            if "not permitted" in tracers[-1].output:
                pytest.skip("strace is not permitted here")
        puts = [service.do(1, "put", "a") for _ in range(20)]
    finally:
        for tracer in tracers:
            tracer.terminate()

    traces = [(tmp_path / f"trace-{voter}").read_text().splitlines() for voter in (1, 2)]
    votes = [synced_at_vote(trace, service) for trace in traces]
    for put in puts:
        was_synced = {put.value.encode() in each[put.slot] for each in votes if put.slot in each}
        assert was_synced == {True}, str(put)
