"""Locks, elections and keys on leases in the metadata machine, also against a naive model."""

from __future__ import annotations

from itertools import chain

import msgspec
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as some

from tests.core.metadata.checks import check
from tests.core.metadata.test_transactions import RAISED, Raised
from tests.core.records import decode_row
from trex_paxos.core.access import Grant, why_denied
from trex_paxos.core.metadata import commands
from trex_paxos.core.metadata.commands import (
    GRANTED,
    Change,
    Claim,
    Claimed,
    ClaimEnd,
    ClaimGet,
    ClaimList,
    ClaimPut,
    ConfigCas,
    ConfigDelete,
    ConfigDeleteRange,
    ConfigEntry,
    ConfigGet,
    ConfigPut,
    Done,
    KeyPut,
    LeasedEntry,
    LeaseExpire,
    LeaseGrant,
    LeaseRevoke,
    MemberJoin,
    Reason,
    RejectedResult,
    Txn,
    describe_command,
    encode_command,
    encode_row,
    what_changes,
)
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.queries import version_of
from trex_paxos.core.metadata.state import StateError, state_of
from trex_paxos.core.wire.messages import Kind, Submit


class Locks(Raised):
    """A log with two leases."""

    def __init__(self):
        super().__init__()
        self.one, self.two = (self.do(LeaseGrant(1000)).slot for _ in range(2))

    def lock(self, name="a", lease=1, **asked):
        return self.do(ClaimPut("lock", name, lease, **asked))

    def tokens(self, name="a"):
        """Those who hold and wait (0), in order."""
        return [claim.token for claim in self.ask(ClaimList("lock", name)).claims]


# --- who holds


def test_one_holds_and_the_next_is_granted_by_the_slot_that_ends_it():
    log = Locks()
    assert log.lock(value="me") == Claimed(3, 3)
    assert log.lock(lease=2) == Claimed(4, 0)
    assert log.lock(lease=2) == Claimed(5, 0), "who asks again waits behind itself"
    held, waits = log.ask(ClaimGet(3)), log.ask(ClaimGet(4))
    assert held == Claim("lock", "a", 3, 1, False, 1, "me", 3) and waits.token == 0
    assert log.do(ClaimEnd(3, "a")) == Done(6)
    granted = msgspec.structs.replace(waits, token=6)
    assert log.changes == (
        Change("claim", "3", held, None),
        Change("claim", "4", waits, granted),
    )
    assert log.do(ClaimEnd(5, "a")) == Done(7) and len(log.changes) == 1, "it waited"
    assert log.do(ClaimEnd(4, "a")) == Done(8)
    assert not log.state.claims.queues
    assert log.reason(ClaimEnd(4, "a")) == Reason.NOT_FOUND


def test_shared_ones_hold_together_and_nobody_overtakes():
    log = Locks()
    assert [log.lock(shared=shared).token for shared in (True, True, False, True)] == [3, 4, 0, 0]
    log.do(ClaimEnd(3, "a"))
    assert log.tokens() == [4, 0, 0]
    log.do(ClaimEnd(4, "a"))
    assert log.tokens() == [8, 0]
    log.lock(shared=True)
    log.do(ClaimEnd(5, "a"))
    assert log.tokens() == [10, 10], "all that fit, at once"


def test_a_restored_semaphore_grants_only_its_free_permits():
    log = Locks()
    log.lock(permits=2)
    log.state = state_from(b"".join(state_chunks(log.state)))
    assert [log.lock(permits=2).token for _ in range(2)] == [4, 0]


def test_a_semaphore_has_so_many_holders():
    log = Locks()
    assert [log.lock(permits=2).token for _ in range(4)] == [3, 4, 0, 0]
    assert log.lock(permits=3) == RejectedResult(
        Reason.INVALID, "permits: must be 2, as the other claims of this name say"
    )
    log.do(ClaimEnd(3, "a"))
    assert log.tokens() == [4, 8, 0]
    for claim in (4, 5, 6):
        log.do(ClaimEnd(claim, "a"))
    assert log.lock(permits=3).token, "the next ones may agree on another number"


