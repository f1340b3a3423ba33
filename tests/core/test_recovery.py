"""The slot, the data and the state of a recovery in place, and the reasons to refuse one."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.core.access.test_outside import CLUSTER, FLEET
from tests.core.metadata.applied import Log, log_of
from tests.core.test_dormancy import HIGH, LOW, OLD, blank, changed, dormant, raw, seats
from tests.helpers.outside import mark_of
from trex_paxos.core.access import REVOKED_KEY, revoked_in
from trex_paxos.core.access.outside import RULE_PREFIX, OutsideRules, rule_keys_in, rule_text
from trex_paxos.core.chain import chain_run
from trex_paxos.core.eras import GENERATION_SLOTS, generation_of, is_dormant
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.calls import ServiceRaise, encode_request
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.paxos.state import Run
from trex_paxos.core.recovery import (
    AHEAD_SLOTS_MAX,
    RECOVERED_KEY,
    recovered,
    recovered_slot,
    recovered_state,
    recovery_eras,
    recovery_slot,
    revoked_by,
    sources_of,
    why_no_slot,
    why_not_listed,
    why_not_recover,
    why_outdated,
)
from trex_paxos.core.replica import Capture
from trex_paxos.core.seed import AFTER_SLOT_MAX, LIFE_SLOTS, Seed, SeedError, SeedTail
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, Snapshot
from trex_paxos.core.wire.messages import NO_BALLOT, Genesis, Kind, Value, encode_value

GENESIS = Genesis((1, 2, 3), (11, 12, 13))
NOOP = encode_value(Value(Kind.NOOP, NO_BALLOT))


def seed(voter, slot=100, eras=OLD, accepted=(), state=EMPTY, **tail):
    """The salvage of ``voter``, or a backup for voter 0. ``accepted`` is a range of slots."""
    genesis, machine = GENESIS if eras else NOT_FORMED, b"".join(state_chunks(state))
    snapshot = Snapshot(slot, bytes(32), genesis, NO_SESSIONS, machine, eras)
    runs = (Run(accepted[0], NO_BALLOT, (NOOP,) * len(accepted)),) if accepted else ()
    last = max((slot, *accepted))
    return Seed(str(voter), snapshot, SeedTail(CLUSTER, "", voter, 10 + voter, last, runs, **tail))


def recovered_disk(voter, data, **tail):
    return seed(voter, LOW, recovery_eras(LOW, data, *seats(voter)), **tail)


def test_each_voter_and_each_repeat_gets_a_generation_above_all_known_slots():
    slots = [recovery_slot(LOW + 5, place, 100) for place in range(7)]
    assert len(set(slots)) == 7 and not any(slot % GENERATION_SLOTS for slot in slots)
    assert min(slots) > LOW + 5 and max(slots) < LOW + 16 * GENERATION_SLOTS
    assert recovery_slot(LOW + 5, 0, max(slots)) > max(slots)
    assert recovery_slot(LOW, 0, 100, after_slot=200) == recovery_slot(LOW, 0, 100)
    for last, after in ((HIGH, 1), (100, HIGH)):
        assert recovery_slot(LOW, 0, last, after) > HIGH + LIFE_SLOTS // 2


def test_a_clock_behind_the_data_needs_a_slot_from_the_operator():
    assert not why_no_slot(LOW, LOW + AHEAD_SLOTS_MAX, 0)
    for clock, last in ((LOW, LOW + AHEAD_SLOTS_MAX + 1), (0, 100)):
        assert "--after-slot" in why_no_slot(clock, last, 0) and not why_no_slot(clock, last, 1)
    assert "too high" in why_no_slot(LOW, 100, AFTER_SLOT_MAX + 1)


def test_a_forgotten_recovery_must_be_repeated_unless_its_change_is_committed():
    eras = recovery_eras(LOW, 100, *seats(1))
    assert not why_outdated(eras, LOW + 23 * LIFE_SLOTS)
    assert "Stop voter 1" in why_outdated(eras, LOW + 25 * LIFE_SLOTS)
    assert not why_outdated(changed(eras, 1, 2, slots=1), LOW + 25 * LIFE_SLOTS)


@pytest.mark.parametrize(
    ("own", "seeds", "go_back", "name", "had"),
    [
        (seed(1), [seed(0, 90), seed(2, 0, None)], False, "1", 100),
        (seed(1), [seed(2, 90, accepted=range(101, 104))], False, "1", 103),
        (seed(1, accepted=[5000]), [], False, "1", 100),
        (None, [seed(0, 90)], False, "0", 90),
        (seed(1, LIFE_SLOTS, None), [seed(0, 90)], False, "0", 90),
        (recovered_disk(1, 100), [seed(2)], False, "1", 100),
        (recovered_disk(1, 100), [seed(0, 101)], False, "0", 101),
        (seed(2, 101), [recovered_disk(1, 100)], False, "2", 101),
        (seed(2), [recovered_disk(1, LOW)], False, "2", 100),
        (seed(2), [recovered_disk(1, LOW)], True, "1", LOW),
        (seed(1), [seed(0, 90)], True, "0", 90),
    ],
)
def test_the_data_that_reaches_furthest_wins(own, seeds, go_back, name, had):
    sources = sources_of(own, seeds, go_back=go_back)
    assert (sources.merged.newest.name, sources.had) == (name, had)


def backup_after(disk, count, **tail):
    """A backup whose log has ``count`` no-ops after the snapshot of ``disk``."""
    base = disk.snapshot
    chain = (base.chain, *chain_run(base.chain, base.slot + 1, (NOOP,) * count))[-1]
    backup = seed(0, base.slot + count, **tail)
    return replace(backup, snapshot=replace(backup.snapshot, chain=chain))


@pytest.mark.parametrize(("count", "name"), [(0, "1"), (1, "1"), (3, "1"), (4, "0")])
def test_a_backup_that_the_disks_contain_does_not_turn_the_trust_rules_off(count, name):
    disks = [seed(1, accepted=[101]), seed(2, 90, accepted=[102, 103])]
    sources = sources_of(None, [backup_after(disks[0], count), *disks])
    assert (sources.merged.newest.name, sources.had) == (name, 100 + max(count, 3))
    assert sources.may_lack_shut_outs == (name == "0") and len(sources.seeds) == 3


def test_a_backup_wins_over_other_values_that_a_disk_has_only_accepted():
    sources = sources_of(seed(1, accepted=[101, 102]), [seed(0, 101)])
    assert (sources.merged.newest.name, sources.fixed) == ("0", 101)


@pytest.mark.parametrize(
    ("own", "seeds", "go_back", "time_ms"),
    [
        (seed(1), [seed(0, 90, time_ms=5)], False, 0),
        (seed(1, time_ms=3), [seed(0, 90, time_ms=9)], False, 3),
        (seed(1, time_ms=3), [seed(0, time_ms=5)], False, 5),
        (seed(1, time_ms=3), [seed(2, 90, accepted=[101])], False, 3),
        (seed(1, time_ms=9), [seed(0, 90, time_ms=5)], True, 5),
        (recovered_disk(1, 100, time_ms=9), [], False, 0),
        (recovered_disk(1, 100, time_ms=9), [seed(0, time_ms=5)], False, 5),
    ],
)
def test_the_time_is_that_of_the_chosen_data(own, seeds, go_back, time_ms):
    assert sources_of(own, seeds, go_back=go_back).time_ms == time_ms


def test_sources_that_are_not_chosen_still_count():
    sources = sources_of(recovered_disk(1, 100), [seed(0, 101)])
    assert sources.last_slot == LOW and [disk.voter for disk in sources.disks] == [1]
    foreign = replace(seed(0), tail=SeedTail(bytes(16)))
    with pytest.raises(SeedError):
        sources_of(seed(1), [foreign], go_back=True)


def test_there_may_be_no_data():
    assert sources_of(seed(1, 0, None), []) is None
    assert sources_of(seed(1), [], go_back=True) is None
    assert sources_of(recovered_disk(1, LOW), []) is None


@pytest.mark.parametrize(
    ("own", "seeds", "go_back", "found", "words"),
    [
        (seed(1), [], False, [blank(2), dormant(3)], ""),
        (seed(1), [], False, [raw(2, leader=3)], "cluster works"),
        (seed(1), [], False, [raw(2)], "majority"),
        (seed(1), [seed(2)], False, [], "majority"),
        (seed(1), [seed(2)], False, [blank(2)], ""),
        (None, [seed(0)], False, [raw(2, slot=101)], "Voter 2 has more data"),
        (None, [seed(0)], False, [dormant(2, data=101)], "Voter 2 has more data"),
        (None, [seed(0)], False, [raw(2, last_accepted=500, complete=100)], "more data"),
        (None, [seed(2)], False, [raw(2, last_accepted=500, complete=100)], ""),
        (None, [seed(2)], False, [raw(2, slot=101)], "more data"),
        (None, [seed(3, accepted=range(101, 200))], False, [raw(4, slot=150)], "more data"),
        (seed(1, eras=changed(OLD, 2, 3)), [], False, [], "was removed"),
        (seed(1), [seed(0, 90)], True, [raw(2)], ""),
        (seed(1), [seed(0, 90)], True, [raw(2, leader=3)], "cluster works"),
        (seed(1), [seed(0, 90)], True, [raw(2), raw(3)], "majority"),
        (seed(1, eras=changed(OLD, 2, 3)), [seed(0, 90)], True, [], "was removed"),
    ],
)
def test_a_recovery_is_refused_if_another_way_loses_less(own, seeds, go_back, found, words):
    sources = sources_of(own, seeds, go_back=go_back)
    why = why_not_recover(1, own and own.snapshot.eras, sources, found)
    assert words in why if words else not why


def test_a_short_cluster_file_needs_the_lost_voters_named():
    assert "--lost 3" in why_not_listed(OLD, (1,), (2,))
    assert not why_not_listed(OLD, (1,), (2, 3)) and not why_not_listed(OLD, (1, 2, 3, 4), ())


@pytest.mark.parametrize(("go_back", "data"), [(False, 100), (True, HIGH)])
def test_the_snapshot_is_dormant_and_has_no_session(go_back, data):
    capture = Capture(100, bytes(32), GENESIS, object(), [b"state"], OLD)
    sources = sources_of(None, [seed(0)], go_back=go_back)
    made, rival = (recovered(capture, HIGH, sources, seat) for seat in seats(1, 2))
    assert (made.slot, made.sessions, made.genesis) == (HIGH, NO_SESSIONS, GENESIS)
    assert is_dormant(made.eras) and generation_of(made.eras) == 6000
    assert (made.eras.now.slot, made.eras.now.seats) == (data, seats(1))
    assert len({capture.chain, made.chain, rival.chain}) == 3


def after(log, source=None, revoked=(), go_back=False):
    sources = sources_of(None, [source or seed(1)], go_back=go_back)
    state = recovered_state(log.state, HIGH, sources, frozenset(revoked), 0)
    return state_from(b"".join(state_chunks(state)))


def test_only_the_lease_of_a_marked_member_can_still_be_renewed():
    log = log_of(*[c.LeaseGrant(1000 * n) for n in (1, 2, 3)])
    plain, held, kept = sorted(log.state.leases)
    log.do(c.KeyPut("key", "1", plain))
    log.do(c.ClaimPut("lock", "job", plain))
    log.do(c.MemberJoin("plain", lease=plain))
    log.do(c.MemberJoin("held", attributes=with_marks({}, Marks(grace_ms=0)), lease=held))
    log.do(c.MemberJoin("kept", attributes=with_marks({}, Marks(grace_ms=9, lease=kept))))
    state = after(log)
    (new,) = state.leases.keys() - {held, kept}
    assert 100 < new < HIGH and state.leases[new].ttl_ms == 1000 and len(state.leases) == 3
    (claim,), (before,) = state.claims.rows.values(), log.state.claims.rows.values()
    assert claim == replace(before, lease=new)
    assert state.config["key"] == replace(log.state.config["key"], lease=new)
    assert state.members["plain"] == replace(log.state.members["plain"], lease=new)
    assert all(state.members[name] == log.state.members[name] for name in ("held", "kept"))


@pytest.mark.parametrize("level", [3, 5])
def test_whatever_is_permanent_gets_a_new_version(level):
    puts = [c.ConfigPut(key, "1") for key in ("key", "ring-fetched/report")]
    log = log_of(*puts, c.MemberJoin("member"), level=level)
    state = after(log)
    assert (state.config["key"].slot, state.config["key"].value) == (HIGH, "1")
    assert state.members["member"].updated_slot == HIGH
    assert state.config["ring-fetched/report"] == log.state.config["ring-fetched/report"]
    if level == 5:
        assert (state.revision, state.compacted, state.config["key"].version) == (HIGH, HIGH, 2)
        assert state.config["key"].created == log.state.config["key"].created


def test_the_committed_slot_of_the_data_is_recorded_once():
    log = Log()
    assert recovered_slot(log.state) == 0
    log.state = after(log, seed(1, accepted=[101]))
    assert recovered_slot(log.state) == recovered_slot(after(log, recovered_disk(1, 101))) == 100
    log.do(c.ConfigPut(RECOVERED_KEY, "edited"))
    assert recovered_slot(log.state) == 0


def test_revocations_are_found_without_the_class_of_a_service():
    def value(command):
        return encode_value(Value(Kind.COMMAND, NO_BALLOT, command=command))

    log = log_of(c.ConfigPut(REVOKED_KEY, '["a"]'))
    assert revoked_by(seed(1, state=log.state)) == {"a"}
    put = c.encode_command(c.ConfigPut(REVOKED_KEY, '["a","b"]'))
    values = (value(encode_request(ServiceRaise(2))), NOOP, value(put))
    assert revoked_by(seed(1, 0, fixed=values)) == {"a", "b"}
    assert revoked_in(after(log, revoked="ab").config[REVOKED_KEY]) == {"a", "b"}
    assert REVOKED_KEY not in after(Log()).config


@pytest.mark.parametrize(
    ("voter", "go_back", "is_on"), [(1, False, True), (0, False, False), (1, True, False)]
)
def test_trust_rules_are_off_if_later_shut_outs_may_be_missing(voter, go_back, is_on):
    texts = {"fleet": rule_text(FLEET), "gone": rule_text(mark_of(FLEET)), "bad": "no JSON"}
    log = log_of(*[c.ConfigPut(RULE_PREFIX + name, text) for name, text in texts.items()])
    rules = OutsideRules(rule_keys_in(after(log, seed(voter), go_back=go_back)), CLUSTER)
    assert {name: rules.is_on(rule) for name, rule in rules.rules.items()} == {"fleet": is_on}
    assert list(rules.unreadable) == ["bad"]
