"""Cache stamps, against the picks of every slot."""

from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.core.metadata.members.test_routing import CONDITIONS, KEYS, ROWS, member
from trex_paxos.core.metadata.commands import Change, ConfigEntry
from trex_paxos.core.metadata.members import stamps
from trex_paxos.core.metadata.members.routing import TableRouting
from trex_paxos.core.metadata.members.stamps import Past, Stamps
from trex_paxos.core.metadata.members.table import EMPTY_TABLE
from trex_paxos.core.metadata.ordered import finished
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.core.metadata.rings.specs import settings_in, specs_in
from trex_paxos.core.metadata.state import EMPTY

TOKENS = "ring/tokens_per_weight"


class History:
    """The default ring. Each write checks that no stamp is older than its member's turn."""

    def __init__(self, *rows):
        self.state, self.past, self.table, self.stamps = EMPTY, Past(0), EMPTY_TABLE, None
        self.turns = dict.fromkeys(KEYS, (None, 0))
        self.write({TOKENS: "2"} | {row.id: row for row in rows})

    def write(self, rows):
        """``rows`` has members and values of keys, or None to delete. Returns each key's stamp."""
        slot, changes = self.state.slot + 1, []
        maps = {"config": self.state.config, "member": self.state.members}
        for name, row in rows.items():
            kind = "config" if "/" in name else "member"
            old = maps[kind].get(name)
            if kind == "config":
                new = row and ConfigEntry(name, row, slot)
            else:
                new = row and replace(row, joined_slot=old.joined_slot if old else slot)
            maps[kind] = maps[kind].set(name, new) if new else maps[kind].set(name, 0).delete(name)
            changes.append(Change(kind, name, old, new))
        config, members = maps.values()
        self.state = replace(
            EMPTY, slot=slot, config=config, members=members, rings=specs_in(config, config)
        )
        self.past = self.past.after(self.state, changes)
        self.table = finished(
            self.table.with_only(members.values(), settings_in(self.state).tokens_per_weight)
        )
        self.stamps = Stamps(TableRouting(self.table), self.past.of(""), self.stamps)
        return {key: self._checked_stamp(key) for key in KEYS}

    def _checked_stamp(self, key):
        pick = self.stamps.routing.pick(key)
        name = pick and pick.id
        if self.turns[key][0] != name:
            self.turns[key] = name, self.state.slot
        assert self.stamps.of(key, "b" if name == "a" else "a") is None
        stamp = self.stamps.of(key, name)
        # So no stamp of an earlier turn can be equal, whichever listener gave it.
        assert pick is None or self.turns[key][1] <= stamp <= self.state.slot
        return stamp


WRITES = st.dictionaries(st.sampled_from("abcd"), st.none() | ROWS, min_size=1, max_size=2).map(
    lambda rows: {name: row and member(name, *row) for name, row in rows.items()}
)


@settings(max_examples=100, deadline=None)
@given(st.lists(WRITES | st.sampled_from([{TOKENS: "40"}, {TOKENS: None}]), max_size=20))
def test_equal_stamps_prove_that_no_other_member_was_picked(writes):
    history = History(member("a"), member("b"))
    for rows in writes:
        history.write(rows)


def test_every_short_history():
    rows = [None, member("c", weight=9), *(member("c", each) for each in CONDITIONS[:4])]
    writes = [{TOKENS: "9"}, *({"c": row} for row in rows)]
    for first, *steps in product(("up", "silent"), writes, writes, writes):
        history = History(member("a", first), member("b"))
        for step in steps:
            history.write(step)


def test_what_moves_no_key_changes_no_stamp():
    history = History(member("a"), member("b"))
    before = history.write({})
    for rows in (
        {"a": replace(member("a"), attributes={"load": "1"})},
        {"c": member("c", "joining")},
        {"c": None},
        {"app/prefix": "x", "ring/replication_factor": "1"},
        {"ring/other/prefix": "x", "ring/other/tokens_per_weight": "1"},
        {"ring/other/prefix": None, "ring/other/tokens_per_weight": None},
    ):
        assert history.write(rows) == before
    assert list(history.past.rings) == [""]


def test_a_key_gets_the_slot_of_the_last_member_that_has_left_its_way():
    start = key_token(KEYS[0])
    rows = [member(name, tokens=((start + at) % 2**64,)) for at, name in enumerate("bcad")]
    history = History(*rows)
    history.write({"c": None})
    stamp = history.write({"b": None})[KEYS[0]]
    assert stamp == history.state.slot
    assert history.write({"d": None})[KEYS[0]] == stamp, "its token lies behind the pick's"


def test_a_member_leaves_as_its_id_goes_to_a_new_ring():
    History(member("a"), member("b", weight=9)).write({"b": None, "ring/other/prefix": "b"})


@pytest.mark.parametrize("limit", ["FORMER_MEMBERS_MAX", "FORMER_TOKENS_MAX"])
def test_the_memory_of_former_members_is_limited(monkeypatch, limit):
    monkeypatch.setattr(stamps, limit, 2)
    history = History(member("a"))
    for name in "bcdefghi":
        history.write({name: member(name)})
        history.write({name: None})
        assert len(history.past.of("").former) <= 2 and not history.past.of("").changed
