"""Any graph of objects comes back as it was, and equal graphs have equal bytes."""

import array
import datetime as dt
import enum
import io
import itertools
import logging
import operator
import queue
import random
import re
import sys
import threading
import weakref
from collections import ChainMap, Counter, OrderedDict, UserDict, defaultdict, deque
from dataclasses import dataclass, field
from decimal import Decimal
from fractions import Fraction
from functools import cached_property, partial
from ipaddress import ip_address, ip_network
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from tests.add_ons.service.objects.holding import back_again, holding
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.monitoring.fingerprints import BasisChunk
from trex_paxos.service.snapshots.objects import writing

pytestmark = pytest.mark.compatibility

HOOKS = []


class Node:
    def __init__(self, name=None):
        self.name = name
        self.links = []

    def title(self):
        return self.name

    def __private(self):
        return self.name

    def private(self):
        return self.__private


class Named(Node):
    """Its hash needs an attribute, which a cycle must have set before."""

    def __hash__(self):
        return hash(self.name)

    def __eq__(self, other):
        return self.name == other.name


class Colour(enum.Flag):
    RED = 1
    BLUE = 2


class Point(NamedTuple):
    x: Any
    y: Any = 0


@dataclass(frozen=True, slots=True)
class Block:
    before: Any
    number: Any = 0


@attrs.frozen(cache_hash=True)
class Coin:
    cents: int = attrs.field(converter=lambda euros: euros * 100)


class Note(msgspec.Struct):
    cents: int
    more: list = []

    def __post_init__(self):
        self.cents *= 100


class Booking(pydantic.BaseModel, extra="allow"):
    cents: int
    site: pydantic.AwareDatetime | None = None
    _tries: int = 0


VALUES = [
    *(None, True, 1, 1.0, -0.0, 10**40, -(10**40), "\ud800", b"\xff", bytearray(b"a"), 2 - 1j),
    *(Decimal("1.10"), Fraction(1, 3), UUID(int=7), Path("/a") / "b", range(1, 9, 2), slice(1, 2)),
    *(
        dt.date(2030, 1, 2),
        dt.timedelta(1, 2, 3),
        dt.time(1, 2, fold=1),
        re.compile("a", re.IGNORECASE),
    ),
    dt.datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
    dt.datetime(2030, 5, 2, tzinfo=dt.timezone(dt.timedelta(hours=9), "JST")),
    *(ip_address("::1"), ip_network("10.0.0.0/8"), Colour.RED, Colour.RED | Colour.BLUE),
    *((), (1, (1.0, [True])), [(1,), (1.0,), (True,)], frozenset({1}), {2: "a", 1: "b"}),
    *(Counter("abb"), OrderedDict(b=1, a=2), deque([1], 3), defaultdict(list, a=[1])),
    *(ChainMap({"a": 1}, {}), UserDict(a=1), array.array("d", [1.5]), SimpleNamespace(b=1, a=2)),
    *(Point(1, [2]), Block(Block(None)), Coin(5), Note(5), Booking(cents=1, other=[2])),
    *(itertools.count(5, 2), KeyError("a"), Node, str.lower, len, logging.getLogger("shop")),
    *(operator.itemgetter(1), partial(max, 3), Booking(cents=1, site="2030-01-01T00:00+02:00")),
]


@pytest.mark.parametrize("value", VALUES, ids=range(len(VALUES)))
def test_a_usual_value_comes_back_exactly(value):
    back = back_again(value)
    assert (type(back), ascii(back)) == (type(value), ascii(value))


def test_streams_queues_and_random_numbers_go_on_where_they_were():
    chance, waiting, text = random.Random(5), queue.PriorityQueue(), io.StringIO("abc")
    chance.random(), waiting.put(2), waiting.put(1), text.read(1)
    back = back_again([chance, waiting, text])
    assert (back[0].random(), back[1].get(), back[2].read()) == (chance.random(), 1, "bc")


def test_shared_objects_stay_one_and_equal_ones_stay_two():
    one, items = Node("a"), []
    one.links.append(one)
    pair = (items, one)
    items.append(pair)
    back = back_again({"by id": one, "by name": one, "other": Node("a"), "pair": pair, "new": []})
    assert back["by id"] is back["by name"] is back["by id"].links[0] is back["pair"][1]
    assert back["other"] is not back["by id"] and back["pair"][0][0] is back["pair"]


