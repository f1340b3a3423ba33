"""The hashes of replicas, and what voters and listeners conclude from them."""

from __future__ import annotations

import itertools
from random import Random

import pytest
from msgspec.structs import replace

from tests.core.monitoring.hashes import state_hash
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.metadata.calls import (
    Raised,
    ServiceCall,
    encode_call_result,
    encode_request,
)
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.monitoring import alarms
from trex_paxos.core.monitoring.comparison import ListenerComparison, VoterComparison
from trex_paxos.core.monitoring.fingerprints import HASHES_KEPT, OwnHashes
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.sessions import Delivered, Session, sessions_of
from trex_paxos.core.snapshot import NOT_FORMED
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Divergence,
    Kind,
    OutcomeStatus,
    Value,
    encode_value,
)

SPAN = 1024


def hashed(outcomes, slots=range(1, SPAN + 1)):
    own = OwnHashes("machine")
    for slot in slots:
        own.applied(slot, b"", outcomes.get(slot))
    return own.results


def test_a_span_is_hashed_only_if_it_was_applied_from_start_to_end():
    whole = hashed({}, range(1, 2 * SPAN + 9))
    assert list(whole) == [SPAN, 2 * SPAN]
    assert hashed({}, range(2, 2 * SPAN + 1)) == {2 * SPAN: whole[2 * SPAN]}
    assert hashed({}, [*range(1, 500), *range(501, SPAN + 1)]) == {}


def test_every_result_counts_with_its_slot_and_status():
    cases = [
        {},
        *({slot: Delivered(slot, 0, b"a")} for slot in (1, 2, SPAN)),
        {1: Delivered(1, 0, b"b")},
        {1: Delivered(1, 1, b"a")},
        {1: Delivered(1, 0, b"ab"), 2: Delivered(2, 0, b"")},
        {1: Delivered(1, 0, b"a"), 2: Delivered(2, 0, b"b")},
    ]
    assert len({hashed(each)[SPAN] for each in cases}) == len(cases)


def test_answers_to_repeated_commands_and_messages_of_exceptions_do_not_count():
    assert hashed({9: Delivered(3, 0, b"again")}) == hashed({})
    assert hashed({9: Delivered(9, OutcomeStatus.FORGOTTEN, b"")}) == hashed({})
    failed = [hashed({9: Delivered(9, 1, body)}) for body in (b"E\none", b"E\ntwo", b"F\none")]
    assert failed[0] == failed[1] != failed[2]


@pytest.mark.parametrize("name", ["service:S", "metadata"])
def test_only_a_service_has_texts_removed_from_its_results(name):
    def results(raised):
        class Raising(MetadataMachine):
            def apply(self, _slot, _command):
                return encode_call_result(raised)

        machine = Raising()
        machine.name = name
        replica = MachineReplica(machine, bytes(32))
        call = encode_request(ServiceCall("m", 1, {}))
        values = (encode_value(Value(Kind.ENGINE, NO_BALLOT, command=call)),) * SPAN
        list(replica.apply(FixedRun(1, bytes(32), values, (bytes(32),) * SPAN)))
        return replica.hashes.results[SPAN]

    one = results(Raised("KeyError", "one", b"1"))
    assert (one == results(Raised("KeyError", "two", b"2"))) == (name != "metadata")
    assert one != results(Raised("ValueError", "one", b"1"))


def test_the_hash_of_a_state_ignores_chunking_and_the_results_in_sessions():
    session = Session(2, 1, ((5, 0, b"text"),), 5, 4, b"ann")
    one = state_hash(sessions_of([(3, session)]), [b"ab", b"c"])
    other_text = replace(session, results=((5, 0, b"longer"),), result_bytes=6)
    assert one == state_hash(sessions_of([(3, other_text)]), [b"a", b"bc"])
    assert one != state_hash(sessions_of([(3, session)]), [b"abd"])
    assert one != state_hash(sessions_of([(3, replace(session, next=3))]), [b"abc"])


def test_old_hashes_are_dropped():
    own = OwnHashes("metadata")
    for slot in range(1, HASHES_KEPT + 3):
        own.add_state(slot, 0)
    assert (len(own.states), min(own.states)) == (HASHES_KEPT, 3)


