"""The names in a group's keys, and the records in their values."""

from __future__ import annotations

import pytest

from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.partitions import layout
from trex_paxos.core.metadata.partitions.layout import Assigned, Group, Keys, Mark, Stored


@pytest.mark.parametrize(
    ("key", "group"),
    [
        (Keys("a.b-c_1").owners + "x/y", "a.b-c_1"),
        ("partitions/g/", "g"),
        ("partitions/g", ""),
        ("partitions//group", ""),
        ("partitions/a b/group", ""),
        ("g/group", ""),
    ],
)
def test_the_group_of_a_key(key, group):
    assert layout.group_of(key) == group


def test_the_name_of_a_group_is_one_plain_part_of_a_key():
    for name in ("g", "0", "a.b-c_D", "g" * 128):
        assert layout.why_no_group_name(name) == ""
    for name in ("", "a/b", "-a", ".", "a b", "ä", "a\n", "g" * 129):
        assert "cannot name a group" in layout.why_no_group_name(name)


def test_other_names_are_any_printable_text_of_up_to_256_bytes():
    for name in ("a/b c", '"', "ä" * 128):
        assert layout.why_no_name(name, "a name") == ""
    for name in ("", "a\n", "\x1b[2J", "\udc80", "ä" * 128 + "a"):
        why = layout.why_no_name(name, "a name")
        assert "cannot be a name" in why and why.isprintable()


def test_records_are_stored_as_json_that_other_versions_can_read():
    text = '{"count":4,"created_ms":7,"names":0,"names_bytes":0}'
    assert layout.text_of(Group(4, 7)) == text
    newer = ConfigEntry("k", '{"count":4,"created_ms":7,"later":[]}', 1)
    assert layout.record_of(newer, Group) == Group(4, 7)


@pytest.mark.parametrize(
    "value",
    [
        "",
        "[]",
        '{"partitions":[],"weight":0,"grace_ms":0,"time_ms":0}',
        '{"partitions":[],"weight":1,"grace_ms":86400001,"time_ms":0}',
        '{"partitions":[0],"weight":1,"grace_ms":0,"time_ms":0}',
        pytest.param('{"other":' + "[" * 100_000, id="deep"),
    ],
)
def test_a_value_that_no_worker_would_write_is_no_record(value):
    assert layout.record_of(ConfigEntry("k", value, 1), Assigned) is None


def test_only_the_readable_records_below_a_prefix_are_found():
    mark = layout.text_of(Mark(5))
    entries = [
        ConfigEntry("a/x/y", mark, 3),
        ConfigEntry("a/z", "?", 4),
        ConfigEntry("b/x", mark, 5),
    ]
    assert layout.records_below("a/", entries, Mark) == {"x/y": Stored(Mark(5), 3)}
    assert layout.record_of(None, Mark) is None
