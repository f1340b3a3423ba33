"""Leadership: which commands of a batch are proposed, and which are refused."""

import itertools
from types import SimpleNamespace

from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.wire.messages import Ballot, Kind, RefusalReason, Submit, Value, encode_value
from trex_paxos.voters.server.leadership import Leadership
from trex_paxos.voters.server.replica import Replica

BALLOT = Ballot(0, 1, 1)


def caller(name):
    return SimpleNamespace(open=True, holder=SimpleNamespace(grant=SimpleNamespace(name=name)))


def test_each_command_of_a_batch_needs_a_session_of_its_sender():
    """Sessions 1 and 2 are open. Session 4 is not proposed yet, or is from the third command on."""
    replica = Replica(MetadataMachine(), bytes(32))
    opens = tuple(encode_value(Value(Kind.OPEN, BALLOT, command=name)) for name in (b"a", b"b"))
    list(replica.apply(FixedRun(1, bytes(32), opens, chain_run(bytes(32), 1, opens))))
    role = SimpleNamespace(ballot=BALLOT, barrier=0, next_slot=3)
    callers, refused = {1: caller("a"), 2: caller("b")}, {}

    def refuse(_caller, number, reason, _detail):
        refused[number] = reason

    for batch in itertools.product(itertools.product(callers, (1, 2, 4)), repeat=3):
        refused.clear()
        submits, expected = [], {}
        for number, (sender, session) in enumerate(batch):
            submits.append((callers[sender], Submit(number, Kind.COMMAND, session, 1, 1, b"")))
            if session in callers and session != sender:
                expected[number] = RefusalReason.UNAUTHORIZED
            elif session == 4 and number - len(expected) == 2:
                expected[number] = RefusalReason.BUSY
        Leadership(None, role, 80, replica, refuse, lambda: 0.0).propose(role, (), submits)
        assert refused == expected, batch
