"""Leadership: which commands of a batch are proposed, and how it keeps the time of leases."""

import itertools
from collections import defaultdict
from types import SimpleNamespace

import pytest

from tests.helpers.work import Work
from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.metadata.commands import LeaseGrant, LeaseRevoke, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import (
    Ballot,
    Kind,
    LeaseQuery,
    Query,
    RefusalReason,
    Renew,
    SessionQuery,
    Submit,
    Value,
    encode_value,
)
from trex_paxos.voters.net.crowds import CROWDED_S, RECONNECT_S_MAX, Crowds
from trex_paxos.voters.server.leadership import EXPIRIES_PER_TURN, Leadership
from trex_paxos.voters.server.read_queue import READS_MAX
from trex_paxos.voters.server.replica import Replica

BALLOT = Ballot(0, 1, 1)
LIST = Query(9, b"", True)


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


class Connection:
    open = False
    holder = SimpleNamespace(serial="keeper")


class Timekeeper(Connection):
    """A leadership whose lease clock runs, on a replica that begins with ``count`` long leases."""

    def __init__(self, count):
        self.connections = defaultdict(Connection)
        self.now_s = 0.0
        self.replica = Replica(MetadataMachine(), bytes(32))
        self.role = SimpleNamespace(ballot=BALLOT, barrier=0, next_slot=1, counted=0, beat_acked=0)
        self.refused = []
        self.crowds, self.waiting = Crowds(256, lambda: self.is_fleet), lambda: 0
        self.is_fleet = True
        self.leadership = Leadership(
            None, self.role, 80, self.replica, self.refuse, lambda: self.now_s
        )
        self.apply(*[LeaseGrant(60_000)] * count)
        self.beat()

    def apply(self, *commands, seen=True):
        replica = self.replica
        values = tuple(
            encode_value(Value(Kind.ENGINE, BALLOT, command=encode_command(each)))
            for each in commands
        )
        first, chain = replica.applied + 1, replica.chain
        for applied in replica.apply(
            FixedRun(first, chain, values, chain_run(chain, first, values))
        ):
            if seen:
                self.leadership.applied(*applied)
        return replica.applied

    def refuse(self, _caller, _request_id, reason, _detail):
        self.refused.append(reason)

    def renew(self, lease, connection=None):
        self.role.beat = self.role.beat_acked
        request = Renew(1, lease if isinstance(lease, tuple) else (lease,))
        self.leadership.take_read(SimpleNamespace(fixed=0), self.role, connection or self, request)

    def renew_and_answer(self, *leases):
        """Renew each lease on its own connection. All connections have the same certificate."""
        for lease in leases:
            self.renew(lease, self.connections[lease])
        expired = self.beat()
        self.leadership.answer_renewals(self.role, lambda: False)
        return expired

    def grant(self, count, ttl_ms=9000):
        return [self.apply(LeaseGrant(ttl_ms)) for _ in range(count)]

    def beat(self, rounds=1):
        expired = []
        for _ in range(rounds):
            self.now_s += 0.1
            self.role.beat_acked += 1
            for _ in range(4):
                self.leadership.tick()
            self.crowds.note(self.waiting(), self.now_s)
            expired += self.leadership.expired_leases(self.role, crowds=self.crowds)
        return expired


def test_a_grant_and_an_end_cost_the_leader_no_more_among_many_leases():
    def lines(count):
        keeper = Timekeeper(count)
        with Work() as work:
            short, ended = keeper.apply(LeaseGrant(200)), keeper.apply(LeaseGrant(200))
            keeper.beat()
            keeper.apply(LeaseRevoke(ended))
            assert keeper.beat(5) == [short]
        return work.lines

    assert lines(2000) < 1.5 * lines(20)


def test_a_lease_from_slots_that_a_snapshot_skipped_expires_too():
    keeper = Timekeeper(1)
    skipped = keeper.apply(LeaseGrant(200), seen=False)
    seen = keeper.apply(LeaseGrant(200))
    assert keeper.beat(5) == [seen, skipped]


def test_leases_that_run_out_together_do_not_wait_for_further_rounds():
    keeper = Timekeeper(1)
    keeper.apply(*[LeaseGrant(200)] * (EXPIRIES_PER_TURN + 1))
    while not keeper.beat():
        pass
    assert len(keeper.leadership.expired_leases(keeper.role)) == 1


def test_a_renewal_that_waits_for_its_answer_keeps_the_lease():
    keeper = Timekeeper(1)
    lease = keeper.apply(LeaseGrant(200))
    keeper.renew(lease)
    assert keeper.beat(10) == []
    keeper.leadership.answer_renewals(keeper.role, lambda: False)
    assert keeper.beat(2) == [lease]


def test_a_renewal_that_is_refused_as_busy_renews(monkeypatch):
    monkeypatch.setattr("trex_paxos.voters.server.read_queue.READS_MAX", 0)
    keeper = Timekeeper(1)
    lease = keeper.apply(LeaseGrant(500))
    keeper.beat(4)
    keeper.renew(lease)
    assert keeper.refused == [RefusalReason.BUSY]
    assert (keeper.beat(4), keeper.beat(2)) == ([], [lease])


def test_the_time_left_is_full_until_the_clock_counts_and_never_negative():
    keeper = Timekeeper(1)
    lease, left_ms = keeper.apply(LeaseGrant(1000)), keeper.leadership._left_ms
    assert (left_ms(lease), left_ms(lease + 1)) == (1000, None)
    keeper.beat(5)
    assert 490 < left_ms(lease) < 510
    assert (keeper.beat(10), left_ms(lease)) == ([lease], 0)
    keeper.apply(LeaseRevoke(lease))
    assert left_ms(lease) is None


