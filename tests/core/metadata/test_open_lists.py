"""The states that a voter keeps while clients read long lists."""

from __future__ import annotations

import msgspec

from tests.core.metadata.applied import Log
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata import open_lists
from trex_paxos.core.metadata.open_lists import IDLE_S_MAX, OpenLists, list_at
from trex_paxos.core.metadata.queries import answer


class Voter(Log):
    """Has the keys a, b and c in slot 3, and lists them one at a time."""

    def __init__(self):
        super().__init__()
        self.lists = OpenLists()
        for key in "abc":
            self.do(c.ConfigPut(key, "old"))

    def reply(self, question):
        query = c.encode_question(question)
        slot, reply = self.lists.page(
            list_at(query), self.state.slot, self.state, lambda state: answer(state, query)
        )
        return slot, c.decode_reply(reply)

    def page(self, after="", at=0):
        """The slot and the value of the next key, or None if the list must start again."""
        slot, reply = self.reply(c.ConfigList("", after, 1, at))
        return None if reply == c.ListGone() else (slot, reply.entries[0].value)


def test_a_state_is_kept_until_its_last_list_has_ended():
    voter = Voter()
    assert voter.page() == voter.page() == (3, "old")
    voter.do(c.ConfigPut("c", "new"))
    assert voter.page() == (4, "old")
    assert voter.page("a", 3) == voter.page("b", 3) == voter.page("b", 3) == (3, "old")
    assert voter.page("b", 3) is None
    assert voter.page("b", 4) == (4, "new")
    assert not voter.lists


def test_a_list_of_one_page_keeps_nothing_and_ends_no_other_list():
    voter = Voter()
    assert voter.reply(c.RingMembers("absent", at=0)) == (3, None)
    assert voter.page("b") == (3, "old") and not voter.lists
    voter.page()
    voter.page("b")
    assert len(voter.lists) == 1


def test_another_voter_continues_a_list_only_in_the_same_slot():
    voter = Voter()
    assert voter.page("a", 2) is voter.page("a", 4) is None
    assert voter.page("a", 3) == (3, "old")
    voter.do(c.ConfigPut("c", "new"))
    assert voter.page("b", 3) == (3, "old")


def test_an_abandoned_list_is_dropped_but_a_slow_one_is_not():
    voter = Voter()
    for _ in range(2):
        voter.page()
        voter.do(c.ConfigPut("c", "new"))
    for _ in range(2):
        assert voter.page("a", 3) == (3, "old")
        for _ in range(IDLE_S_MAX):
            voter.lists.each_second()
    assert voter.page("b", 4) is None
    assert voter.page("b", 3) == (3, "old")


def test_the_least_recently_read_state_makes_room(monkeypatch):
    monkeypatch.setattr(open_lists, "STATES_MAX", 2)
    voter = Voter()
    for _ in range(3):
        voter.page()
        assert voter.page("a", 3) == (3, "old")
        voter.do(c.ConfigPut("c", "new"))
    assert (voter.page("a", 4), voter.page("a", 5)) == (None, (5, "old"))


def test_only_a_list_that_asks_for_it_is_read_in_one_slot():
    assert list_at(c.encode_question(c.ClaimList("lock", at=7))) == 7
    without_the_field = msgspec.msgpack.encode([81, "", "", 1000])
    for query in (without_the_field, c.encode_question(c.ConfigGet("a")), b"", b"\x95\x51"):
        assert list_at(query) is None