class Pruned:
    """It has only the one hook."""

    def __getstate__(self):
        return {"other": self.other}


class PrunedSlots:
    __slots__ = ("other",)

    def __getstate__(self):
        return None, {"other": self.other}


class Listed:
    def __getstate__(self):
        return [self.other]

    def __setstate__(self, state):
        (self.other,) = state


@pytest.mark.parametrize("cls", [Pruned, PrunedSlots, Listed])
def test_objects_with_hooks_may_refer_to_each_other(cls):
    parent, child = cls(), cls()
    parent.other, child.other = child, parent
    back = back_again(parent)
    assert back.other is not back and back.other.other is back


def test_a_set_in_a_cycle_finds_its_members():
    one, other = Named(("a", 1)), Named(("b", 2))
    one.links, other.links = {other}, {one: frozenset({one, other})}
    back = back_again(one)
    (second,) = back.links
    assert back in second.links and second in second.links[back]


@pytest.mark.parametrize("link", [lambda it: [it], lambda it: (it,), Node, Block, Fraction])
def test_a_graph_may_have_any_depth(link):
    chain, depth = 0, 2 * sys.getrecursionlimit()
    for _ in range(depth):
        chain = UserDict(it=chain) if link is Fraction else link(chain)
    back = back_again(chain)
    for _ in range(depth):
        back = back["it"] if link is Fraction else _inner(back)
    assert back == 0


def _inner(outer):
    if isinstance(outer, list | tuple):
        return outer[0]
    return outer.name if isinstance(outer, Node) else outer.before


def test_a_value_in_many_places_is_written_once():
    tree = ()
    for _ in range(80):
        tree = (tree, tree)
    assert len(holding(tree).snapshot()) < 3000
    back = back_again(tree)
    assert back[0] is back[1]


class Recent(OrderedDict):
    """As caches are often written. Reading it changes its order."""

    def __init__(self, size):
        super().__init__()
        self.size = size

    def __getitem__(self, key):
        self.move_to_end(key)
        return super().__getitem__(key)

    def __setitem__(self, key, euros):
        super().__setitem__(key, euros * 100)


class Tally(Counter):
    pass


class Log(list):
    def append(self, item):
        HOOKS.append(item)
        super().append(item)


def test_a_subclass_of_a_container_keeps_its_attributes_and_none_of_its_methods_runs():
    recent, tally, log = Recent(2), Tally("a"), Log([1])
    recent["b"], recent["a"] = 1, 2
    tally.since = log.since = 5
    HOOKS.clear()
    back = back_again([recent, tally, log])
    assert list(dict.items(back[0])) == [("b", 100), ("a", 200)] and list(recent) == ["b", "a"]
    assert (back[0].size, back[1].since, back[2].since, back[2], HOOKS) == (2, 5, 5, [1], [])


def counter():
    count = 0

    def step(by=1):
        nonlocal count
        count += by
        return count

    return step, lambda: count


@dataclass
class Table:
    rows: dict = field(default_factory=lambda: defaultdict(lambda: 5))
    more: dict = field(default_factory=lambda: defaultdict(lambda: "x"))


def test_functions_and_methods_come_back_bound_to_the_restored_objects():
    node, (step, read) = Node("a"), counter()
    step()
    held = [node, node.title, node.private(), node.links.append, weakref.ref(node), step, read]
    node, title, private, append, ref, step, read, table = back_again([*held, Table()])
    node.name = "b"
    append(step(2))
    assert (title(), private(), node.links, ref(), read()) == ("b", "b", [3], node, 3)
    assert (table.rows[0], table.more[0]) == (5, "x")


def test_locks_come_back_new_and_as_shared_as_they_were():
    lock = threading.Lock()
    lock.acquire()
    one, again, condition, _ = back_again(
        [lock, lock, threading.Condition(lock), threading.RLock()]
    )
    assert one is again and not one.locked()
    with condition:
        assert one.locked()


MISSING = object()
ADMIN = Node("admin")


def test_a_bare_object_is_one_of_its_own_unless_an_imported_module_has_it(monkeypatch):
    from tests.add_ons.service.objects import holding as module

    marks = ModuleType("marks")
    marks.UNSET = object()
    monkeypatch.setattr(module, "marks", marks, raising=False)
    other = object()
    unset, one, again = back_again([marks.UNSET, other, other], module.holder())
    assert unset is marks.UNSET and one is again and one is not other


