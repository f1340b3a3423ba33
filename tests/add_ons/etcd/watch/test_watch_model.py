"""Seeded histories with slow readers, small histories, compaction, jumps and cancels.

The model is the difference between the states before and after each slot.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from dataclasses import dataclass, field

import pytest

from tests.add_ons.etcd.watch.scripted import scripted
from tests.core.metadata.key_ranges import is_within
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.core.metadata.kv.commands import KvCompact, KvDelete, KvGrant, KvPut, KvTxn
from trex_paxos.core.metadata.kv.keys import entries_in
from trex_paxos.etcd.watch import batches, hub, pace, streams
from trex_paxos.etcd.wire import messages

KEYS = (b"a", b"a/1", b"a/2", b"b", b"\xff")
RANGES = (*((key, b"") for key in KEYS), (b"a/", b"a0"), (b"a/2", b"c"), (b"\0", b"\0"))


@dataclass
class Wish:
    """A watcher as its client sees it."""

    fields: dict
    start: int = 0
    through: int = 0
    got: list = field(default_factory=list)
    is_over: bool = False


class Model:
    def __init__(self, at, seed):
        self.at, self.draw = at, random.Random(seed)
        self.events = []
        """Revision, key, new value, old value."""
        self.jumps = set()
        self.counts = Counter()

    def command(self):
        draw = self.draw
        key, value = draw.choice(KEYS), draw.randbytes(4)
        return draw.choice(
            [
                *[KvPut(key, value)] * 5,
                KvDelete(*draw.choice(RANGES)),
                KvTxn(then=tuple(KvPut(each, value) for each in sorted(draw.sample(KEYS, 3)))),
                KvGrant(5),
                ConfigPut("trex/hidden", "x"),
                KvCompact(self.at.script.state.revision - draw.randrange(30)),
            ]
        )

    def write(self, count, by_snapshot):
        script = self.at.script
        for _ in range(count):
            old = dict(entries_in(script.state, b"\0", b"\0"))
            script.apply(self.command(), by_snapshot=by_snapshot)
            new = dict(entries_in(script.state, b"\0", b"\0"))
            for key in sorted(old | new):
                if old.get(key) != new.get(key):
                    values = (each[key].raw if key in each else None for each in (new, old))
                    self.events.append((script.applied, key, *values))
        if by_snapshot:
            self.jumps.add(script.state.revision)
        self.at.history.refresh()

    def check(self, wish, through):
        """``wish`` has exactly its events up to ``through``."""
        assert through >= wish.through, "it goes back"
        wish.through, fields = through, wish.fields
        # A jump that changes no key has the revision of an event that may be delivered already.
        wish.got = [(*e[:3], None) if e[0] in self.jumps else e for e in wish.got]
        assert wish.got == [
            (revision, key, new, old if fields["prev_kv"] and revision not in self.jumps else None)
            for revision, key, new, old in self.events
            if wish.start <= revision <= through
            and is_within(key, fields["key"], fields["range_end"])
            and int(new is None) not in fields["filters"]
        ]


class Reader:
    """The client of a stream. It checks each response as it is sent."""

    def __init__(self, model, stream):
        self.model, self.stream = model, stream
        self.asked, self.wishes, self.faults = [], {}, []
        self.unanswered = 0
        stream.send = self.receive

    def act(self):
        draw, stream, now = self.model.draw, self.stream, self.model.at.history.revision
        dice = draw.random()
        if dice < 0.3:
            key, end = draw.choice(RANGES)
            fields = {
                "key": key,
                "range_end": end,
                "start_revision": draw.choice([0, max(1, now - draw.randrange(-4, 25))]),
                "prev_kv": draw.random() < 0.5,
                "filters": draw.choice([[], [], [0], [1]]),
                "progress_notify": draw.random() < 0.2,
            }
            self.asked.append(Wish(fields))
            stream.ask(create_request=fields)
        elif dice < 0.45:
            stream.ask(cancel_request={"watch_id": draw.randrange(1 + len(self.wishes))})
        elif dice < 0.6:
            stream.ask(progress_request={})
            self.unanswered += 1
        else:
            stream.block(draw.random() < 0.3)

    def receive(self, data):
        try:
            self.take(messages.WatchResponse.FromString(data))
        except Exception as fault:  # noqa: BLE001 - the test raises it
            self.faults.append(fault)
        if self.model.draw.random() < 0.03:
            self.stream.block()

    def take(self, response):
        model, revision = self.model, response.header.revision
        if response.created:
            wish = self.wishes[response.watch_id] = self.asked.pop(0)
            wish.start = wish.fields["start_revision"] or revision + 1
            wish.through = wish.start - 1
            return
        if response.watch_id == -1:
            self.unanswered -= 1
            model.counts["progress"] += 1
            for wish in self.wishes.values():
                if not wish.is_over:
                    model.check(wish, revision)
            return
        wish = self.wishes[response.watch_id]
        if response.compact_revision:
            assert not wish.is_over
            assert wish.through + 1 < response.compact_revision == model.at.history.oldest
            model.counts["lost" if wish.got else "too old"] += 1
        if response.canceled:
            wish.is_over = True
            return
        assert not wish.is_over
        model.counts["events" if response.events else "notified"] += 1
        for each in response.events:
            old = each.prev_kv.value if each.HasField("prev_kv") else None
            new = None if each.type else each.kv.value
            wish.got.append((each.kv.mod_revision, each.kv.key, new, old))
        model.check(wish, revision)


async def history_of(seed, monkeypatch):
    draw = random.Random(seed)
    monkeypatch.setattr(pace, "STEPS_PER_TURN", draw.choice([1, 30, 4096]))
    monkeypatch.setattr(batches, "BATCH_BYTES_MAX", draw.choice([1, 6000, 1 << 20]))
    monkeypatch.setattr(hub, "UNSENT_BYTES_MAX", draw.choice([500, 1 << 20]))
    monkeypatch.setattr(streams, "PROGRESS_NOTIFY_S", draw.choice([0, 1000, 1000]))
    async with scripted(history_events=draw.choice([3, 30, 1000])) as at:
        model = Model(at, seed)
        readers = [Reader(model, await at.stream()) for _ in range(2)]
        for _ in range(120):
            if draw.random() < 0.4:
                model.write(draw.choice([1, 1, 2, 6]), by_snapshot=draw.random() < 0.04)
            else:
                draw.choice(readers).act()
            for _ in range(draw.choice([0, 0, 1, 2, 5, 12])):
                await asyncio.sleep(0)
        model.write(1, by_snapshot=False)
        last = at.write(*[ConfigPut("trex/hidden", "x")] * 5)  # beyond every start
        monkeypatch.setattr(streams, "PROGRESS_NOTIFY_S", 1000)
        for reader in readers:
            reader.stream.block(False)
            reader.stream.block = lambda: None
        await at.settle()
        for reader in readers:
            for fault in reader.faults:
                raise fault
            assert not (reader.asked or reader.unanswered or reader.stream.task.done())
            for wish in reader.wishes.values():
                if not wish.is_over:
                    model.check(wish, last)
    assert not at.hub.watchers and not at.hub.live.items and not at.hub.after_sending
    return model.counts


@pytest.mark.parametrize(
    "seeds",
    [20, pytest.param(1500, marks=pytest.mark.long)],
)
async def test_no_watcher_misses_repeats_or_reorders_an_event(seeds, monkeypatch):
    counts = Counter()
    for seed in range(seeds):
        print("seed", seed)
        counts += await history_of(seed, monkeypatch)
    print(counts)
    assert counts.keys() == {"events", "progress", "notified", "lost", "too old"}