def test_who_waits_on_a_lease_that_ends_is_never_granted():
    log = Locks()
    for lease in (1, 1, 2, 1):
        log.lock(lease=lease)
    log.do(ClaimPut("election", "a", 1))
    log.do(KeyPut("k", "", 1))
    log.do(MemberJoin("m", lease=1))
    log.do(LeaseExpire(1))
    assert [(each.kind, each.key) for each in log.changes] == [
        ("member", "m"), ("config", "k"), ("claim", "3"), ("claim", "4"), ("claim", "6"),
        ("claim", "7"), ("claim", "5"), ("lease", "1"),
    ]  # fmt: skip
    assert log.tokens() == [10]
    log.do(LeaseRevoke(2))
    assert log.state.row_bytes == 0 and not log.state.claims.on_lease


def test_a_transaction_that_ends_leases_grants_what_is_left():
    log = Locks()
    log.lock(), log.lock(lease=2)
    last = log.do(LeaseGrant(1000)).slot
    log.lock(lease=last)
    log.txn(LeaseRevoke(1), LeaseRevoke(2))
    assert log.tokens() == [7]
    assert [(each.key, each.new is None) for each in log.changes] == [
        ("3", True), ("1", True), ("4", True), ("6", False), ("2", True),
    ]  # fmt: skip


# --- keys on leases


def test_a_key_goes_with_its_lease():
    log = Locks()
    assert log.do(KeyPut("k", "v", 1)) == Done(3)
    entry = LeasedEntry("k", "v", 3, 1)
    assert log.ask(ConfigGet("k")) == entry
    log.do(LeaseRevoke(1))
    assert log.changes[0] == Change("config", "k", entry, None)
    assert log.ask(ConfigGet("k")) is None and not log.state.leased
    assert log.reason(KeyPut("k", "v", 1)) == Reason.LEASE_NOT_FOUND
    assert log.reason(KeyPut("ring/spread", "none", 2)) == Reason.INVALID


@pytest.mark.parametrize(
    "write",
    [
        ConfigPut("k", "w"),
        ConfigCas("k", 3, "w"),
        KeyPut("k", "w", 2),
        ConfigDelete("k"),
        Txn(then=(ConfigDeleteRange("", ""),)),
    ],
)
def test_a_key_that_is_written_again_leaves_its_lease(write):
    log = Locks()
    log.do(KeyPut("k", "v", 1))
    log.do(write)
    assert 1 not in log.state.leased
    log.do(LeaseRevoke(1))
    assert [change.kind for change in log.changes] == ["lease"]


def test_a_transaction_writes_a_key_on_the_lease_it_grants():
    log = Locks()
    log.txn(LeaseGrant(1000), KeyPut("k", "v", GRANTED))
    assert log.state.config["k"].lease == 3 and [*log.state.leased[3]] == ["k"]


# --- limits, access, bytes


def test_bad_claims_are_refused(monkeypatch):
    log = Locks()
    for bad in (
        ClaimPut("key", "a", 1),
        ClaimPut("lock", "", 1),
        ClaimPut("lock", "a", 1, permits=0),
        ClaimPut("lock", "a", 1, permits=commands.NAME_CLAIMS_MAX + 1),
        ClaimPut("lock", "a", 1, shared=True, permits=2),
        ClaimPut("election", "a", 1, shared=True),
        ClaimPut("election", "a", 1, permits=2),
    ):
        assert log.reason(bad) == Reason.INVALID, bad
    assert log.reason(ClaimPut("lock", "a", 9)) == Reason.LEASE_NOT_FOUND
    for large in (
        ClaimPut("lock", "a" * (commands.CLAIM_NAME_BYTES_MAX + 1), 1),
        ClaimPut("lock", "a", 1, value="a" * (commands.CLAIM_VALUE_BYTES_MAX + 1)),
    ):
        assert log.reason(large) == Reason.QUOTA
    log.lock(), log.do(KeyPut("k", "", 1))
    assert log.reason(ClaimEnd(log.state.slot - 1, "b")) == Reason.NOT_FOUND
    for limit in ("CLAIMS_MAX", "NAME_CLAIMS_MAX", "LEASE_CLAIMS_MAX"):
        with monkeypatch.context() as patch:
            patch.setattr(commands, limit, 1)
            assert log.reason(ClaimPut("lock", "a", 1)) == Reason.QUOTA
    monkeypatch.setattr(commands, "LEASE_KEYS_MAX", 1)
    assert log.reason(KeyPut("l", "", 1)) == Reason.QUOTA
    assert isinstance(log.do(KeyPut("k", "again", 1)), Done)
    log.do(ConfigPut("l", ""))
    assert log.reason(KeyPut("l", "", 1)) == Reason.QUOTA


