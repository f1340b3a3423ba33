"""A ``Machine`` of the user's. Any release can run this file as a voter with it."""

from __future__ import annotations

import signal
import sys

import anyio


class Adder:
    """A ``Machine`` whose state is the number of bytes in all its commands."""

    total = 0

    def apply(self, _slot, command):
        self.total += len(command)
        return b"%d" % self.total

    def query(self, _query):
        return b"%d" % self.total

    def snapshot(self):
        return [b"%d" % self.total]

    def restore(self, data):
        self.total = int(data)


async def main(voter):
    from trex_paxos import open_voter

    with anyio.open_signal_receiver(signal.SIGTERM) as signals:
        async with open_voter(voter_id=voter, machine=Adder()):
            print("voter.ready")
            await anext(signals)


if __name__ == "__main__":
    anyio.run(main, int(sys.argv[1]))