class Voters:
    """Voters whose hashes are given as letters, one for each voter; "-": it has none."""

    def __init__(self, count=3, *, states_count=True, hides_state=True):
        self.kind = {"states_count": states_count, "hides_state": hides_state}
        self.disks = {voter: (voter, 100 + voter) for voter in range(1, count + 1)}
        self.boots = dict.fromkeys(self.disks, 0)
        self.own, self.sides = {}, {}
        for voter in self.disks:
            self.start(voter)

    def start(self, voter, machine="metadata", shape="", restored=0):
        self.boots[voter] += 1
        self.own[voter] = own = OwnHashes(machine, shape)
        own.restored = restored
        self.sides[voter] = VoterComparison(self.disks[voter], own, **self.kind)
        for side in self.sides.values():
            side.use_voters(self.disks.values())

    def send(self, sender, to):
        heard, compared = self.sides[sender].fingerprints(), self.sides[sender].compared()
        self.sides[to].hear(self.disks[sender], self.boots[sender], heard, compared)
        self.sides[to].compare()

    def talk(self):
        for _ in range(2):
            for sender, to in itertools.permutations(self.disks, 2):
                self.send(sender, to)
        return [side.divergence() for side in self.sides.values()]

    def set(self, kind, slot, letters):
        for own, letter in zip(self.own.values(), letters, strict=True):
            if letter != "-":
                getattr(own, kind)[slot] = ord(letter)

    def have(self, kind, slot, letters):
        self.set(kind, slot, letters)
        return self.talk()


NONE = [None] * 3
KINDS = ("results", "states")


def third_differs(since):
    right = Divergence(since, (3,), restored=0, others_restored=(0,))
    return [right, right, Divergence(since, (1, 2), True, restored=0, others_restored=(0, 0))]


@pytest.mark.parametrize("kind", KINDS)
def test_only_equal_slots_are_compared_however_late_a_voter_gets_there(kind):
    voters = Voters()
    assert voters.have(kind, 10, "aa-") == NONE
    assert voters.have(kind, 11, "--b") == NONE
    for slot in range(20, 40):
        voters.have(kind, slot, "aa-")
    voters.set(kind, 10, "--b")
    voters.sides[3].compare()
    assert voters.talk() == third_differs(10)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("count", range(1, 6))
def test_a_voter_is_outvoted_exactly_by_a_majority_that_agrees_in_any_order(kind, count):
    for number, letters in enumerate(itertools.product("abc", repeat=count)):
        voters = Voters(count)
        voters.set(kind, 10, letters)
        expected = [
            any(letters.count(other) > count // 2 for other in set(letters) - {own})
            for own in letters
        ]
        paths = list(itertools.permutations(voters.disks, 2))
        Random(number).shuffle(paths)
        for sender, to in paths:
            voters.send(sender, to)
            assert expected[to - 1] or not voters.sides[to].outvoted_by()
        assert [bool(each and each.outvoted) for each in voters.talk()] == expected


def test_voters_that_were_equal_earlier_or_differ_later_are_no_majority():
    voters = Voters()
    voters.have("states", 5, "aaa")
    voters.have("results", 5, "aaa")
    voters.have("results", 10, "a-b")
    assert not voters.have("results", 11, "-ab")[2].outvoted
    assert voters.have("states", 12, "aab")[2].outvoted
    assert not any(each.outvoted for each in voters.have("results", 13, "ab-"))


def restarted(slots, **kind):
    voters = Voters(**kind)
    for voter, slot in enumerate(slots, 1):
        voters.start(voter, restored=slot)
    return voters


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("slots", "outvoted"),
    [
        ((5, 6, 0), False),
        ((5, 5, 5), False),
        ((5, 6, 7), False),
        ((0, 6, 0), True),
        ((0, 0, 7), True),
    ],
)
def test_a_majority_does_not_outvote_if_its_restores_may_be_the_cause(kind, slots, outvoted):
    found = restarted(slots).have(kind, 10, "aab")[2]
    assert found == Divergence(10, (1, 2), outvoted, False, slots[2], slots[:2])


