"""Configuration values that are not text: feature level 3 of the metadata machine."""

from __future__ import annotations

import hashlib
import random

import msgspec
import pytest

from tests.core.metadata.applied import Log
from tests.core.metadata.checks import check
from tests.core.records import decode_row
from trex_paxos.core.access import RESERVED_PREFIX, Grant, why_denied
from trex_paxos.core.metadata import commands
from trex_paxos.core.metadata.commands import (
    GRANTED,
    BytesCas,
    BytesCompare,
    BytesEntry,
    BytesPut,
    Change,
    CommandError,
    ConfigCas,
    ConfigCompare,
    ConfigDelete,
    ConfigEntry,
    ConfigGet,
    ConfigList,
    ConfigPage,
    ConfigPut,
    ConfigRange,
    Done,
    KeyPut,
    LeasedBytes,
    LeaseExpire,
    LeaseGrant,
    LevelRaise,
    Reason,
    RejectedResult,
    Txn,
    TxnDone,
    cas_of,
    decode_command,
    describe_command,
    encode_command,
    encode_row,
    level_of,
    row_bytes,
    what_changes,
)
from trex_paxos.core.metadata.encoding import state_chunks, state_from
from trex_paxos.core.metadata.rings.ring import SETTING_PREFIX
from trex_paxos.core.metadata.state import EMPTY, state_of
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.core.wire.messages import Kind, Submit

RAW = b"\x89PNG\0\xff"
LATEST = msgspec.structs.replace(EMPTY, level=3)


class Latest(Log):
    """A log of a cluster at level 3."""

    def __init__(self):
        super().__init__()
        self.state = LATEST

    def holds(self, compare):
        return self.do(Txn((compare,))).held


def test_bytes_come_back_as_they_were():
    log = Latest()
    assert log.do(BytesPut("k", RAW)) == Done(1)
    entry = BytesEntry("k", None, 1, RAW)
    assert log.changes == (Change("config", "k", None, entry),)
    assert log.ask(ConfigGet("k")) == entry and (entry.value, entry.raw) == (None, RAW)
    log.do(ConfigPut("l", "ü"))
    text = ConfigEntry("l", "ü", 2)
    assert log.ask(ConfigList()) == ConfigPage((entry, text), False)
    assert text.raw == "ü".encode()
    read = log.do(Txn(then=(ConfigGet("k"), ConfigRange("", ""))))
    assert read == TxnDone(3, True, (entry, ConfigPage((entry, text), False)))
    assert log.do(BytesCas("k", 1, b"\xfe")) == Done(4)
    assert log.do(BytesCas("k", 1, b"\xfe")) == RejectedResult(
        Reason.CAS_FAILED, "the key was written by another slot", 4
    )
    assert log.do(ConfigCas("k", 4, "text")) == Done(6)
    assert log.do(BytesCas("new", 0, RAW)) == Done(7)
    assert log.do(ConfigDelete("new")) == Done(8)
    check(log.state)


def test_what_is_text_is_held_as_text():
    """One value has one form, so that a program that only knows text sees all of it."""
    log = Latest()
    log.do(ConfigPut("k", "ü"))
    for command in (BytesPut("k", "ü".encode()), BytesCas("k", 2, "ü".encode())):
        log.do(command)
        assert log.state.config["k"] == ConfigEntry("k", "ü", log.state.slot)
    for almost in (b"\xed\xa0\x80", b"\xc0\x80", b"\xf4\x90\x80\x80", "ü".encode()[:1]):
        log.do(BytesPut("k", almost))
        assert log.state.config["k"].raw == almost and log.state.config["k"].value is None


def test_the_least_command_is_made():
    """What is text, or removes a key, needs no level."""
    assert cas_of("k", 3, RAW) == BytesCas("k", 3, RAW)
    assert cas_of("k", 3, "ü".encode()) == cas_of("k", 3, "ü") == ConfigCas("k", 3, "ü")
    assert cas_of("k", 3, None) == ConfigCas("k", 3, None)