@pytest.mark.parametrize("crowded_s", [5, 1000])
def test_a_new_leader_ends_no_lease_while_a_crowd_connects_but_not_for_ever(crowded_s):
    keeper = Timekeeper(1)
    lease = keeper.apply(LeaseGrant(200))
    keeper.waiting = lambda: 16 * (keeper.now_s < crowded_s)
    while not (expired := keeper.beat()):
        pass
    assert expired == [lease]
    assert keeper.now_s == pytest.approx(min(crowded_s + CROWDED_S, RECONNECT_S_MAX), abs=0.11)


@pytest.mark.parametrize(
    ("waiting", "for_s", "ends_s"), [(255, 1000, 5), (256, 20, 30), (256, 1000, 60)]
)
def test_an_old_leader_ends_no_lease_while_a_fleet_connects_but_not_for_ever(
    waiting, for_s, ends_s
):
    keeper = Timekeeper(0)
    keeper.beat(1000)
    lease, began_s = keeper.apply(LeaseGrant(5000)), keeper.now_s
    keeper.waiting = lambda: waiting * (keeper.now_s < began_s + for_s)
    assert keeper.beat(10 * ends_s - 3) == []
    assert keeper.beat(6) == [lease]


def test_one_crowd_after_another_delays_no_lease_by_more_than_a_minute():
    keeper = Timekeeper(0)
    lease = keeper.apply(LeaseGrant(1000))
    keeper.waiting = lambda: 16 if keeper.now_s < 55 else 256
    assert keeper.beat(607) == []
    assert keeper.beat(6) == [lease]


@pytest.mark.parametrize(
    ("count", "after_s", "is_fleet", "ends_s"),
    [(16, 7, True, 17), (15, 7, True, 9), (16, 5.9, True, 9), (16, 7, False, 9)],
    ids=["late", "too few", "on time", "no fleet"],
)
def test_no_lease_ends_while_late_holders_come_back(count, after_s, is_fleet, ends_s):
    keeper = Timekeeper(0)
    keeper.is_fleet = is_fleet
    silent, *others = keeper.grant(1 + count)
    keeper.beat(round(10 * after_s))
    keeper.renew_and_answer(*others)
    assert keeper.crowds.has_late_holders(keeper.now_s) == (ends_s > 9)
    while silent not in keeper.beat():
        pass
    assert keeper.now_s == pytest.approx(ends_s, abs=0.35)
    assert not keeper.crowds.has_late_holders(keeper.now_s)


@pytest.mark.parametrize("how", ["together", "one by one"])
def test_one_late_connection_delays_no_lease(how):
    keeper = Timekeeper(0)
    dead, *others = keeper.grant(41)
    keeper.beat(70)
    for leases in [tuple(others)] if how == "together" else others:
        keeper.renew(leases)
    assert keeper.beat(23) == [dead]


@pytest.mark.parametrize(("connecting", "ended"), [(255, 64), (256, 8)])
def test_a_turn_ends_fewer_leases_while_a_fleet_arrives(connecting, ended):
    keeper = Timekeeper(0)
    keeper.waiting = lambda: connecting
    keeper.beat(600)  # a crowd keeps leases for a minute
    keeper.grant(100, 1000)
    while not (expired := keeper.beat()):
        pass
    assert len(expired) == ended


def test_late_renewals_that_are_far_apart_keep_no_lease():
    crowds = Crowds(256, lambda: True)
    for lease in range(100):
        crowds.note_late(lease, now_s := 0.7 * lease)
        assert not crowds.has_late_holders(now_s)


def test_a_lease_counts_as_late_again_only_after_a_renewal_on_time():
    keeper = Timekeeper(0)
    leases, kept = keeper.grant(16, 18_000), []
    for pause_s in (13, 13, 13, 1, 13):
        keeper.beat(10 * pause_s)
        keeper.renew_and_answer(*leases)
        kept.append(keeper.crowds.has_late_holders(keeper.now_s))
    assert kept == [True, False, False, False, True]


def test_late_holders_delay_no_lease_by_more_than_a_minute():
    keeper = Timekeeper(0)
    dead, *others = keeper.grant(17, 3000)
    expired = []
    while not expired and keeper.now_s < 100:
        expired = keeper.beat(22) + keeper.renew_and_answer(*others, *others)
    assert expired == [dead] and 63 <= keeper.now_s < 66


@pytest.mark.parametrize(
    ("asked", "clients", "begins"),
    [
        (Renew(1, (1,)), 255, True),
        (Renew(1, (1,)), 256, False),
        (LeaseQuery(1, 1), 256, True),
        (SessionQuery(1, 0), 256, True),
    ],
)
def test_only_the_renewals_of_a_fleet_wait_for_the_regular_round(asked, clients, begins):
    keeper = Timekeeper(1)
    keeper.role.beat = keeper.role.beat_acked
    keeper.leadership.take_read(SimpleNamespace(fixed=0), keeper.role, keeper, asked)
    assert (keeper.leadership.next_round(keeper.role, clients) is not None) == begins


def test_a_renewal_is_answered_while_reads_wait():
    keeper, replies = Timekeeper(1), []
    keeper.open, keeper.reply, keeper.role.beat = True, replies.append, keeper.role.beat_acked
    for _ in range(READS_MAX):
        keeper.leadership.take_read(SimpleNamespace(fixed=0), keeper.role, keeper, LIST)
    keeper.renew(1)
    keeper.beat()
    keeper.leadership.answer_renewals(keeper.role, lambda: True)
    assert [reply.body for reply in replies] == [encode_body((1,))]