@pytest.mark.parametrize("hides_state", [False, True])
@pytest.mark.parametrize("odd", [1, 2, 3])
def test_equal_states_clear_a_restore_unless_the_other_may_hide_more(odd, hides_state):
    voters = restarted((5, 6, 7), hides_state=hides_state)
    voters.have("states", 8, "aaa")
    letters = ["b" if voter == odd else "a" for voter in voters.disks]
    expected = odd != 1 or not hides_state
    assert voters.have("results", 10, letters)[odd - 1].outvoted == expected
    voters.start(odd, restored=11)
    assert voters.talk()[odd - 1].outvoted == expected, "its own restart changes no verdict"


def test_what_was_equal_before_a_snapshot_was_installed_clears_nothing():
    voters = restarted((5, 5, 5), hides_state=False)
    voters.have("states", 6, "aaa")
    voters.own[1].restored = voters.own[2].restored = 8
    voters.talk()
    assert not voters.have("states", 10, "aab")[2].outvoted


def test_equal_states_clear_no_restore_while_results_differ():
    voters = restarted((5, 5, 5))
    voters.have("results", 10, "aab")
    assert not voters.have("states", 10, "aaa")[2].outvoted


def test_an_alarm_for_other_bytes_lasts_through_an_upgrade_and_ends_with_it():
    voters = Voters()
    voters.have("states", 10, "aab")
    for voter, letters in enumerate(("cab", "ccb", "ccc"), 1):
        assert voters.talk()[2].since == 10
        voters.start(voter, shape="newer", restored=10 + voter)
        found = voters.have("states", 10 + voter, letters)
        assert not found[0] or found[0].voters == (3,)
    assert found == NONE


def test_a_replica_reports_its_last_restore():
    replica = MachineReplica(MetadataMachine(), bytes(32))
    assert replica.hashes.fingerprints().restored == 0
    replica.resume(7, bytes(32), NOT_FORMED, replica.sessions, None)
    assert replica.hashes.fingerprints().restored == 7


def test_a_voter_that_has_not_heard_of_the_other_is_no_witness():
    voters = Voters()
    voters.have("states", 10, "aab")
    voters.sides[1].use_voters([voters.disks[1], voters.disks[3]])
    voters.send(1, 3)
    assert voters.sides[3].outvoted_by() == ()


def test_a_difference_of_states_ends_with_equal_states_only():
    voters = Voters()
    voters.have("states", 10, "aab")
    assert voters.have("results", 20, "aaa") == third_differs(10)
    assert voters.have("states", 5, "aaa") == third_differs(10)
    assert voters.have("states", 30, "aaa") == NONE


def test_a_difference_of_results_ends_with_equal_states_and_a_later_equal_span():
    for first, second in (KINDS, KINDS[::-1]):
        voters = Voters()
        voters.have("results", 10, "aab")
        assert voters.have(first, 20, "aaa") == third_differs(10)
        assert voters.have(second, 20, "aaa") == NONE


def test_a_state_may_change_and_be_repaired_without_a_new_slot():
    voters = Voters()
    assert voters.have("states", 10, "aaa") == NONE
    assert voters.have("states", 10, "--b") == third_differs(10)
    assert voters.have("states", 10, "--a") == NONE


@pytest.mark.parametrize("kind", KINDS)
def test_restarts_hide_no_difference_and_equal_states_then_end_it(kind):
    voters = Voters()
    voters.have(kind, 10, "aab")
    voters.start(3)
    assert voters.talk() == third_differs(10)
    for voter in (1, 2):
        voters.start(voter)
        assert [each.since for each in voters.talk()] == [10] * 3
    assert voters.have("states", 20, "aaa") == NONE


def test_what_was_equal_before_a_restart_proves_nothing_after_it():
    voters = Voters()
    voters.have("results", 10, "aaa")
    voters.have("results", 20, "aaa")
    voters.have("states", 20, "aaa")
    before = voters.own[3].fingerprints()
    voters.start(3)
    voters.set("results", 10, "--b")
    voters.set("results", 20, "--a")
    voters.talk()
    voters.sides[1].hear(voters.disks[3], 1, before, ())  # a late message of the earlier boot
    assert voters.talk() == third_differs(10)


def test_a_replaced_disk_ends_its_differences_and_inherits_none():
    voters = Voters()
    voters.have("results", 10, "aab")
    old, stale = voters.disks[3], voters.sides[1].compared()
    left = voters.sides[3]
    voters.disks[3] = (3, 999)
    voters.start(3)
    voters.sides[3].hear(voters.disks[1], 1, voters.own[1].fingerprints(), stale)
    voters.sides[1].hear(old, 9, replace(voters.own[1].fingerprints(), results=((10, 0),)), ())
    assert voters.talk() == NONE
    left.use_voters(voters.disks.values())
    assert left.divergence() is None


