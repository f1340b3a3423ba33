"""Feature level 4: its bytes, its limits, the raise, its cost, and who may use it."""

from __future__ import annotations

import tracemalloc

import pytest
from msgspec.structs import replace

from tests.core.metadata.applied import Log
from tests.core.metadata.checks import check
from trex_paxos.core.access import PREFIXES_MAX, Grant, why_denied
from trex_paxos.core.metadata import commands
from trex_paxos.core.metadata.commands import (
    AliasedLease,
    BytesCas,
    BytesEntry,
    BytesPut,
    ClaimPut,
    ConfigCas,
    ConfigDelete,
    ConfigEntry,
    ConfigGet,
    ConfigPut,
    KeyPut,
    Lease,
    LeaseExpire,
    LeaseGet,
    LeaseGrant,
    LevelRaise,
    RejectedResult,
    Txn,
    decode_command,
    decode_result,
    describe_command,
    encode_command,
    encode_result,
    what_changes,
)
from trex_paxos.core.metadata.cost import may_take_long
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.metadata.kv.commands import (
    KvCompact,
    KvCompare,
    KvDelete,
    KvDone,
    KvGrant,
    KvPut,
    KvRead,
    KvRevoke,
    KvTxn,
)
from trex_paxos.core.metadata.kv.ids import id_of
from trex_paxos.core.metadata.kv.keys import count_in, entries_in
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import StateError, state_of
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.core.wire.messages import Kind, Submit

ALL = b"\0", b"\0"


def log_after(*history, level=4):
    """The raise is in slot 1. Nothing may be rejected."""
    log = Log()
    for command in (LevelRaise(level), *history):
        assert not isinstance(log.do(command), RejectedResult), command
    return log


def puts(count, lease=0):
    return KvTxn(then=tuple(KvPut(b"k%d" % n, b"", lease) for n in range(count)))


# --- bytes

GOLDEN = (
    (LevelRaise(4), "c104920a04", "923c01"),
    (KvGrant(60, -2), "c104931a3cfe", "964102019090fe"),
    (KvGrant(0), "c104931a0000", "96410301909003"),
    (KvPut(b"a", b"1", -2), "c1049611c40161c40131fec2c2", "96410404909000"),
    (KvPut(b"a", b"2", 0, False, True), "c1049611c40161c4013200c2c3", "96410505909000"),
    (KvPut(b"\xff", b"\xfe"), "c1049611c401ffc401fe00c2c2", "96410606909000"),
    (KvPut(b"b", b"", 3), "c1049611c40162c40003c2c2", "96410707909000"),
    (KvCompact(5), "c104921c05", "96410807909000"),
    (KvDelete(b"c", b"d"), "c1049312c40163c40164", "9641090790910000"),
    (
        KvTxn(
            (KvCompare(b"a", b"", "version", "!=", 2),),
            (KvRead(5),),
            (KvTxn(then=(KvDelete(b"b"), KvPut(b"\xff", b"", 0, True))),),
        ),
        (
            "c10494139196c40161c400a776657273696f6ea2213d02c40091922105"
            "91941390929312c40162c4009611c401ffc40000c3c290"
        ),
        "96410a0a92c2c3910100",
    ),
    (KvRevoke(3, ("a",)), "c104931b0391a161", "96410b0a909000"),
)  # fmt: skip
SNAPSHOT = (
    "0000000392040b"
    "00000006930a0591a162"
    "0000000cdd00000001942acdea6002fe"
    "00000027dd000000029728a161a13205020402"
    "982cad747265782f62797465732f6666c00ac401fe000602"
)  # fmt: skip


def test_the_bytes_of_level_4_never_change():
    log = Log()
    for command, data, result in GOLDEN:
        assert encode_command(command).hex() == data
        assert decode_command(bytes.fromhex(data)) == command
        assert encode_result(log.do(command)).hex() == result
    assert b"".join(state_chunks(log.state)).hex() == SNAPSHOT
    assert b"".join(state_chunks(state_from(bytes.fromhex(SNAPSHOT)))).hex() == SNAPSHOT