def test_a_constant_of_a_module_stays_that_object_until_a_command_changes_it(monkeypatch):
    from tests.add_ons.service.objects.holding import holder

    cls = holder(not_state=("ADMIN",))  # or its change would fail the snapshot
    missing, admin = back_again([MISSING, ADMIN], cls)
    assert missing is MISSING and admin is ADMIN
    monkeypatch.setattr(ADMIN, "name", "changed")
    admin = back_again(ADMIN, cls)
    assert admin is not ADMIN and admin.name == "changed"


class Sized:
    def __init__(self):
        self.items = [1]

    @cached_property
    def size(self):
        return len(self.items)


def why_not_compared(local):
    return [it.basis.why_not for it in local.machine.snapshot() if isinstance(it, BasisChunk)]


def test_a_cache_is_left_out_unless_it_cannot_be_computed_again():
    empty, filled = Sized(), Sized()
    assert filled.size == 1
    assert holding(filled).snapshot() == holding(empty).snapshot()
    assert why_not_compared(holding(filled)) == [""]
    filled.items.append(2)
    assert back_again(filled).size == 1
    assert "cached_property" in why_not_compared(holding(filled))[0]


def test_equal_graphs_have_equal_bytes_whatever_was_shared_or_added_first():
    def graph(is_shared):
        price = Block("a b".replace(" ", ""), (Decimal(1), Fraction(1, 2), Path("a")))
        again = price if is_shared else Block("ab", (Decimal(1), Fraction(1, 2), Path("a")))
        numbers = [each << 20 for each in range(50)]  # they collide, so the order of adding shows
        nodes = [Node(each) for each in numbers]
        order = reversed if is_shared else iter
        sets = [set(order(each)) for each in (numbers, nodes, [(it, Node(it)) for it in numbers])]
        return [price, again, sets, frozenset(order([*numbers, "a", None, 0.5])), nodes[::7]]

    assert list(graph(True)[2][0]) != list(graph(False)[2][0])
    assert holding(graph(True)).snapshot() == holding(graph(False)).snapshot()
    assert why_not_compared(holding(graph(True))) == [""]
    back_again(graph(True))


def test_members_of_a_set_that_look_alike_are_kept_but_said_not_to_be_compared():
    local = holding({Node(), Node()})
    assert len(local.restored().machine.instance.held) == 2
    assert "look alike" in why_not_compared(local)[0]


@pytest.mark.parametrize("parts", [7, 50])
def test_objects_that_are_handled_together_get_the_same_bytes(monkeypatch, parts):
    nodes = [Node(n if n < 40 else (n,)) for n in range(60)]
    flat = [SimpleNamespace(a=n, b="b") for n in range(60)]
    flat[50] = SimpleNamespace(b="b", a=50)
    value = [flat, nodes, [*nodes, *[Node()] * 9, MISSING], dict(enumerate(map(Node, range(30))))]
    monkeypatch.setattr(writing, "PIECE_PARTS", parts)
    monkeypatch.setattr(writing, "_AT_ONCE", 10)
    together = holding(value).snapshot()
    monkeypatch.setattr(writing.ObjectWriter, "_begin_alike", lambda _: False)
    monkeypatch.setattr(writing.ObjectWriter, "_written_run", writing.ObjectWriter._written)
    assert holding(value).snapshot() == together


def test_a_large_container_takes_many_pieces(monkeypatch):
    monkeypatch.setattr(writing, "PIECE_PARTS", 5)
    value = [{n: [n] for n in range(20)}, {(n,) for n in range(20)}, set(range(20)), deque("a" * 9)]
    assert back_again(value) == value
    assert max(map(len, holding(value).machine.snapshot())) < 250


@pytest.mark.parametrize(
    ("value", "words"),
    [
        ({"a": [Node(iter(x for x in ""))]}, r"Shop\.held\['a'\]\[0\]\.name is a generator, wh"),
        ([Point(1, sys.stderr)], r"Shop\.held\[0\]\[1\] is an? .*name that in `not_state`"),
        (Node(print), r"Shop\.held\.name cannot be kept: builtins\.print is not among"),
        (pytest.approx(1), r"Write `state_packages = \('_pytest',\)` into the class"),
        (type("Made", (), {})(), "defines no class or function Made"),
    ],
)
def test_what_cannot_be_kept_is_refused_with_its_place(value, words):
    with pytest.raises(StateUnwritable, match=words):
        holding(value).snapshot()