def test_other_shapes_compare_only_results_and_other_machines_nothing():
    voters = Voters()
    voters.start(3, shape="newer")
    assert voters.have("states", 10, "aab") == NONE
    assert voters.have("results", 10, "aab") == third_differs(10)
    voters = Voters()
    voters.start(3, machine="machine")
    assert voters.have("results", 10, "aab") == NONE


def test_the_snapshots_of_an_own_machine_only_warn_and_its_results_alarm():
    voters = Voters(states_count=False)
    assert voters.have("states", 5, "aab")[2] == Divergence(5, (1, 2), False, True, 0, (0, 0))
    assert voters.sides[1].agreed().states == ()
    voters.have("states", 7, "abc")
    assert voters.have("results", 10, "aab") == third_differs(10)


def test_listeners_are_told_only_what_a_majority_shares():
    voters = Voters()
    for slot, letters in enumerate(("aab", "abc", "a--")):
        voters.have("results", slot + 1, letters)
    assert [side.agreed().results for side in voters.sides.values()] == [((1, 97),)] * 2 + [()]
    alone = Voters(1)
    alone.have("states", 1, "a")
    assert alone.sides[1].agreed().states == ((1, 97),)


def test_a_listener_differs_from_when_it_reaches_the_slot_until_it_is_equal_again():
    voters, own = Voters(), OwnHashes("metadata")
    listener = ListenerComparison(own)
    listener.hear(None)
    voters.have("results", 10, "aaa")
    listener.hear(voters.sides[1].agreed())
    assert not listener.differs_since and not listener.wants_state(20)
    own.results[10] = 0
    assert listener.differs_since == 10
    voters.have("results", 20, "aaa")
    voters.have("states", 20, "aaa")
    listener.hear(voters.sides[2].agreed())
    own.results[20] = ord("a")
    assert listener.differs_since == 10 and listener.wants_state(20)
    own.add_state(20, ord("a"))
    assert not listener.differs_since and not listener.wants_state(20)


def test_the_alarm_names_voters_slot_causes_and_remedy():
    outvoted, tied = Divergence(2048, (1, 2), True), Divergence(7, (2,))
    words = alarms.divergence_words(outvoted)
    assert "voters 1 and 2" in words and "slot 2,048" in words and "majority" in words
    assert "majority" not in alarms.divergence_words(tied)
    assert "trex voters replace 3" in alarms.divergence_advice(outvoted, 3, "metadata")
    assert "voters replace" not in alarms.divergence_advice(tied, 3, "metadata")
    assert "damaged memory" in alarms.divergence_advice(tied, 3, "metadata")
    assert "check_deterministic" in alarms.divergence_advice(tied, 3, "service:S")
    assert "check_deterministic" not in alarms.divergence_advice(tied, 3, "machine")
    warning = replace(tied, only_bytes=True)
    assert "different snapshots than voter 2" in alarms.divergence_words(warning)
    assert "harmless" in alarms.divergence_advice(warning, 3, "machine")
    assert "own `snapshot` method" in alarms.divergence_advice(warning, 3, "service:S")
    assert "slot 1,024" in alarms.listener_words(1024)


@pytest.mark.parametrize("outvoted", [False, True])
def test_the_advice_begins_with_a_backup_and_names_each_restore(outvoted):
    found = Divergence(9, (1, 3), outvoted, restored=0, others_restored=(2048, None))
    advice = alarms.divergence_advice(found, 2, "service:S")
    assert advice.startswith("First back up every side")
    assert "voter 1 at slot 2,048, voter 2 never, voter 3 unknown." in advice
    assert ("empty disk" in advice) == outvoted


def test_a_reason_becomes_one_harmless_line_that_shows_where_it_was_cut():
    assert alarms.one_line("é\x1b[2J\n\u202e\ud800", 99) == r"é\x1b[2J\n\u202e\ud800"
    assert [alarms.one_line("ééé", most) for most in (6, 5, 4)] == ["ééé", "é…", "…"]
