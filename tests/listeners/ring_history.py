"""Random histories of rings, and a listener's lookups in them. The last release runs this too:
``python ring_history.py SEEDS`` prints the answers as JSON."""

import json
import random
import sys

from msgspec import to_builtins

from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.listeners import view
from trex_paxos.listeners.following.built_rings import BuiltRings
from trex_paxos.listeners.following.ring_versions import RingVersions

KEYS = [str(number) for number in range(6)]


def commands(chance):
    """Rings that grow, have their members replaced, shrink, and are deleted and created again."""
    size, zones = chance.choice((4, 15, 40)), chance.choice(("a", "ab", "abc", "aaaaaaaaabc"))

    def join(name):
        zone = chance.choice((*zones, *zones, None))
        tokens = tuple({0, chance.getrandbits(64)}) if chance.random() < 0.1 else None
        return c.MemberJoin(name, zone=zone, weight=chance.choice((1, 1, 2, 6)), tokens=tokens)

    yield c.LevelRaise(7)
    for prefix in ("r/", "s/"):
        yield c.ConfigPut("ring/r/prefix", prefix)
        yield c.ConfigPut("ring/r/tokens_per_weight", str(chance.choice((1, 8, 48))))
        names = [f"{start}{number}" for start in ("r/", prefix, "x/") for number in range(size)]
        for joins in (0.9, 0.5, 0.1):
            for _ in range(2 * size):
                name, ring = chance.choice(names), chance.choice(("ring/", "ring/r/"))
                yield join(name) if chance.random() < joins else c.MemberLeave(name)
                others = (
                    c.MemberUpdate(name, state=chance.choice(("up", "down", "draining"))),
                    c.MemberUpdate(name, weight=chance.randint(1, 3)),
                    c.MemberUpdate(name, zone=chance.choice(zones)),
                    c.ConfigPut(ring + "replication_factor", str(chance.randint(1, 6))),
                    c.ConfigPut(ring + "spread", chance.choice(("zone", "none", "balanced"))),
                    c.ConfigPut(ring + "tokens_per_weight", str(chance.choice((2, 32)))),
                )
                yield from chance.choices(others, (8, 8, 8, 1, 1, 0.3), k=chance.randrange(2))
        yield from map(c.MemberLeave, names[: 2 * size])
        parts = ("prefix", "replication_factor", "spread", "tokens_per_weight")
        yield c.Txn((), tuple(c.ConfigDelete(f"ring/r/{part}") for part in parts), ())


def lookups(seed):
    """Yields a view, a ring, and the name of a lookup. Some views are older than earlier ones."""
    chance, state, versions, built = random.Random(seed), EMPTY, RingVersions(), BuiltRings()
    views, often = [], chance.choice((0.03, 0.2, 0.6))
    for slot, command in enumerate(commands(chance), 1):
        state, _, changes = apply(state, slot, c.encode_command(command))
        versions = versions.after(state, changes)
        views.append(view.ListenerView(slot, state, built, confirmed=True, _versions=versions))
        if chance.random() < often:
            asked = views[-1] if chance.random() < 0.8 else chance.choice(views)
            yield asked, chance.choice(("", *asked.state.rings)), chance.choice(("owners", "picks"))


def answers(seed):
    return [
        to_builtins([getattr(asked, lookup)(key, ring=ring) for key in KEYS])
        for asked, ring, lookup in lookups(seed)
    ]


if __name__ == "__main__":
    json.dump([view.__file__, *map(answers, range(int(sys.argv[1])))], sys.stdout)