def test_the_rejections_of_level_4_never_change():
    log = log_after(KvGrant(5), KvPut(b"a", b"", 2), KvCompact(3))
    for command, reason, detail in (
        (KvPut(b"", b""), "invalid", "a key has 1 to 1024 bytes"),
        (KvPut(b"k" * 1025, b""), "invalid", "a key has 1 to 1024 bytes"),
        (KvPut(b"trex/revoked", b""), "denied", "this is one of the cluster's own keys"),
        (KvPut(b"b", b"", 0, True), "not_found", "no such key"),
        (KvPut(b"b", b"", 9, True), "lease_not_found", "no such lease"),
        (KvTxn(then=(KvPut(b"b", b"", 9, True),)), "not_found", "no such key"),
        (KvTxn(then=(KvRead(9), KvPut(b"b", b"", 9))), "lease_not_found", "no such lease"),
        (KvTxn(then=(KvRead(2),)), "compacted", "the oldest revision is 3"),
        (KvCompact(3), "compacted", "the oldest revision is 3"),
        (KvCompact(4), "future", "the newest revision is 3"),
        (KvGrant(9 * 10**9 + 1), "invalid", "a lease lasts at most 9000000000 seconds"),
        (KvGrant(5, 2), "exists", "a lease has this id"),
        (KvRevoke(2, ("b",)), "denied", "the lease holds something outside of these prefixes"),
        (KvRevoke(2, ("a",) * 65), "invalid", "a revocation has at most 64 prefixes"),
        (
            puts(2049),
            "invalid",
            "a branch of a transaction has at most 2048 operations and 2048 comparisons",
        ),
    ):
        assert log.do(command) == RejectedResult(reason, detail)
    for command in (KvPut(b"\xff" * 1024, b""), KvGrant(9 * 10**9), KvRevoke(2, ("a",) * 64)):
        assert isinstance(log.do(command), KvDone)
    check(log.state)


def test_the_limits_of_released_levels_do_not_follow_those_of_messages():
    assert (commands.CONFIG_VALUE_BYTES_MAX, commands.TXN_RESULT_BYTES_MAX) == (2**20, 2**20 - 64)
    log, value = log_after(), "x" * (3 << 19)
    assert log.reason(ConfigPut("k", value)) == "quota"
    log.do(KvPut(b"k", value.encode()))
    assert log.state.config["k"].value == value


def test_every_command_is_described():
    assert [describe_command(encode_command(each[0])) for each in GOLDEN[2:3] + GOLDEN[5:]] == [
        ("etcd_lease_grant", None), ("etcd_put", "\\xff"), ("etcd_put", "b"), ("etcd_compact", "5"),
        ("etcd_delete", "c"), ("etcd_txn", None), ("etcd_lease_revoke", "3"),
    ]  # fmt: skip


def test_any_depth_above_16_is_malformed_whether_or_not_it_can_be_decoded():
    state = log_after().state
    malformed = RejectedResult("malformed", "no command of a level up to 4")
    for depth in (1, 16, 17, 18, 100, 300, 500, 1000, 50_000):
        for before, after in ((b"\x91", b"\x90"), (b"\x90\x91", b"")):
            data = (b"\x94\x13\x90" + before) * (depth - 1) + b"\x94\x13\x90\x90\x90"
            result = decode_result(apply(state, 2, b"\xc1\x04" + data + after * (depth - 1))[1])
            assert isinstance(result, KvDone) if depth <= 16 else result == malformed


def test_a_number_above_63_bits_is_malformed():
    for command in (KvGrant(5, 2**63), KvRevoke(2**63), KvCompact(2**63), KvPut(b"k", b"", 2**63)):
        assert log_after().reason(command) == "malformed"


def test_two_leases_with_one_alias_are_no_state():
    with pytest.raises(StateError, match="alias"):
        state_of(2, [AliasedLease(2000, 1, 7), AliasedLease(2000, 2, 7)], 4)


