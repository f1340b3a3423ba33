"""Level 4 against a naive model with keys of bytes, and its ranges against a filter."""

from __future__ import annotations

import copy
import itertools
import operator
import random
from collections import Counter
from typing import NamedTuple

import pytest

from tests.core.metadata.checks import check
from tests.core.metadata.key_ranges import is_within
from trex_paxos.core.metadata import ordered
from trex_paxos.core.metadata.commands import (
    BytesPut,
    ConfigDelete,
    ConfigEntry,
    ConfigPut,
    Done,
    LeaseExpire,
    LeaseGrant,
    LevelRaise,
    MemberJoin,
    RejectedResult,
    Txn,
    TxnDone,
    decode_result,
    encode_command,
    encode_row,
)
from trex_paxos.core.metadata.kv.commands import (
    KvCompact,
    KvCompare,
    KvDelete,
    KvDone,
    KvGrant,
    KvPut,
    KvRead,
    KvRevoke,
    KvTxn,
)
from trex_paxos.core.metadata.kv.keys import config_key, count_in, entries_in, etcd_key
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import EMPTY, state_of
from trex_paxos.core.metadata.transitions import apply

OWN = (b"trex/", b"ring/", b"ring-plans/", b"ring-fetched/")
RELATIONS = {"=": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}


def exactly(changes):
    """Changes in a form that shows the counts of entries, which ``==`` may ignore."""
    return [
        (each.kind, each.key, *(row and encode_row(row) for row in (each.old, each.new)))
        for each in changes
    ]


def name_of(key):
    is_text = key.decode(errors="replace").encode() == key
    return key.decode() if is_text else f"trex/bytes/{key.hex()}"


def inside(key, start, end):
    if key.startswith(OWN):
        return False
    return key == start if end == b"" else key >= start and (end == b"\0" or key < end)


class Key(NamedTuple):
    value: bytes = b""
    slot: int = 0
    created: int = 0
    version: int = 0
    lease: int = 0


class NoError(Exception):
    """The model rejects the command, for this reason."""


def must(condition, reason):
    if not condition:
        raise NoError(reason)


class Store:
    """What etcd would hold, if its revisions were slots. Leases are known by their etcd ids."""

    def __init__(self, slot):
        self.keys, self.leases, self.members = {}, {}, {}
        self.revision, self.compacted, self.deleted = slot, 0, set()

    def after(self, slot, command):
        """The next store and the result."""
        new = copy.deepcopy(self)
        new.slot, new.held, new.counts, new.granted = slot, [], [], 0
        try:
            result = new.do(command)
        except NoError as reason:
            return self, reason.args[0]
        if new.keys != self.keys:
            new.revision, new.deleted = slot, self.keys.keys() - new.keys.keys()
        return new, result or KvDone(slot, new.revision, (*new.held,), (*new.counts,), new.granted)

    def do(self, command):
        match command:
            case KvGrant(ttl_s, lease):
                must(lease not in self.leases, "exists")
                self.grant(max(2, ttl_s) * 1000, lease)
            case KvRevoke(lease, prefixes):
                must(lease in self.leases, "lease_not_found")
                starts = tuple(prefix.encode() for prefix in prefixes)
                keys = [key for key, row in self.keys.items() if row.lease == lease]
                within = all(key.startswith(starts) and not key.startswith(OWN) for key in keys)
                must(not prefixes or (within and lease not in self.members.values()), "denied")
                self.end(lease)
            case KvCompact(revision):
                must(revision > self.compacted, "compacted")
                must(revision <= self.revision, "future")
                self.compacted = revision
            case KvPut() | KvDelete() | KvTxn():
                if isinstance(command, KvPut):
                    must(command.lease in (0, *self.leases), "lease_not_found")
                self.run(self.path(command))
            case _:
                return self.older(command)
        return None

    def older(self, command):
        match command:
            case ConfigPut(key, value):
                self.put(key.encode(), value.encode(), 0)
            case BytesPut(key, value, lease):
                self.put(key.encode(), value, lease and self.id_of(lease))
            case ConfigDelete(key):
                must(self.keys.pop(key.encode(), None), "not_found")
            case LeaseGrant(ttl_ms):
                self.grant(ttl_ms, 0)
            case LeaseExpire(lease):
                self.end(self.id_of(lease))
            case MemberJoin(name, lease=lease):
                self.members[name] = lease and self.id_of(lease)
            case Txn(then=then):
                return TxnDone(self.slot, True, tuple(map(self.older, then)))
        return Done(self.slot)

    def id_of(self, slot):
        found = [lease for lease, (granted, _) in self.leases.items() if granted == slot]
        must(found, "lease_not_found")
        return found[0]

    def grant(self, ttl_ms, lease):
        free = (n for n in (self.slot, *range(2**62 + self.slot, 2**62 + 999)))
        self.granted = lease or next(n for n in free if n not in self.leases)
        self.leases[self.granted] = self.slot, ttl_ms

    def end(self, lease):
        del self.leases[lease]
        self.keys = {key: row for key, row in self.keys.items() if row.lease != lease}
        self.members = {name: on for name, on in self.members.items() if on != lease}

    def put(self, key, value, lease):
        old = self.keys.get(key, Key(created=self.slot))
        version = old.version if old.slot == self.slot else old.version + 1
        self.keys[key] = Key(value, self.slot, old.created, version, lease)

    def path(self, operation):
        if not isinstance(operation, KvTxn):
            return [operation]
        self.held.append(all(self.holds(each) for each in operation.compare))
        branch = operation.then if self.held[-1] else operation.otherwise
        return [step for each in branch for step in self.path(each)]

    def holds(self, compare):
        rows = [row for key, row in self.keys.items() if inside(key, compare.key, compare.end)]
        related = RELATIONS[compare.relation]
        if compare.target == "value":
            return bool(rows) and all(related(row.value, compare.value) for row in rows)
        return all(related(getattr(row, compare.target), compare.number) for row in rows or [Key()])

    def check_put(self, put):
        must(put.key, "invalid")
        must(not put.key.startswith(OWN), "denied")
        must(put.key in self.keys or not (put.keeps_value or put.keeps_lease), "not_found")
        must(put.lease in (0, *self.leases), "lease_not_found")

    def run(self, steps):
        for put in (step for step in steps if isinstance(step, KvPut)):
            self.check_put(put)
        for read in (step for step in steps if isinstance(step, KvRead) and step.revision > 0):
            must(read.revision <= self.revision, "future")
            must(read.revision >= self.compacted, "compacted")
        for step in steps:
            if isinstance(step, KvPut):
                self.check_put(step)
                old = self.keys.get(step.key)
                value = old.value if step.keeps_value else step.value
                self.put(step.key, value, old.lease if step.keeps_lease else step.lease)
            elif isinstance(step, KvDelete):
                gone = [key for key in self.keys if inside(key, step.key, step.end)]
                self.keys = {key: row for key, row in self.keys.items() if key not in gone}
                self.counts.append(len(gone))


