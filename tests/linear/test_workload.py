"""Pairs of keys: a transaction does to both what a command does to one, and a part is told."""

from __future__ import annotations

import msgspec
import pytest

from tests.linear.promises import Broken
from tests.linear.workload import both, together, twin, whole
from trex_paxos.core.metadata.commands import (
    LEVEL,
    ConfigCas,
    ConfigDelete,
    ConfigEntry,
    ConfigPut,
    RejectedResult,
    TxnDone,
    decode_result,
    encode_command,
)
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply

KEY = "k/1/"
COMMANDS = (
    ConfigDelete(KEY),  # it is absent
    ConfigCas(KEY, 0, "1"),
    ConfigCas(KEY, 0, "2"),  # it is there
    ConfigCas(KEY, 2, "3"),
    ConfigPut(KEY, "4"),
    ConfigCas(KEY, 5, None),
    ConfigPut(KEY, "5"),
    ConfigDelete(KEY),
)


def test_a_pair_does_what_one_key_does():
    one = pair = msgspec.structs.replace(EMPTY, level=LEVEL)
    for slot, command in enumerate(COMMANDS, 1):
        one, result, _ = apply(one, slot, encode_command(command))
        pair, told, changes = apply(pair, slot, encode_command(together(KEY, command)))
        first, done = decode_result(result), decode_result(told)
        found = [pair.config.get(read.key) for read in both(KEY)]
        assert found[0] == one.config.get(KEY) and whole(KEY, found)
        if isinstance(done, TxnDone) and done.held:
            assert first.slot == slot and len(changes) == 2
        elif isinstance(done, TxnDone):
            assert isinstance(first, RejectedResult) and whole(KEY, done.results)[1] == first.slot
        else:
            assert isinstance(first, RejectedResult) and done.reason == first.reason


def test_a_part_of_a_transaction_is_told():
    old, new = ConfigEntry(KEY, "1", 5), ConfigEntry(twin(KEY), "1", 5)
    assert whole(KEY, (old, new)) == ("1", 5) and whole(KEY, (None, None)) == (None, 0)
    assert whole("k/2", (ConfigEntry("k/2", "1", 3),)) == ("1", 3)
    for torn in ((old, None), (old, ConfigEntry(twin(KEY), "1", 6)), (old,)):
        with pytest.raises(Broken, match="a part of a transaction"):
            whole(KEY, torn)