def test_replies_have_the_counts_and_equal_an_entry_without_them():
    log = log_after(*[ConfigPut("t", "v"), BytesPut("b", b"\xff")] * 2, KvGrant(5, 9))
    assert log.ask(LeaseGet(6)) == Lease(5000, 6)
    for plain in (ConfigEntry("t", "v", 4), BytesEntry("b", None, 5, b"\xff")):
        key = plain.key
        entry, reply = log.state.config[key], log.ask(ConfigGet(key))
        assert type(reply) is type(entry) and reply.version == 2
        assert entry == reply == plain == entry and hash(entry) == hash(plain)
        assert log.do(Txn(then=(ConfigGet(key),))).results == (reply,)
        for other in ({"version": 3}, {"created": 1}, {"slot": 1}, {"lease": 6}):
            assert entry != replace(entry, **other)
        assert entry != replace(plain, slot=1)


# --- the raise


@pytest.mark.parametrize("key", ["k", "trex/bytes/ff"])
def test_below_level_4_nothing_is_counted_and_any_key_is_written(key):
    machine = MetadataMachine(log_after(*[ConfigPut(key, "v")] * 2, level=3).state)
    assert type(machine.state.config[key]) is ConfigEntry
    machine.apply(4, encode_command(ConfigPut(key, "v")))
    assert type(machine.state.config[key]) is ConfigEntry and machine.state.revision == 0


def test_the_raise_is_the_first_revision_and_keys_count_from_their_last_write():
    log = log_after(ConfigPut("k", "1"), ConfigPut("k", "2"), level=3)
    assert log.state.revision == 0 and log.reason(KvPut(b"k", b"")) == "level"
    log.do(LevelRaise(4)), log.do(LevelRaise(4))
    assert (log.state.revision, log.state.deleted) == (5, ())
    assert type(log.state.config["k"]) is ConfigEntry
    log.do(LeaseGrant(1000))
    for version, write in enumerate(
        (
            ConfigCas("k", 3, "3"),
            BytesCas("k", 8, b"\xff"),
            KeyPut("k", "4", 7),
            Txn(then=(ConfigPut("k", "5"), ConfigPut("k", "6"))),
        ),
        2,
    ):
        log.do(write)
        assert (log.state.config["k"].created, log.state.config["k"].version) == (3, version)
        assert log.state.revision == log.state.slot


def test_what_an_admin_wrote_below_the_prefix_of_bytes_is_a_key_or_hidden():
    names = [f"trex/bytes/{rest}" for rest in ("61", "ff", "FF", "zz")]
    log = log_after(*(ConfigPut(name, "v") for name in names), LevelRaise(4), level=3)
    assert [key for key, _ in entries_in(log.state, *ALL)] == [b"\xff"]
    assert count_in(log.state, *ALL) == 1
    log.do(ConfigDelete(names[0]))
    assert count_in(log.state, *ALL) == 1
    check(log.state)
    assert log.do(KvDelete(*ALL)).deleted == (1,)
    assert list(log.state.keys) == names[2:]


def test_older_commands_do_not_write_below_the_prefix_of_bytes():
    log, key = log_after(LeaseGrant(1000)), "trex/bytes/ff"
    put = ConfigPut(key, "")
    for command in (put, KeyPut(key, "", 2), ConfigCas(key, 0, ""), Txn(then=(put,))):
        assert log.reason(command) == "invalid"
    result = MetadataMachine(log.state).apply(9, encode_command(put))
    assert isinstance(decode_result(result), RejectedResult)


# --- leases


def test_a_lease_whose_slot_is_taken_gets_a_spare_id():
    log = log_after(KvGrant(5, 4), KvGrant(5, 2**62 + 4))
    assert log.do(KvGrant(5)).lease == 2**62 + 5
    assert log.reason(KvRevoke(2)) == "lease_not_found", "it is known by its alias only"
    log.do(KvRevoke(4))
    assert sorted(log.state.leases) == [3, 4]


