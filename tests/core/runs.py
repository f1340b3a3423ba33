"""Runs of slots for a replica to apply, and a machine that adds."""

from __future__ import annotations

import msgspec

from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.machine import TooOld
from trex_paxos.core.wire.messages import Ballot, Genesis, Kind, Value, encode_value

START = chain_start(bytes(range(16)))
BALLOT = Ballot(0, 1, 1)
GENESIS = Genesis((1, 2, 3), (7, 8, 9))
FIRST = Value(Kind.GENESIS, BALLOT, sequence=2, command=msgspec.msgpack.encode(GENESIS))
OPEN = Value(Kind.OPEN, BALLOT, command=b"ann")
NOOP = Value(Kind.NOOP, BALLOT)


class Adder:
    """Adds numbers. It changes its state before it fails."""

    total = 0

    def apply(self, _slot, command):
        if command == b"newer":
            raise TooOld("a newer command")
        self.total += 1
        if command == b"array":
            return bytearray(b"1")
        self.total += int(command) - 1
        return b"%d" % self.total

    def query(self, query):
        return {b"total": bytearray(b"%d" % self.total), b"text": "text"}[query]

    def snapshot(self):
        return [b"%d" % self.total]

    def restore(self, data):
        self.total = int(data)


def command(sequence, data, session=2):
    return Value(Kind.COMMAND, BALLOT, 0, session, sequence, 1, data)


def run_of(replica, *values, first=None):
    encoded = tuple(map(encode_value, values))
    first = first or replica.applied + 1
    return FixedRun(first, replica.chain, encoded, chain_run(replica.chain, first, encoded))


def outcomes(replica, *values):
    return [delivered for _, _, delivered in replica.apply(run_of(replica, *values))]
