"""The JavaScript example routes as Python does, and the manual has true test vectors."""

from __future__ import annotations

import json
import re
import shutil
from itertools import product
from random import Random

import anyio
import msgspec
import pytest

from tests.core.metadata.members.test_routing import CONDITIONS, member
from tests.helpers.readme import README
from tests.listeners.http.served import DEADLINE_S, backbone, here
from tests.listeners.workload import engine, put
from trex_paxos.core.metadata.commands import MemberJoin, MemberLeave
from trex_paxos.core.metadata.rings.ring import TOKEN_MAX, key_token, member_tokens

__all__ = ["backbone", "here"]
pytestmark = pytest.mark.anyio
NODE = shutil.which("node") or ""
PROGRAM = f"""
import {{ json }} from "node:stream/consumers";
import {{ Ring }} from "{(README.parent / "sdk/javascript/ring.mjs").as_uri()}";

const {{ answers, keys, counts }} = await json(process.stdin);
let ring;
for (const answer of answers) {{
  ring = new Ring(answer, ring);
  console.log(JSON.stringify(keys.flatMap((key) => counts.map((count) => ring.picks(key, count)))));
}}
"""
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


@pytest.mark.skipif(not NODE, reason="needs Node.js")
async def test_javascript_picks_as_python_does_on_drawn_rings(here):
    random, answers, expected = Random(1), [], []
    for _ in range(200):
        await here.add(*drawn_changes(random))
        answers.append((await here.web.ask("/v1/ring/members")).json)
        expected.append([here.listener.picks(key, count) for key, count in product(KEYS, COUNTS)])

    given = json.dumps({"answers": answers, "keys": KEYS, "counts": COUNTS}).encode()
    with anyio.fail_after(DEADLINE_S):
        command = [NODE, "--input-type=module", "--eval", PROGRAM]
        node = await anyio.run_process(command, input=given, stderr=None)
    for answer, picks, line in zip(answers, expected, node.stdout.splitlines(), strict=True):
        assert json.loads(line) == json.loads(msgspec.json.encode(picks)), answer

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
