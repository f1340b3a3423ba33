"""A counter that three processes share. Each adds the numbers in its arguments."""

import os
import signal
import sys
from uuid import UUID

from trex_paxos.engine import FileStorage, TcpNetwork, format_storage, open_engine_blocking

ADDRESSES = {1: "127.0.0.1:7001", 2: "127.0.0.1:7002", 3: "127.0.0.1:7003"}


class Counter:
    total = 0

    def apply(self, _slot: int, command: bytes) -> bytes:
        self.total += int(command)
        return b"%d" % self.total

    def query(self, _query: bytes) -> bytes:
        return b"%d" % self.total

    def snapshot(self) -> list[bytes]:
        return [b"%d" % self.total]

    def restore(self, data: bytes) -> None:
        self.total = int(data)


signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # leave the blocks, which closes the voter
me = int(sys.argv[1])
with FileStorage(f"voter-{me}") as storage:
    if "--format" in sys.argv:  # once, at the installation
        format_storage(storage, UUID(os.environ["CLUSTER_ID"]), voter=me, voters=ADDRESSES)
        sys.exit()
    network = TcpNetwork(me, ADDRESSES, os.environ["CLUSTER_KEY"])
    with open_engine_blocking(Counter(), storage, network) as voter:
        for number in sys.argv[2:]:
            print(voter.submit(number.encode(), deadline_s=60).decode(), flush=True)
        voter.wait()