def test_a_lease_is_compared_by_its_etcd_id():
    log = log_after(KvGrant(5, 9), KvPut(b"k", b"", 9))
    for lease, held in ((9, True), (2, False)):
        assert log.do(KvTxn((KvCompare(b"k", b"", "lease", "=", lease),))).held == (held,)


def test_the_keys_of_a_lease_end_in_the_order_of_bytes():
    keys = (b"a", b"a\xff", b"b", b"z", b"\xff")
    log = log_after(KvGrant(5), *(KvPut(key, b"", 2) for key in reversed(keys)), LeaseExpire(2))
    names = ("a", "trex/bytes/61ff", "b", "z", "trex/bytes/ff")
    assert log.state.deleted == tuple(each.key for each in log.changes[:-1]) == names


def test_prefixes_do_not_revoke_a_lease_that_holds_a_lock():
    log = log_after(KvGrant(5), ClaimPut("lock", "a", 2))
    assert log.reason(KvRevoke(2, ("a",))) == "denied"


@pytest.mark.parametrize("other", [ClaimPut("lock", "c", 2), commands.MemberJoin("c", lease=2)])
def test_from_level_5_on_prefixes_revoke_their_members_and_locks(other):
    own = ClaimPut("election", "a/1", 2), commands.MemberJoin("b/1", lease=2), KeyPut("a", "", 2)
    assert log_after(KvGrant(5), own[1]).reason(KvRevoke(2, ("b",))) == "denied"
    log = log_after(KvGrant(5), *own, other, level=5)
    assert log.reason(KvRevoke(2, ("a", "b"))) == "denied"
    log.do(KvRevoke(2, ("a", "b", "c")))
    assert not (log.state.leases or log.state.members or log.state.claims.rows)


# --- limits


@pytest.mark.parametrize(
    ("limit", "most", "command"),
    [
        ("CONFIG_KEYS_MAX", 2, KvPut(b"new", b"")),
        ("STATE_BYTES_MAX", 200, KvPut(b"k0", b"longer")),
        ("LEASES_MAX", 1, KvGrant(5)),
        ("LEASE_KEYS_MAX", 2, KvPut(b"new", b"", 2)),
    ],
)
def test_the_quotas_hold(monkeypatch, limit, most, command):
    monkeypatch.setattr(commands, limit, most)
    log = log_after(KvGrant(5), puts(2, 2), puts(2, 2))
    assert log.reason(command) == "quota"


def test_operations_and_comparisons_are_counted_through_all_levels(monkeypatch):
    monkeypatch.setattr(commands, "TXN_OPERATIONS_MAX", 3)
    one, read = KvCompare(b"k", b"", "slot", "="), KvRead()
    full = (KvTxn((one,), (read,), (read,)),)
    log = log_after(KvTxn((one, one), full, full))
    for txn in (KvTxn((one,) * 3, full), KvTxn((), (*full, read)), KvTxn((), (), (*full, read))):
        assert log.reason(txn) == "invalid"


def test_rows_that_are_deleted_or_compared_are_limited(monkeypatch):
    monkeypatch.setattr(commands, "TXN_ROWS_MAX", 4)
    every, most = KvCompare(*ALL, "slot", ">"), KvCompare(b"k1", b"\0", "slot", ">")
    log = log_after(puts(5), KvTxn((most,)))
    for command in (KvDelete(*ALL), KvTxn((every,)), KvTxn((most,), (KvDelete(b"k0"),))):
        assert log.do(command) == RejectedResult(
            "invalid", "one request deletes or compares at most 20000 keys; do it in several"
        )
    assert log.do(KvDelete(b"k1", b"\0")).deleted == (4,)