def test_bytes_go_with_their_lease():
    log = Latest()
    result = log.do(Txn(then=(LeaseGrant(1000), BytesPut("a", RAW, GRANTED), ConfigGet("a"))))
    assert result.results[2] == LeasedBytes("a", None, 1, RAW, 1)
    held = LeasedBytes("a", None, 1, RAW, 1)
    assert log.state.config["a"] == held and list(log.state.leased[1]) == ["a"]
    check(log.state)
    log.do(BytesPut("b", RAW, 1)), log.do(BytesPut("b", RAW))
    assert log.do(LeaseExpire(1)) == Done(4) and list(log.state.config) == ["b"]
    assert log.reason(BytesPut("a", RAW, 1)) == Reason.LEASE_NOT_FOUND


def test_what_the_cluster_itself_reads_is_text():
    assert (SETTING_PREFIX, RESERVED_PREFIX) == commands.TEXT_PREFIXES
    log = Latest()
    for key in ("ring/spread", "ring/x", "trex/revoked"):
        for command in (BytesPut(key, RAW), BytesCas(key, 0, RAW)):
            assert log.reason(command) == Reason.INVALID
    assert log.do(BytesPut("ring/spread", b"none")) == Done(log.state.slot)
    assert log.reason(BytesPut("ring/spread", b"rack")) == Reason.INVALID
    assert log.reason(BytesPut("ring/spread", RAW, 7)) == Reason.INVALID


def test_bytes_are_compared_with_any_value():
    log = Latest()
    log.do(BytesPut("k", RAW)), log.do(ConfigPut("t", "ü"))
    for good in (
        BytesCompare("k", value=RAW),
        BytesCompare("k", exists=True, slot=1, value=RAW),
        BytesCompare("t", value="ü".encode()),
        BytesCompare("none", exists=False),
    ):
        assert log.holds(good)
    for bad in (
        BytesCompare("k", value=b""),
        BytesCompare("k", slot=2, value=RAW),
        BytesCompare("none", value=b""),
        ConfigCompare("k", value=""),
    ):
        assert not log.holds(bad)
    assert log.do(Txn((BytesCompare("k"),))).detail == "compare[0]: it does not say what to compare"


def test_bytes_count_and_are_limited(monkeypatch):
    log = Latest()
    log.do(BytesPut("k", b"\xff" * 1000))
    assert log.state.row_bytes == commands.ROW_BYTES + 1001
    monkeypatch.setattr(commands, "CONFIG_VALUE_BYTES_MAX", 5)
    assert log.reason(BytesPut("k", RAW)) == Reason.QUOTA


# --- levels and bytes


def test_below_level_3_bytes_are_refused_by_name():
    for level in (1, 2):
        log = Log()
        log.state = msgspec.structs.replace(EMPTY, level=level)
        for command in (
            BytesPut("k", RAW),
            BytesCas("k", 0, RAW),
            Txn(then=(BytesPut("k", RAW),)),
            Txn(otherwise=(BytesPut("k", RAW),)),
            Txn((BytesCompare("k", value=RAW),)),
        ):
            result = log.do(command)
            assert result.reason == Reason.LEVEL and "feature level 3" in result.detail
            assert "trex upgrade raise" in result.detail and log.state.config == EMPTY.config


COMMANDS = {
    BytesPut("k", b"\xff"): "c103940fa16bc401ff00",
    BytesPut("k", b"\xff", 7): "c103940fa16bc401ff07",
    BytesCas("k", 3, b"\xff"): "c1039410a16b03c401ff",
    Txn((BytesCompare("k", value=b"\xff"),)): "c103940b919519a16bc0c0c401ff9090",
    Txn(then=(BytesPut("k", b"\xff"),)): "c103940b9091940fa16bc401ff0090",
    LevelRaise(3): "c103920a03",
}


