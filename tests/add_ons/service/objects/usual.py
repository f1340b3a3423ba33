"""A service that holds each of Python's usual types.

``usual-0.3.0.bin`` is its snapshot after ``fill``, as 0.3.0 wrote it on Python 3.11. So add nothing
to ``fill`` and ``rules``, and edit nothing there. ``python usual.py FILE`` writes such a snapshot,
and ``python usual.py --check FILE`` checks one, with the TRex and the tests on the path.
"""

import array
import asyncio
import collections
import datetime as dt
import graphlib
import io
import ipaddress
import itertools
import logging
import operator
import queue
import random
import re
import sys
import threading
import types
import weakref
from decimal import Decimal
from fractions import Fraction
from functools import partial
from pathlib import Path, PurePosixPath, PureWindowsPath
from uuid import UUID
from zoneinfo import ZoneInfo

from tests.add_ons.service.local import Local
from trex_paxos.service import command


class Jobs(queue.Queue):
    def __init__(self):
        super().__init__(5)
        self.owner = "ann"


class Changed(threading.Condition):
    pass


class Price(Decimal):
    pass


class Ticket(UUID):
    pass


class Folder(PurePosixPath):
    pass


class LateError(Exception):
    pass


class Day(dt.date):
    def __reduce__(self):
        return type(self).fromisoformat, (self.isoformat(),)


def values():
    return [
        *(Decimal("1.10"), Fraction(1, 3), UUID(int=7), 2 - 1j, range(1, 9, 2), slice(1, 2)),
        *(Path("/a") / "b", PurePosixPath("a"), PureWindowsPath("c:/a")),
        re.compile("a+", re.IGNORECASE),
        *(dt.date(2030, 1, 2), dt.timedelta(1, 2, 3), dt.time(1, 2, fold=1), bytearray(b"a")),
        dt.datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")),
        dt.datetime(2030, 5, 2, tzinfo=dt.timezone(dt.timedelta(hours=9), "JST")),
        *map(ipaddress.ip_address, ("::1", "10.0.0.1")),
        *map(ipaddress.ip_network, ("::/64", "10.0.0.0/8")),
        *map(ipaddress.ip_interface, ("::1/64", "10.0.0.1/8")),
        *(collections.Counter("abb"), collections.OrderedDict(b=1), collections.deque([1], 3)),
        *(collections.ChainMap({"a": 1}, {}), collections.UserDict(a=1), collections.UserList([1])),
        *(collections.UserString("a"), collections.defaultdict(list, a=[1]), frozenset({1})),
        *(array.array("d", [1.5]), types.SimpleNamespace(a=2), itertools.count(5, 2)),
        *(KeyError("a"), OSError(2, "gone", "file"), LateError("a", Fraction(1)), StopIteration(1)),
        *(ExceptionGroup("all", [ValueError(1)]), SyntaxError("a", ("file", 1, 2, "text"))),
        *(UnicodeDecodeError("utf-8", b"a", 0, 1, "bad"), ImportError("a", name="b")),
        *(operator.itemgetter(1), operator.attrgetter("real"), operator.add, partial(max, 3)),
        *(str.lower, len, logging.getLogger("shop"), Price("1.5"), Ticket(int=1), Folder("a", "b")),
        Day(2030, 1, 2),
    ]


def rules(limit):
    """A newer Python compiles most of them differently."""
    return [
        lambda x: x[:2],
        lambda x: x[:3],
        lambda x: x[-1] * 60 * 60,
        lambda x: not x,
        lambda x: -x[0],
        lambda x: [each * 2 for each in x if each > limit],
        lambda x: [each * 3 for each in x if each > limit],
        lambda x: {each: len(x) for each in x if each is not None},
        lambda x: {"first": x[0], "last": x[-1]},
        lambda x: sum(each for each in x if each not in [1, 2]),
        lambda x: any(each > 3 for each in x),
        lambda x: sorted(x, key=lambda each: -each, reverse=False),
        lambda x: f"{x[0]:>3} of {len(x)}",
        lambda x: "none" if x is None or not x else 0 < x[0] <= 9,
        lambda _: True,
        lambda _: False,
        *[lambda x, step=step: x[step] for step in (0, 1)],
        *[lambda x, step=step: x[step] + 9 for step in (0, 1)],
    ]


def scaled(factor):
    def scale(x):
        return [each * factor for each in x]

    return scale


class Usual:
    state_form = "objects"

    def __init__(self):
        self.held = None

    @command
    def fill(self) -> None:
        it = self.held = types.SimpleNamespace(values=values(), rules=[*rules(1), scaled(2)])
        it.queues = [queue.Queue(3), queue.LifoQueue(), queue.PriorityQueue(), Jobs()]
        for each in it.queues:
            each.put(2), each.put(1)
        it.events = [threading.Event(), threading.Event()]
        it.events[0].set()
        it.lock = threading.Lock()
        it.conditions = [threading.Condition(it.lock), threading.Condition(), Changed()]
        it.semaphores = [threading.Semaphore(2), threading.BoundedSemaphore(2)]
        for each in it.semaphores:
            each.acquire()
        it.order = graphlib.TopologicalSorter({"b": "a", "c": "b"})
        it.order.prepare()
        it.order.done(*it.order.get_ready())
        it.chance, it.text, it.data = random.Random(5), io.StringIO("abc"), io.BytesIO(b"abc")
        it.chance.random(), it.text.read(1), it.data.read(2)
        it.log = logging.LoggerAdapter(logging.getLogger("shop"), {"a": 1})
        it.async_lock, it.first = asyncio.Lock(), weakref.ref(it.events[0])
        it.put, it.add = it.queues[0].put, it.values.append


def check(it):
    """Use what ``fill`` has made."""
    assert list(map(ascii, it.values)) == list(map(ascii, values()))
    assert list(map(type, it.values)) == list(map(type, values()))
    given = [1, 2, 3, 4]
    assert [rule(given) for rule in it.rules] == [rule(given) for rule in (*rules(1), scaled(2))]
    it.put(7)
    assert [each.get_nowait() for each in it.queues] == [2, 1, 1, 2]
    assert [(each.maxsize, each.unfinished_tasks) for each in it.queues[::3]] == [(3, 3), (5, 2)]
    it.queues[3].put(it.queues[3].owner)
    assert [each.wait(0) for each in it.events] == [True, False] and it.first() is it.events[0]
    for each in it.conditions:
        with each:
            each.notify_all()
            assert it.lock.locked() == (each is it.conditions[0])
            assert each.locked()
    assert [each.acquire(False) for each in it.semaphores * 2] == [True, True, False, False]
    it.semaphores[1].release(2)
    assert it.order.get_ready() == ("b",)
    chance = random.Random(5)
    assert it.chance.random() == [chance.random(), chance.random()][1]
    assert (it.text.read(), it.data.read()) == ("bc", b"c")
    assert it.log.process("a", {}) == ("a", {"extra": {"a": 1}})
    assert asyncio.run(it.async_lock.acquire())


def restored(data):
    machine = Local(Usual).machine
    machine.restore(data)
    return machine


def written():
    local = Local(Usual, level=7)
    local("fill")
    return local.snapshot()


if __name__ == "__main__":
    if sys.argv[1] == "--check":
        check(restored(Path(sys.argv[2]).read_bytes()).instance.held)
    else:
        Path(sys.argv[1]).write_bytes(written())