TEXTS = ("a", "ab", "é", "u")
KEYS = (*(text.encode() for text in TEXTS), b"a\xff", b"\xc3", b"\xff")
VALUES = (b"", b"x", b"xy", "é".encode(), "éé".encode(), b"\xc3", b"\xc3\xff")
TARGETS = ("version", "created", "slot", "value", "value", "lease")


def drawn(chance, store, slot):
    """Any command, with numbers that often mean something in ``store``."""
    pick = chance.choice
    lease = pick([*store.leases, *store.leases, slot - 1])
    granted = pick([*(granted for granted, _ in store.leases.values()), slot - 1])
    revisions = (-1, 0, *(n + d for n in (store.revision, store.compacted) for d in (-1, 0, 1)))

    def span():
        return pick((*KEYS, b"\0")), pick((b"",) * 6 + (b"\0", *KEYS[1:]))

    def put():
        key = pick(KEYS * 6 + (b"", b"trex/x", b"ring-plans/\xff"))
        keeps = chance.random() < 0.15, chance.random() < 0.15
        return KvPut(key, pick(VALUES), pick((0, lease)), *keeps)

    def compare():
        row = pick([Key(), *store.keys.values()])
        return KvCompare(*span(), pick(TARGETS), pick([*RELATIONS]), pick(row[1:]), pick(VALUES))

    def txn(depth=0):
        kinds = [put, put, lambda: KvDelete(*span()), lambda: KvRead(pick(revisions))]
        kinds += [lambda: txn(depth + 1)] * (depth < 2)
        branches = (tuple(pick(kinds)() for _ in range(chance.randrange(4))) for _ in range(2))
        return KvTxn(tuple(compare() for _ in range(chance.randrange(3))), *branches)

    def write():
        text, value = pick(TEXTS), pick(VALUES)
        return pick(
            (
                *[ConfigPut(text, "é")] * 3,
                ConfigDelete(text),
                BytesPut(text, value, pick((0, granted))),
                BytesPut(pick(("trex/x", "ring-plans/x")), b"x", pick((0, granted))),
            )
        )

    others = (
        KvDelete(*span()),
        KvGrant(pick((-1, 2, 3)), pick((0, -5, slot - 1, slot + 1, lease, 2**62 + slot + 2))),
        KvGrant(5, slot + 1),
        KvRevoke(lease, pick(((), ("a",), ("a", "é", "u", "t"), ("",)))),
        KvCompact(pick(revisions)),
        LeaseGrant(500),
        LeaseExpire(granted),
        MemberJoin(f"m{slot}", lease=pick((0, granted))),
        Txn(then=(write(), write(), write())),
    )
    return pick((put, put, txn, txn, txn, write, write, *[lambda: pick(others)] * 4))()