def test_who_may_write_names_may_claim_them():
    writer, limited = Grant("w", "writer"), Grant("w", "writer", ("app/",))
    for name, of_all, of_limited in (("app/a", True, True), ("b", True, False), ("trex/", 0, 0)):
        for command in (
            ClaimPut("lock", name, 1),
            ClaimEnd(1, name),
            KeyPut(name, "", 1),
        ):
            request = Submit(1, Kind.COMMAND, 1, 1, 1, encode_command(command))
            assert (not why_denied(writer, request, what_changes)) == of_all
            assert (not why_denied(limited, request, what_changes)) == of_limited


def test_claims_are_described():
    for command, told in (
        (KeyPut("k", "v", 1), ("key_put", "k")),
        (ClaimPut("lock", "a", 1), ("claim_put", "a")),
        (ClaimEnd(1, "a"), ("claim_end", "a")),
    ):
        assert describe_command(encode_command(command)) == told


def test_a_key_without_a_lease_is_written_as_at_level_1():
    row = ConfigEntry("k", "v", 3)
    assert encode_row(row) == b"\x94\x28\xa1k\xa1v\x03" and decode_row(encode_row(row)) == row
    leased = LeasedEntry("k", "v", 3, 2)
    assert decode_row(encode_row(leased)) == leased


def test_a_state_with_claims_on_no_lease_is_refused():
    for row in (LeasedEntry("k", "v", 3, 1), Claim("lock", "a", 2, 1, False, 1, "", 2)):
        with pytest.raises(StateError, match="on lease 1, which is missing"):
            state_of(3, [row], 2)


def test_the_version_of_a_row_is_the_slot_that_wrote_it_last():
    log = Locks()
    log.lock(), log.lock()
    log.do(ConfigPut("k", "v")), log.do(MemberJoin("m"))
    log.do(ClaimEnd(3, "a"))
    for kind, key, version in (
        ("config", "k", 5), ("config", "m", 0), ("member", "m", 6), ("member", "k", 0),
        ("lease", "2", 2), ("lease", "3", 0), ("claim", "4", 7), ("claim", "3", 0),
        ("claim", "x", 0), ("claim", "9" * 5000, 0), ("other", "4", 0),
    ):  # fmt: skip
        assert version_of(log.state, kind, key) == version
    log.lock()
    assert version_of(log.state, "claim", "8") == 8, "it waits"


def test_claims_are_listed_by_name_and_in_order():
    log = Locks()
    for name in ("b", "a", "ab", "a", "c"):
        log.lock(name)
    log.do(ClaimPut("election", "a", 1))
    for prefix, found in (("", [4, 6, 5, 3, 7]), ("a", [4, 6, 5]), ("ab", [5]), ("d", [])):
        assert [claim.id for claim in log.ask(ClaimList("lock", prefix)).claims] == found
        after, pages = ("", 0), []
        while True:
            page = log.ask(ClaimList("lock", prefix, after, 1))
            pages += [claim.id for claim in page.claims]
            if not page.more:
                break
            after = page.claims[-1].name, page.claims[-1].id
        assert pages == found


# --- against a naive model


