"""Code that only another Python has read does not count as edited.

``older_pythons.json`` has what each release stored for SHOP after ``add("up")`` and
``add("down")``: its state, and a voter's history of its code.
"""

import base64
import json
from pathlib import Path

import msgspec
import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.test_edits import deployed, rehearsal, restored
from trex_paxos.core.metadata.calls import split_state
from trex_paxos.core.metadata.state import StateError
from trex_paxos.runtime.interpreter.code_fingerprint import CodeHistory, code_of
from trex_paxos.service.calls.kept_calls import KeptCalls

pytestmark = pytest.mark.compatibility

SHOP = r"""from trex_paxos.service import command, query

def rule(kind, percent, floor):
    if kind == "up":
        def price(cents):
            import math
            return max(floor, math.ceil(cents * percent / 100))
    else:
        def price(cents):
            from math import trunc
            return max(floor, trunc(cents * percent / 100))
    return price

class Shop:
    state_form = "objects"

    def __init__(self):
        self.rules = {}

    @command
    def add(self, kind: str) -> str:
        import math
        self.rules[kind] = rule(kind, 33, 1)
        return f"{kind} \u00e9 \U0001fae8 \u31ef \U0001fae9" + "\U0001faea"

    @query
    def prices(self) -> list[int]:
        return [price(10) for price in self.rules.values()]
"""
STORED = {
    writer: {name: base64.b64decode(text) for name, text in stored.items()}
    for writer, stored in json.loads(
        Path(__file__).with_name("older_pythons.json").read_text()
    ).items()
}
ADD = "store.Shop.add"
each_writer = pytest.mark.parametrize("writer", STORED)


def shop(old="", new=""):
    assert old in SHOP
    return deployed({"store.py": SHOP.replace(old, new)})


def code_by(writer):
    return msgspec.msgpack.decode(STORED[writer]["history"])[0][1]


def edits_in_a_replay(cls, history, kept=None):
    history = CodeHistory(cls, history)
    history.replayed(1, "add")
    more = [(kept, "add")] if kept else []
    return history.changes, history.new_edits(lambda *_: [ADD], more)


@each_writer
def test_a_snapshot_opens_and_its_code_is_unchanged(writer):
    with shop() as cls:
        found = json.loads(rehearsal(STORED[writer]["state"], "--json").out)
        assert (found["verdict"], found["changes"], found["edited_code"]) == ("unchanged", [], [])
        local, warnings = restored(cls, STORED[writer]["state"])
        assert local("prices") == [4, 3] and not warnings


@each_writer
def test_an_edit_beside_an_import_is_still_found(writer):
    with shop("rule(kind, 33", "rule(kind, 34"):
        found = json.loads(rehearsal(STORED[writer]["state"], "--json").out)
        assert found["edited_code"] == [ADD]
    with shop("math.ceil", "math.floor") as cls, pytest.raises(StateError, match="has no function"):
        restored(cls, STORED[writer]["state"])
    with shop("U0001fae8", "U0001fadc") as cls:
        assert edits_in_a_replay(cls, STORED[writer]["history"]) == ({ADD}, {ADD})


@each_writer
def test_a_replay_finds_no_edit(writer):
    with shop() as cls:
        assert edits_in_a_replay(cls, STORED[writer]["history"]) == (set(), set())
        local = Local(cls, 9)
        assert not KeptCalls(local.snapshot(), [], code_by(writer)).run(local.machine, cls)
        last = msgspec.msgpack.encode([(0, code_of(cls) | {ADD: 0}), (1, code_of(cls)), (9, {})])
        assert edits_in_a_replay(cls, last, kept=code_by(writer)) == (set(), set())


@pytest.mark.parametrize(
    "checksum", [2846673611, 4022825471, 2085569393], ids=["3.12", "3.13", "3.14"]
)
def test_each_python_knows_other_characters(checksum):
    with shop() as cls:
        history = msgspec.msgpack.encode([(0, code_of(cls) | {ADD: checksum})])
        assert checksum != code_of(cls)[ADD]
        assert edits_in_a_replay(cls, history) == (set(), set())


def test_what_is_written_is_what_0_14_0_writes():
    """Otherwise 0.14.0 could not load it, and the voters would differ during an upgrade."""
    with shop() as cls:
        local, _ = restored(cls, STORED["0.13.0 on 3.11"]["state"])
        head, _, own = split_state(local.snapshot())
        head_then, _, own_then = split_state(STORED["0.14.0 on 3.15"]["state"])
        assert (head.origin, own) == (head_then.origin, own_then)
        assert code_of(cls) == code_by("0.14.0 on 3.15")


def test_a_rehearsal_on_a_new_python_says_that_it_compares_no_results():
    with shop():
        said = rehearsal(STORED["0.13.0 on 3.11"]["state"]).out
        assert "it compares no results" in said
        assert "the same result and effect with both versions of Python" in said
        assert "both versions" not in rehearsal(STORED["0.14.0 on 3.15"]["state"]).out