@pytest.mark.parametrize(
    "command",
    [
        KvDelete(*ALL),
        KvTxn((KvCompare(b"k1", b"\0", "slot", ">"),), (KvDelete(*ALL),) * 9),
        Txn(then=(commands.ConfigDeleteRange("k", ""),) * 9),
    ],
)
def test_from_level_6_on_any_number_of_keys_is_deleted(monkeypatch, command):
    log = log_after(KvGrant(5), KvGrant(5), puts(5, 2), puts(2, 3), puts(1), level=5)
    monkeypatch.setattr(commands, "TXN_ROWS_MAX", 4)
    assert log.reason(command) in ("invalid", "quota")
    log.do(LevelRaise(6))
    assert log.do(command).slot == log.state.revision
    assert [(each.key, each.new) for each in log.changes] == [(f"k{n}", None) for n in range(5)]
    assert not (log.state.config or log.state.keys or log.state.leased)
    assert log.state.deleted is None
    assert state_from(b"".join(state_chunks(log.state))).deleted is None


def test_at_level_6_comparisons_stay_limited_and_few_deleted_keys_are_kept(monkeypatch):
    monkeypatch.setattr(commands, "TXN_ROWS_MAX", 4)
    log = log_after(puts(4), level=6)
    assert log.do(KvTxn((KvCompare(*ALL, "slot", ">"),) * 2)) == RejectedResult(
        "invalid", "one request compares at most 20000 keys; do it in several"
    )
    assert log.reason(Txn(then=(commands.ConfigRange("", ""),) * 2)) == "quota"
    assert log.do(KvTxn(then=(KvDelete(*ALL),) * 2)).deleted == (4, 0)
    assert log.state.deleted == ("k0", "k1", "k2", "k3")


def test_a_range_is_deleted_wherever_it_cuts_the_chunks_of_the_keys():
    full = log_after(KvGrant(5), puts(300, 2), level=6).state
    names = list(full.keys)
    for low, high in ((0, 47), (0, 200), (1, 299), (47, 193), (48, 49), (100, 101)):
        command = encode_command(KvDelete(names[low].encode(), names[high].encode()))
        after, rest = apply(full, 9, command)[0], names[:low] + names[high:]
        assert list(after.keys) == list(after.leased[2]) == sorted(after.config) == rest
        assert len(after.keys) == len(rest) and all(after.keys.chunks)


def test_the_ring_follows_a_prepared_command():
    machine = MetadataMachine(log_after(puts(300), commands.MemberJoin("a"), level=6).state)
    assert machine.ring is not None  # from now on it is kept
    many = commands.ConfigDeleteRange("k", "l")
    for slot, write in enumerate(
        (commands.MemberJoin("b"), ConfigPut("ring/tokens_per_weight", "3")), 9
    ):
        command = encode_command(Txn(then=(write, *[many] * 300)))
        machine.preparation(slot, command)()
        machine.apply(slot, command)
        assert list(machine.ring.ranges()) == list(MetadataMachine(machine.state).ring.ranges())


def test_a_compared_value_must_fit_every_key_of_the_range():
    log = log_after(KvPut(b"a", b"1"), KvPut(b"b", b"2"))
    for relation, value, held in ((">", b"0", True), (">", b"1", False), ("=", b"1", False)):
        assert log.do(KvTxn((KvCompare(*ALL, "value", relation, 0, value),))).held == (held,)


def test_the_id_of_a_name_never_changes_and_fits_a_signed_field():
    """Clients of etcd keep the ids. The SHA-256 of "abc" begins with ba7816bf8f01cfea."""
    assert id_of(b"abc") == 0x5D3C_0B5F_C780_E7F5


def test_a_compared_value_counts_by_the_shorter_side(monkeypatch):
    monkeypatch.setattr(commands, "TXN_ROWS_MAX", 4)
    log = log_after(KvPut(b"long", bytes(1 << 20)), KvPut(b"short", b""))

    def compared(key, size):
        return KvTxn((KvCompare(key, b"", "value", "!=", 0, bytes(size)),))

    assert log.do(compared(b"long", 4 * 4096 - 1)).held == (True,)
    assert log.do(compared(b"short", 1 << 20)).held == (True,)
    assert log.reason(compared(b"long", 4 * 4096)) == "invalid"