class Model:
    """What the commands say they do, on one list that is walked whole."""

    def __init__(self):
        self.leases, self.claims, self.keys = set(), [], {}

    def do(self, slot, command):
        match command:
            case LeaseGrant():
                self.leases.add(slot)
            case LeaseRevoke(lease):
                self.leases.discard(lease)
                self.claims = [claim for claim in self.claims if claim.lease != lease]
                self.keys = {key: on for key, on in self.keys.items() if on != lease}
            case ClaimPut(kind, name, lease, shared, permits):
                same = [each for each in self.claims if (each.kind, each.name) == (kind, name)]
                if lease in self.leases and {each.permits for each in same} <= {permits}:
                    self.claims.append(Claim(kind, name, slot, lease, shared, permits, "", 0))
            case ClaimEnd(claim, name):
                ended = [each for each in self.claims if (each.id, each.name) == (claim, name)]
                self.claims = [each for each in self.claims if each not in ended]
            case KeyPut(key, lease=lease) if lease in self.leases:
                self.keys[key] = lease
            case ConfigPut(key):
                self.keys[key] = 0
        self.grant(slot)

    def grant(self, slot):
        blocked = set()
        for at, claim in enumerate(self.claims):
            place = claim.kind, claim.name
            held = [each for each in self.claims if each.token and (each.kind, each.name) == place]
            if claim.token or place in blocked:
                continue
            if len(held) < claim.permits or (claim.shared and all(each.shared for each in held)):
                self.claims[at] = msgspec.structs.replace(claim, token=slot)
            else:
                blocked.add(place)


LEASES = some.integers(1, 6)
COMMANDS = some.one_of(
    some.builds(ClaimPut, some.just("lock"), some.sampled_from("ab"), LEASES, some.booleans()),
    some.builds(ClaimPut, some.just("election"), some.just("a"), LEASES),
    some.builds(
        ClaimPut, some.just("lock"), some.just("s"), LEASES, permits=some.sampled_from((2, 2, 3))
    ),
    some.builds(ClaimEnd, some.integers(4, 30), some.sampled_from("aabs")),
    some.builds(LeaseRevoke, LEASES),
    some.builds(LeaseGrant, some.just(1000)),
    some.builds(KeyPut, some.sampled_from("kl"), some.just(""), LEASES),
    some.builds(ConfigPut, some.sampled_from("kl"), some.just("")),
)


@settings(max_examples=80, deadline=None, derandomize=True, phases=[Phase.generate])
@given(some.lists(COMMANDS, min_size=15, max_size=40))
def test_any_history_is_what_a_naive_model_says(commands_):
    """Each slot at two machines, one of which is put back from a snapshot after it."""
    machine, restored, model = MetadataMachine(RAISED), MetadataMachine(RAISED), Model()
    tokens = {}

    def ends():
        while machine.state.leases:
            yield LeaseRevoke(max(machine.state.leases))

    for slot, command in enumerate(chain([LeaseGrant(1000)] * 3, commands_, ends()), 1):
        before, data = rows_of(machine.state), encode_command(command)
        result = machine.apply(slot, data)
        model.do(slot, command)
        after = rows_of(machine.state)
        assert [*after["claim"].values()] == model.claims
        assert {key: row.lease for key, row in after["config"].items()} == model.keys
        told = {(each.kind, each.key): (each.old, each.new) for each in machine.changes}
        assert len(told) == len(machine.changes), "one change for each row"
        assert {row: pair for row, pair in told.items() if row[0] != "lease"} == {
            (kind, str(key)): (before[kind].get(key), after[kind].get(key))
            for kind in after
            for key in before[kind].keys() | after[kind].keys()
            if before[kind].get(key) != after[kind].get(key)
        }
        for claim in model.claims:
            held = [each for each in model.claims if each.token and each.name == claim.name]
            alone = claim.token and claim.permits == 1 and not claim.shared
            if alone and claim.kind == "lock":
                assert [each for each in held if each.kind == "lock"] == [claim]
                assert tokens.setdefault(claim.name, claim.token) <= claim.token
                tokens[claim.name] = claim.token
        check(machine.state)
        assert restored.apply(slot, data) == result and restored.changes == machine.changes
        snapshot = b"".join(machine.snapshot())
        assert b"".join(restored.snapshot()) == snapshot
        restored.restore(snapshot)
    left = machine.state
    assert not (left.claims.rows or left.claims.queues)
    assert not (len(left.claims.names) or left.claims.on_lease or left.leased or left.leases)


def rows_of(state):
    claims = state.claims.rows
    return {"claim": {key: claims[key] for key in sorted(claims)}, "config": dict(state.config)}