def test_the_bytes_of_level_3_never_change():
    assert {encode_command(command).hex(): command for command in COMMANDS} == {
        data: command for command, data in COMMANDS.items()
    }
    for command, data in COMMANDS.items():
        assert decode_command(bytes.fromhex(data)) == command
    rows = BytesEntry("k", None, 3, b"\xff"), LeasedBytes("k", None, 3, b"\xff", 2)
    assert [encode_row(row).hex() for row in rows] == [
        "952ca16bc003c401ff",
        "962ca16bc003c401ff02",
    ]
    for row in rows:
        assert decode_row(encode_row(row)) == row and row_bytes(row) == commands.ROW_BYTES + 2


def test_each_command_has_the_one_level_that_it_needs():
    assert {level_of(encode_command(command)) for command in COMMANDS} == {3}
    assert level_of(encode_command(Txn(then=(KeyPut("k", "v", 1),)))) == 2
    for command in COMMANDS:
        lower = b"\xc1\x02" + encode_command(command)[2:]
        with pytest.raises(CommandError):
            decode_command(lower)
        before = msgspec.structs.replace(LATEST, slot=1)
        assert apply(LATEST, 1, lower)[0] == before, "as a program of level 2 has it"
    for higher in (Txn(), KeyPut("k", "v", 1), LevelRaise(2)):
        with pytest.raises(CommandError):
            decode_command(b"\xc1\x03" + encode_command(higher)[2:])


def test_level_3_is_what_it_was():
    """No byte of it may ever change."""
    chance = random.Random(3)
    pick = chance.choice
    told, held = hashlib.sha256(), LATEST
    for slot in range(1, 3001):
        name, lease = pick("abcdefgh"), pick((0, GRANTED, chance.randrange(slot)))
        value = pick((b"", b"x", b"\xff", b"\xc3\xbc", chance.randbytes(3)))
        put = BytesPut(pick((name, name, "ring/spread", "trex/x")), value, lease)
        txn = Txn(
            (BytesCompare(name, value=value),),
            (ConfigRange("", "", 3), put),
            (LeaseGrant(1000), BytesPut(name, value, lease), ConfigGet(name)),
        )
        cas = BytesCas(name, chance.randrange(slot), value)
        others = ConfigPut(name, "x"), ConfigDelete(name), LeaseExpire(lease)
        command = encode_command(pick((put, put, txn, txn, cas, LevelRaise(3), *others)))
        if chance.random() < 0.2:
            command = command[: chance.randrange(len(command))] + pick((b"", b"\0"))
        held, result, _ = apply(held, slot, command)
        told.update(command + result)
        if slot % 50 == 0:
            told.update(b"".join(state_chunks(held)))
    check(held)
    assert told.hexdigest() == "89cb86bd47d024b943032695cd49fe959bf474ccb27de344f031e560743ab3c8"


def test_the_state_of_a_cluster_below_level_3_has_no_byte_of_it():
    log = Log()
    log.do(ConfigPut("k", "v")), log.do(LevelRaise(2))
    before = b"".join(state_chunks(log.state))
    log.do(LevelRaise(3))
    after = b"".join(state_chunks(log.state))
    assert before[:7] == b"\0\0\0\x03\x92\x02\x02" and after[:7] == b"\0\0\0\x03\x92\x03\x03"
    assert after[7:] == before[7:] and state_from(after).level == 3
    again = state_of(1, [BytesEntry("k", None, 1, RAW)], 3)
    assert state_from(b"".join(state_chunks(again))).config["k"].raw == RAW


# --- who may


def test_bytes_are_described_and_held_to_prefixes():
    assert describe_command(encode_command(BytesPut("k", RAW))) == ("bytes_put", "k")
    assert describe_command(encode_command(BytesCas("k", 0, RAW))) == ("bytes_cas", "k")
    writer = Grant("w", "writer", ("app/",))
    for make in (
        lambda key: BytesPut(key, RAW),
        lambda key: BytesCas(key, 0, RAW),
        lambda key: Txn(then=(BytesPut(key, RAW),)),
    ):
        for key, may in (("app/a", True), ("b", False), ("trex/", False)):
            request = Submit(1, Kind.COMMAND, 1, 1, 1, encode_command(make(key)))
            assert (not why_denied(writer, request, what_changes)) == may
