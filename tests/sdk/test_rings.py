"""Both packages route as Python does, and the manual has true test vectors."""

from __future__ import annotations

import re
from functools import partial
from itertools import cycle, product
from random import Random

import pytest
from anyio.to_thread import run_sync

from tests.core.metadata.members.test_routing import CONDITIONS, member
from tests.helpers.readme import README
from tests.listeners.http.served import backbone, here
from tests.listeners.workload import engine, put
from trex_paxos.core.metadata.commands import MemberJoin, MemberLeave
from trex_paxos.core.metadata.rings.ring import TOKEN_MAX, key_token, member_tokens

__all__ = ["backbone", "here"]
pytestmark = pytest.mark.anyio
IDS = ("a", "B", "10", "9", "é", "\uff5e", "\U0001f996")
"""UTF-16 has the last two in the other order."""
KEYS = ("", "ключ", "\U0001f996", *"abcde")
COUNTS = (1, 2, 16)
EDGES = (0, TOKEN_MAX, *(key_token(KEYS[0]) + step for step in (-1, 0, 1)))
"""So few that members share them. A float cannot tell the last three apart."""


def drawn_join(random: Random, name: str) -> MemberJoin:
    like = member(name, random.choice(("up", "up", "silent", *CONDITIONS)))
    explicit = tuple(sorted(random.sample(EDGES, random.randint(1, 3))))
    return MemberJoin(
        name,
        address=random.choice((None, "host:1")),
        zone=random.choice((None, "a", "b")),
        weight=random.randint(1, 3),
        state=like.state,
        attributes=like.attributes,
        tokens=random.choice((None, explicit)),
    )


def drawn_changes(random: Random):
    if random.random() < 0.2:
        yield put("ring/tokens_per_weight", str(random.randint(1, 20)))
    for name in random.sample(IDS, random.randint(1, 3)):
        yield engine(MemberLeave(name))
        if random.random() < 0.8:
            yield engine(drawn_join(random, name))


class Follower:
    """A driver that follows the default ring of ``here``."""

    def __init__(self, trex, here, tmp_path):
        self._call = trex.open(f"unix:{tmp_path / 'http'}").start("follow", "default")
        self._here, self._slot = here, 0

    async def compare(self, keys, counts):
        """Returns Python's picks, after checking that the package has the same."""
        # This member has no tokens. Its change makes sure that the package yields a ring.
        clock = MemberJoin("clock", state="joining", attributes={"after": str(self._slot)})
        slot = await self._here.add(engine(MemberLeave("clock")), engine(clock))
        while self._slot < slot:
            self._slot, _ = await run_sync(self._call.expect, "ring")
        for count in counts:
            expected = [self._here.listener.picks(key, count) for key in keys]
            found = await run_sync(partial(self._call.tell, "picks", str(count), body=keys))
            for key, picks, rows in zip(keys, expected, found, strict=True):
                assert rows == list(map(row_of, picks)), (key, count)
        return expected


def row_of(pick):
    return [pick.id, pick.address or "", pick.zone or "", pick.surely_serves, pick.stands_in]


async def test_ten_thousand_keys_get_pythons_picks(trex, here, tmp_path):
    """The keys also have every length around the hash's first blocks."""
    keys = [
        f"{number}{'ü' * (number % 150)}{'-' * (number // 150 % 2)}" for number in range(10_000)
    ]
    follower, random = Follower(trex, here, tmp_path), Random(1)
    for conditions in (("up", "up", "drained", "failing"), ("up", "stopped", *["failing"] * 6)):
        for number, condition in zip(range(40), cycle(conditions)):
            like = member(f"web/{number}", condition)
            fields = {"state": like.state, "attributes": like.attributes}
            join = MemberJoin(like.id, f"host:{number}", weight=random.randint(1, 4), **fields)
            await here.add(engine(MemberLeave(like.id)), engine(join))
        expected = await follower.compare(keys, (1, 3))
        firsts = [picks[0] for picks in expected]
        assert {each.stands_in for each in firsts} == {True, False}
    assert {each.surely_serves for each in firsts} == {True, False}, "most members have failed"


async def test_drawn_rings_give_pythons_picks(trex, here, tmp_path):
    follower, random, answers, expected = Follower(trex, here, tmp_path), Random(1), [], []
    for _ in range(200):
        await here.add(*drawn_changes(random))
        expected.append(await follower.compare(KEYS, COUNTS))
        answers.append((await here.web.ask("/v1/ring/members")).json)

    members = [each for answer in answers for each in answer["members"]]
    assert {each["id"] for each in members if each["tokens"]} == set(IDS)
    assert {(each["why"], each["serves"]) for each in members} == {
        *product((None, "silent", "failing"), (True, False)),
        *product(("stopped", "drained", "set down"), (False,)),
    }
    assert any(not picks[0] for picks in expected), "a ring in which no member serves"


async def test_the_manual_has_true_test_vectors(here):
    page = (README.parent / "sdk" / "README.md").read_text()
    section = page.split("## Compute the ring")[1].split("\n## ")[0]
    members = re.findall(r"\| `(.+)` \| (\d) \| `(\w+)` \| (\d+) \| (\d+) \|", section)
    keys = re.findall(r"\| `(.+)` \| (\d+) \| `(.+)` \| (true|false) \|", section)
    assert (len(members), len(keys)) == (3, 4)
    for name, weight, state, first, last in members:
        await here.add(engine(MemberJoin(name, weight=int(weight), state=state)))
        tokens = member_tokens(here.listener.state.members[name], 8)
        assert (tokens[0], tokens[-1]) == (int(first), int(last))
    for key, token, name, stands_in in keys:
        pick = (await here.web.ask(f"/v1/ring/pick?key={key}")).json
        assert key_token(key) == int(token)
        assert (pick["id"], pick["stands_in"]) == (name, stands_in == "true")
