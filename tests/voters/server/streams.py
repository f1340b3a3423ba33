"""A voter's publisher, and what it has sent."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.monitoring.fingerprints import HASHES_SENT
from trex_paxos.core.stream.roster import NAME_BYTES_MAX, VERSION_BYTES_MAX, Roster
from trex_paxos.core.wire.crypto import Signer, Verifier
from trex_paxos.core.wire.frames import DATAGRAM_BODY_BYTES_MAX, decode_stream
from trex_paxos.core.wire.messages import (
    WORDS_BYTES,
    Ballot,
    Divergence,
    Fingerprints,
    Kind,
    ListenerReport,
    RepairRequest,
    StreamTip,
    Transition,
    Value,
    VoterDigest,
    encode_value,
)
from trex_paxos.voters.server.publisher import Publisher
from trex_paxos.voters.server.status import ERROR_BYTES_MAX, WHY_CHARS_MAX

BALLOT = Ballot(0, 3, 1)
GENESIS = chain_start(bytes(16))
DIGEST = VoterDigest("leader", BALLOT, 1, 1, 1, 1, 1, 1, "0")
SIGNER = Signer(bytes(32), bytes(16), 1)
VERIFIER = Verifier({1: SIGNER.public}, bytes(16))
MOST = (1 << 63) - 1
WORST_BALLOT = Ballot(MOST, MOST, MOST)


def unsigned(message, body):
    """``message`` without its signatures, which are good."""
    tip = (message.ballot, message.tip_slot, message.tip_chain)
    assert VERIFIER.tip(message.signer, *tip, message.signature)
    if isinstance(message, StreamTip):
        assert VERIFIER.words(1, body[:-WORDS_BYTES], message.words)
        message = replace(message, words=b"")
    return replace(message, signer=0, signature=b"")


class Stream:
    """A publisher and the messages it sent."""

    def __init__(self, bytes_per_s=1 << 24, burst=64):
        self.bodies = []
        self.counted = Counter()
        self.publisher = Publisher(self.bodies.append, self.count, bytes_per_s, burst, SIGNER, 1)
        self.publisher.reset(0, GENESIS)
        self.last, self.chain = 0, GENESIS

    def count(self, name):
        self.counted[name] += 1

    def fix(self, *sizes, leading=True):
        values = tuple(
            encode_value(Value(Kind.COMMAND, BALLOT, command=bytes([n % 256]) * size))
            for n, size in enumerate(sizes)
        )
        chains = chain_run(self.chain, self.last + 1, values)
        run = FixedRun(self.last + 1, self.chain, values, chains)
        self.publisher.fixed(run, BALLOT, leading)
        self.last, self.chain = run.last, chains[-1]
        return run

    def ask(self, first, last, held=()):
        self.publisher.request(RepairRequest("a listener", 1, first, last, held), 0.0)

    def sent(self):
        messages = [unsigned(decode_stream(body), body) for body in self.bodies]
        assert all(len(body) <= DATAGRAM_BODY_BYTES_MAX for body in self.bodies)
        self.bodies.clear()
        return messages


def worst_digest(transitions=8):
    """What no voter of seven could exceed."""
    numbers = [MOST] * 2
    return VoterDigest(
        "candidate", WORST_BALLOT, MOST, MOST, MOST, MOST, MOST, MOST, "v" * 64,
        MOST, MOST, MOST, MOST, MOST, False, MOST, *numbers, *numbers, (MOST,) * 7,
        tuple(
            Transition(number, MOST, "candidate", WORST_BALLOT, MOST, MOST, "y" * WHY_CHARS_MAX)
            for number in range(1, transitions + 1)
        ),
        agreed=Fingerprints(1 << 31, 1 << 31, *[((MOST, MOST),) * HASHES_SENT] * 2),
        divergence=Divergence(MOST, (0xFFFF,) * 6, True, False, MOST, (MOST,) * 6),
        snapshot_error="e" * ERROR_BYTES_MAX, age_ms=MOST, clock_ms=MOST,
        stream_epochs=(0xFFFF,) * 4,
    )  # fmt: skip


def some_roster():
    roster = Roster()
    for index in range(40):
        roster.heard(
            ListenerReport(
                "n" * NAME_BYTES_MAX, index, *[MOST] * 4, True, *[MOST] * 5, "v" * VERSION_BYTES_MAX
            ),
            0,
        )
    for index in range(40):
        roster.heard(ListenerReport(f"l-{index}", index, 7, 7, 7, 0, True, 0, 0, 0, 0, 9, "1.0"), 0)
    return roster
