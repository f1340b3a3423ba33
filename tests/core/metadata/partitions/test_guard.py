"""The voters refuse to delete a group of workers by accident."""

from __future__ import annotations

import pytest

from tests.core.metadata.partitions.group_log import GroupLog
from trex_paxos.core.levels import GROUP_GUARD_LEVEL
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.kv.commands import TO_LAST, KvDelete, KvTxn
from trex_paxos.core.metadata.partitions import guard
from trex_paxos.partitions.core import steps

KEY = "partitions/g/group"
AIMED = (
    c.ConfigDelete(KEY),
    c.Txn((), (c.ConfigDeleteRange("partitions/g/", "partitions/g0"),)),
    KvDelete(b"partitions/", b"partitions0"),
)
SWEEPING = (
    c.Txn((), (c.ConfigDelete(KEY),)),  # as `trex config apply --prune` of 0.3.0
    c.Txn((), (c.ConfigDeleteRange("", ""),)),
    KvDelete(b"\0", TO_LAST),
    KvTxn((), (KvDelete(b"\0", TO_LAST),)),
)


def group(count, level=GROUP_GUARD_LEVEL):
    log = GroupLog(count)
    log.do(c.LevelRaise(level))
    if not count:
        assert log.do(log.naming(added=("acme",))).held
    log.join("a")
    return log


def is_deleted(log, command):
    before = log.state.config
    result = log.do(command)
    if isinstance(result, c.RejectedResult):
        assert "group of partitions 'g'" in result.detail and log.state.config == before
    return log.get(KEY) is None


@pytest.mark.parametrize("count", [0, 4])
def test_no_command_deletes_a_group_whose_workers_run(count):
    log = group(count)
    for command in (*AIMED, *SWEEPING, c.ConfigCas(KEY, log.get(KEY).slot, None)):
        assert not is_deleted(log, command)


def test_an_owner_without_its_worker_keeps_the_group():
    log = group(4)
    assert log.take("a", "0").held
    assert log.do(c.ConfigDelete(log.keys.workers + "a")) == c.Done(log.state.slot)
    assert not is_deleted(log, AIMED[0])


@pytest.mark.parametrize("command", [*AIMED, *SWEEPING])
def test_a_group_of_names_goes_only_by_a_command_that_aims_at_it(command):
    named, numbered = group(0), group(4)
    named.die("a")
    numbered.die("a")
    assert is_deleted(named, command) == (command in AIMED)
    assert is_deleted(numbered, command)


@pytest.mark.parametrize("command", [*AIMED, *SWEEPING])
def test_below_the_level_a_deletion_keeps_its_result(command):
    assert is_deleted(group(0, GROUP_GUARD_LEVEL - 1), command)


def test_keys_that_only_look_like_a_group_are_ordinary_keys():
    log = group(4)
    log.do(c.ConfigPut(KEY, "of another program"))
    assert is_deleted(log, c.Txn((), (c.ConfigPut("other", ""), c.ConfigDeleteRange("p", ""))))


def test_an_owner_key_changes_only_by_a_release_or_with_its_lease():
    log = group(4)
    token = log.take("a", "0", "1").slot
    key = log.keys.owners + "0"
    for command in (
        c.ConfigDelete(key),
        c.ConfigPut(key, "other"),
        c.Txn((c.ConfigCompare(key, exists=True),), (c.ConfigDelete(key),)),
        KvDelete(key.encode()),
    ):
        result = log.do(command)
        assert isinstance(result, c.RejectedResult) and "trex partitions drain" in result.detail
    assert log.do(steps.releasing(log.keys, {"0": token})).held
    log.die("a")
    assert not log.below(log.keys.owners)


@pytest.mark.parametrize(
    ("more", "is_record"),
    [
        ("[" * 999 + "]" * 999, True),
        ("[" * 1000 + "]" * 1000, False),
        ('{"a":' * 1000 + "1" + "}" * 1000, False),
        ("[" + "[]," * 2000 + "{}]", True),
        ('"\\"' + "[" * 2000 + '"', True),
    ],
    ids=["deepest", "arrays", "objects", "wide", "string"],
)
def test_a_record_counts_only_up_to_a_fixed_depth(more, is_record):
    log = group(4)
    log.take("a", "0")
    log.do(c.ConfigPut(KEY, f'{{"count":4,"created_ms":1,"more":{more}}}'))
    assert isinstance(log.do(c.ConfigDelete(log.keys.owners + "0")), c.RejectedResult) == is_record
    assert is_deleted(log, AIMED[0]) != is_record


def test_a_rejection_quotes_a_key_as_python_3_11_did():
    log = group(4)
    key = log.keys.owners + "é\n\N{GRINNING FACE}\N{SHAKING FACE}"  # the last is from Unicode 15
    log.do(c.KeyPut(key, "mine", log.grant()))
    quoted = "'partitions/g/owners/é\\n\N{GRINNING FACE}\\U0001fae8'"
    assert f" owns the key {quoted}. " in log.do(c.ConfigDelete(key)).detail


def test_keys_like_those_of_owners_are_ordinary_keys_without_a_group():
    log = group(4)
    log.do(c.KeyPut("partitions/other/owners/0", "mine", log.grant()))
    assert log.do(c.ConfigDelete("partitions/other/owners/0")) == c.Done(log.state.slot)


def test_only_the_record_of_a_group_has_its_key():
    assert [key for key in (KEY, KEY + "s", "group") if guard.is_group_key(key)] == [KEY]


def test_the_end_of_a_lease_is_never_refused():
    log = group(4)
    lease = log.grant()
    log.do(c.KeyPut(KEY, log.get(KEY).value, lease))
    assert is_deleted(log, c.LeaseExpire(lease))
