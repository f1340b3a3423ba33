"""Locks with timeouts, which three processes share. Type `take NAME SECONDS` or `free NAME TOKEN`.

Format the storages with counter.py.
"""

import json
import os
import signal
import sys
import time

from trex_paxos.engine import BlockingEngineVoter, FileStorage, TcpNetwork, open_engine_blocking

ADDRESSES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}


class Locks:
    def __init__(self) -> None:
        self.held: dict[str, tuple[int, float]] = {}  # by name: the token, and when the lock ends

    def apply(self, slot: int, command: bytes) -> bytes:
        verb, name, number, now = json.loads(command)
        token, ends = self.held.get(name, (None, 0))
        if verb == "take" and ends <= now:
            self.held[name] = slot, now + number
        elif verb == "free" and token == number:
            del self.held[name]
        else:
            return b"refused"
        return b"%d" % slot

    def query(self, name: bytes) -> bytes:
        return b"%r" % self.held.get(name.decode(), (None, 0))[1]

    def snapshot(self) -> list[bytes]:
        return [json.dumps(self.held).encode()]

    def restore(self, data: bytes) -> None:
        self.held = json.loads(data)


def send(voter: BlockingEngineVoter, *command: object) -> str:
    return voter.submit(json.dumps([*command, time.time()]).encode(), deadline_s=60).decode()


def take(voter: BlockingEngineVoter, name: str, seconds: int) -> str:
    while (token := send(voter, "take", name, seconds)) == "refused":
        slot = voter.status().applied  # before the query, so that no change is missed
        while (left_s := float(voter.query(name.encode(), read="local")) - time.time()) > 0:
            slot = voter.wait_changed(slot, left_s)
    return token


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
me = int(sys.argv[1])
with FileStorage(f"voter-{me}") as storage:
    network = TcpNetwork(me, ADDRESSES, os.environ["CLUSTER_KEY"])
    with open_engine_blocking(Locks(), storage, network) as voter:
        for verb, name, number in map(str.split, sys.stdin):
            if verb == "take":
                print(take(voter, name, int(number)), flush=True)
            else:
                print(send(voter, verb, name, int(number)), flush=True)