def test_a_large_value_is_not_copied_to_be_kept_or_compared():
    log = log_after(KvPut(b"k", "é".encode() * (1 << 19)))
    txn = KvTxn((KvCompare(b"k", b"", "value", ">"),), (KvPut(b"k", b"", 0, True),))
    tracemalloc.start()
    try:
        result, (_, peak) = log.do(txn), tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert result.held == (True,) and peak < 1 << 19


def test_what_may_take_long_is_known_before():
    state = log_after(KvGrant(5, -1), KvGrant(5), puts(300, -1)).state
    every, empty = KvCompare(*ALL, "slot", ">"), KvDelete(b"x", b"y")
    for is_long, command in (
        (True, KvDelete(*ALL)),
        (True, KvRevoke(-1)),
        (True, KvTxn((every,))),
        (True, KvTxn((), (), (KvTxn((every,)),))),
        (True, KvTxn((), (KvTxn((), (KvDelete(*ALL),)),))),
        (True, KvTxn((), (empty,) * 60)),
        (True, puts(300)),
        (False, KvDelete(b"k1", b"k2")),
        (False, KvRevoke(3)),
        (False, KvRevoke(99)),
        (False, KvTxn((KvCompare(b"k1", b"", "slot", "="),), (KvDelete(b"k1"),) * 60)),
    ):
        assert may_take_long(state, encode_command(command)) == is_long, command


# --- rights


def allowed(command, role="writer", prefixes=()):
    submit = Submit(1, Kind.COMMAND, 1, 1, 1, encode_command(command))
    return not why_denied(Grant("it", role, prefixes), submit, what_changes)


@pytest.mark.parametrize(
    ("is_within", "command"),
    [
        (True, KvPut(b"a/\xff", b"")),
        (True, KvPut("é".encode() + b"\xff", b"")),
        (True, KvDelete(b"a/x")),
        (True, KvDelete(b"a/", b"a0")),
        (True, KvDelete(b"\xc3\xa9", b"\xc3\xaa")),
        (True, KvDelete(b"a/x", b"a/\xff")),
        (True, KvGrant(5, 7)),
        (True, KvRevoke(1, ("a/x", "é"))),
        (True, KvTxn((KvCompare(*ALL, "slot", ">"),), (KvRead(), KvPut(b"a/", b"")))),
        (False, KvPut(b"a", b"")),
        (False, KvPut(b"\xe9", b"")),
        (False, KvDelete(b"b")),
        (False, KvDelete(b"a/", b"\0")),
        (False, KvDelete(b"a/", b"a0\0")),
        (False, KvDelete(*ALL)),
        (False, KvRevoke(1)),
        (False, KvRevoke(1, ("",))),
        (False, KvRevoke(1, ("a/", "b"))),
        (False, KvCompact(1)),
        (False, KvTxn((), (), (KvTxn((), (), (KvDelete(b"b"),)),))),
    ],
)
def test_a_writer_is_held_to_its_prefixes(is_within, command):
    assert allowed(command, prefixes=("a/", "é")) == is_within
    assert allowed(command) and allowed(command, "admin") and not allowed(command, "reader")


def test_what_is_too_long_to_be_checked_for_rights_is_rejected(monkeypatch):
    monkeypatch.setattr(commands, "TXN_OPERATIONS_MAX", 3)
    log, three = log_after(KvGrant(5)), puts(3).then
    for longest, longer in (
        (KvTxn((), three, three), KvTxn((), three, puts(4).then)),
        (KvRevoke(2, ("k",) * 2 * PREFIXES_MAX), KvRevoke(2, ("k",) * (2 * PREFIXES_MAX + 1))),
    ):
        assert what_changes(encode_command(longer)) == () and log.reason(longer) == "invalid"
        assert not allowed(longest, prefixes=("a/",)) and isinstance(log.do(longest), KvDone)
