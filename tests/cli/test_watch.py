"""How ``trex watch`` prints a change."""

from __future__ import annotations

import json

import msgspec

from trex_paxos.cli.commands import watch
from trex_paxos.core.metadata.commands import BytesEntry, Change, Claim, ConfigEntry


def test_a_grant_is_worded():
    waits = Claim("lock", "a", 7, 3, False, 1, "", 0)
    granted = Change("claim", "7", waits, msgspec.structs.replace(waits, token=9))
    words = watch._change_words(9, granted, None, None)
    assert words == "9 claim 7: lock 'a' waits -> lock 'a' token 9"


def test_the_names_follow_the_change_and_stay_text():
    change, names = Change("config", "k", None, ConfigEntry("k", "v", 1)), ("etcd", "\x1b[2J")
    assert watch._change_words(1, change, *names).endswith("'v', by 'etcd' for '\\x1b[2J'")
    told = json.loads(watch._change_json(1, change, *names))
    assert (told["writer"], told["caller"]) == names


def test_a_value_that_is_not_text():
    change = Change("config", "k", ConfigEntry("k", "v", 1), BytesEntry("k", None, 2, b"\xff\0"))
    assert watch._change_words(2, change, None, None) == "2 config k: 'v' -> (2 bytes, not text)"
    told = json.loads(watch._change_json(2, change, None, None))
    assert told["old"] == {"key": "k", "value": "v", "slot": 1}
    assert told["new"] == {"key": "k", "value": None, "slot": 2, "value_base64": "/wA="}