def assert_same(state, store):
    ids = {0: 0} | {slot: lease.etcd_id for slot, lease in state.leases.items()}
    assert {
        name: Key(row.raw, row.slot, row.created, row.version, ids[row.lease])
        for name, row in state.config.items()
    } == {name_of(key): row for key, row in store.keys.items()}
    assert {row.etcd_id: (row.id, row.ttl_ms) for row in state.leases.values()} == store.leases
    assert set(state.members) == set(store.members)
    assert (state.revision, state.compacted) == (store.revision, store.compacted)
    assert sorted(state.deleted) == sorted(map(name_of, store.deleted))


@pytest.mark.parametrize("seeds", [12, pytest.param(600, marks=pytest.mark.long)])
def test_any_history_is_what_etcd_would_do(seeds):
    """``apply``, a machine that buffers its puts, and one that is often restored all agree."""
    seen = Counter()
    for seed in range(seeds):
        chance, store = random.Random(seed), Store(7)
        state, _, _ = apply(EMPTY, 7, encode_command(LevelRaise(4)))
        quick, restored = MetadataMachine(state), MetadataMachine(state)
        for slot in range(8, 250):
            command = drawn(chance, store, slot)
            before, data = state, encode_command(command)
            state, result, changes = apply(state, slot, data)
            store, expected = store.after(slot, command)
            told = decode_result(result)
            told = told.reason if isinstance(told, RejectedResult) else told
            assert told == expected, (seed, slot, command)
            seen[told if isinstance(told, str) else type(command)] += 1
            assert_same(state, store)
            rows = {name: (before.config.get(name), state.config.get(name)) for name in NAMES}
            assert sorted(each[1:] for each in exactly(changes) if each[0] == "config") == [
                (name, old and encode_row(old), new and encode_row(new))
                for name, (old, new) in rows.items()
                if old is not new
            ]
            for machine in (quick, restored):
                assert machine.apply(slot, data) == result
                assert exactly(machine.changes) == exactly(changes)
            if chance.random() < 0.2:
                check(state)
                held = b"".join(MetadataMachine(state).snapshot())
                assert b"".join(quick.snapshot()) == b"".join(restored.snapshot()) == held
                restored.restore(held)
    assert len(seen) == 20 and min(seen.values()) >= 3, seen


NAMES = sorted((*map(name_of, KEYS), "trex/x", "ring-plans/x"))
STRAYS = ["trex/bytes/" + rest for rest in ("", "61", "8", "80 ", "C3", "c3a9", "fg", "zz")]


def words(parts, most):
    """All that can be joined from up to ``most`` of ``parts``."""
    each = (itertools.product(parts, repeat=count) for count in range(most + 1))
    return sorted({b"".join(word) for word in itertools.chain(*each)})


def assert_ranges(keys, ranges):
    names = {name_of(key) for key in keys if key and not key.startswith(OWN)}
    names |= {key.decode(errors="ignore") for key in keys if key.startswith(OWN)}
    state = state_of(1, [ConfigEntry(name, "", 1) for name in names | set(STRAYS)], 4)
    for start, end in ranges:
        expected = [key for key in keys if key and inside(key, start, end)]
        found = [(key, row.key) for key, row in entries_in(state, start, end)]
        assert found == [(key, name_of(key)) for key in expected], (start, end)
        assert count_in(state, start, end) == len(expected), (start, end)
        assert min(len(expected), 3) <= count_in(state, start, end, 2) <= len(expected)


def test_every_range_over_a_few_bytes(monkeypatch):
    monkeypatch.setattr(ordered, "CHUNK_FILL", 3)
    keys = words([b"\0", b"a", b"\x80", b"\xa9", b"\xc3", b"\xff"], 2)
    assert_ranges(keys, itertools.product(keys, repeat=2))
    for key, start, end in itertools.product(keys, repeat=3):
        assert is_within(key, start, end) == inside(key, start, end)


def test_every_bound_at_the_edges_of_utf_8():
    letters = [each.encode() for each in "\x7f\x80\u07ff\u0800\ud7ff\ue000\uffff\U0010ffff"]
    broken = b"\xc0\x80 \xdf \xe0\x80 \xed\x9f \xed\xa0\x80 \xed\xc0 \xf0 \xf4\x8f \xf4\x90".split()
    bounds = words([*letters, *broken], 2)
    ranges = [*((each, b"\0") for each in bounds), *((b"\0", each) for each in bounds)]
    assert_ranges(words([*letters, b"\xf0"], 2), ranges)


def test_every_range_around_the_keys_of_the_cluster():
    near = [
        each for own in OWN for each in (own[:-1], own, own + b"x", own + b"\xff", own[:-1] + b"0")
    ]
    keys = sorted([*near, b"\0", b"ring.\xff", b"z"])
    assert_ranges(keys, itertools.product(keys, [b"", *keys]))
    for key in keys:
        assert config_key(key) == (None if key.startswith(OWN) else name_of(key))
    assert {etcd_key(name) for name in (*STRAYS, "trex/x", name_of(b"trex/\xff"))} == {None}
