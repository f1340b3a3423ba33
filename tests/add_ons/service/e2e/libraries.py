"""Services that hold objects of a library, with what each needs for the library's next version.

Each is the class ``Placement``. ``add(n)`` puts a number into the library's objects, and
``numbers()`` reads all of them back from there.
"""

from __future__ import annotations

import textwrap
from pathlib import Path
from typing import NamedTuple

from tests.helpers.readme import README, blocks
from trex_paxos.service import command, query

GUIDE = README.parent / "docs" / "add-ons" / "replicating-services.md"
_, RING_HOOK, RING_HOOK_BACK = blocks("py", GUIDE)


class Placement:
    """What a caller needs of each service."""

    @command
    def add(self, number: int) -> str: ...

    @query
    def numbers(self) -> list[int]: ...

    @command
    def ping(self) -> None: ...


class Upgrade(NamedTuple):
    """The upgrade of ``package``. A ``new`` of "" is the newest version. ``changed`` are the
    attributes that the ``hook`` changes, and ``back`` is the hook for the opposite way."""

    package: str
    old: str
    new: str
    source: str
    hook: str
    changed: set[str]
    back: str = ""

    def write(self, folder: Path, hook: str = "", *, has_ping: bool = True) -> None:
        """Write ``placement.py``, whose class has ``hook``."""
        ping = "\n@command\ndef ping(self) -> None: ...\n" if has_ping else ""
        imports = "from trex_paxos.service import StoredObject, command, migration, query\n"
        more = textwrap.indent(f"{ping}\n{hook}\n", "    ")
        (folder / "placement.py").write_text(imports + self.source + more)


_RING = """
from uhashring import HashRing

class Placement:
    state_form = "objects"
    state_packages = ("uhashring",)

    def __init__(self):
        self.ring = HashRing(vnodes=2)
        self.small = HashRing(["a", "b"], hash_fn="ketama", vnodes=2)

    @command
    def add(self, number: int) -> str:
        self.ring.add_node(str(number))
        self.ring.add_node("spare")
        owner = self.ring.get_node(number)
        if number:  # in 2.5 this needs the points of the node, which an old voter has added
            self.ring.remove_node(f"after {number - 1}")
        self.ring.add_node(f"after {number}")
        self.ring.remove_node("spare")
        return owner + self.small.get_node(number)

    @query
    def numbers(self) -> list[int]:
        return [int(name) for name in self.ring.get_nodes() if name.isdecimal()]
"""
_KETAMA = """    if old.name == "KetamaRing":
        del old.attributes["_listbytes"]
        return old
"""
_FIRST_LINE = '    if old.name != "MetaRing":\n'

UHASHRING = Upgrade(
    "uhashring",
    "2.4",
    "2.5",
    _RING.replace(', hash_fn="ketama"', ""),
    RING_HOOK,
    {"MetaRing._node_points"},
    RING_HOOK_BACK,
)
KETAMA = UHASHRING._replace(
    source=_RING,
    hook=RING_HOOK.replace(_FIRST_LINE, _KETAMA + _FIRST_LINE),
    changed={"MetaRing._node_points", "KetamaRing._listbytes"},
    back="",
)
"""The attribute that it loses holds a lambda, which is gone too."""

SCHEDULE = Upgrade(
    "schedule",
    "1.2.1",
    "1.2.2",
    """
import datetime
import schedule

def remind(number): ...

class Placement:
    state_form = "objects"
    state_packages = ("schedule",)

    def __init__(self):
        self.scheduler = schedule.Scheduler()

    @command
    def add(self, number: int) -> str:
        job = self.scheduler.every(number + 1).hours.do(remind, number)
        job.next_run = datetime.datetime(2030, 1, 1)  # the library has read the clock for it
        return str(len(self.scheduler.jobs))

    @query
    def numbers(self) -> list[int]:
        return [job.job_func.args[0] for job in self.scheduler.jobs]
""",
    """@migration
def migrate(old: StoredObject) -> object:
    if old.name != "Job":
        return None
    del old.attributes["period"]
    return old""",
    {"Job.period"},
)

TRANSITIONS = Upgrade(
    "transitions",
    "0.9.0",
    "",
    """
from collections import OrderedDict
from transitions import Machine

class Order:
    def __init__(self, number):
        self.number = number
        steps = [["pay", "new", "paid"], ["ship", "paid", "shipped"]]
        states = ["new", "paid", "shipped"]
        self.machine = Machine(self, states, "new", steps, auto_transitions=False)

    def may_trigger(self, name):  # else the new version would set it, but only on new orders
        return getattr(self, f"may_{name}")()

class Placement:
    state_form = "objects"
    state_packages = ("transitions",)

    def __init__(self):
        self.orders = []

    @command
    def add(self, number: int) -> str:
        if self.orders:
            self.orders[-1].ship()
        self.orders.append(Order(number))
        self.orders[-1].pay()
        return self.orders[0].state

    @query
    def numbers(self) -> list[int]:
        return [order.number for order in self.orders]
""",
    """@migration
def migrate(old: StoredObject) -> object:
    if old.name == "State":
        old.attributes["final"] = False
    elif old.name == "Machine":
        old.attributes.update(_on_final=[], model_override=False)
        old.attributes["events"] = OrderedDict(old.attributes["events"])
    else:
        return None
    return old""",
    {"State.final", "Machine._on_final", "Machine.model_override", "Machine.events"},
)

_STAND_IN = """
from zlib import crc32

class MetaRing:
    def __init__(self):
        self._node_points = {}  # 2.5
        self._nodes = {}
        self._ring = {}
        self._hash_fn = lambda key: crc32(str(key).encode())

    def points(self, name):
        return [self._hash_fn(f"{name}-{n}") for n in range(self._nodes[name]["vnodes"])]

class KetamaRing:
    def __init__(self):
        self._listbytes = lambda x: x  # 2.4
        self._replicas = 4

class HashRing:
    def __init__(self, nodes=(), vnodes=160, hash_fn=None):
        self.runtime, self._vnodes = MetaRing(), vnodes
        self.ketama = hash_fn and KetamaRing()
        for name in nodes:
            self.add_node(name)

    def add_node(self, name):
        ring = self.runtime
        ring._nodes[name] = {"vnodes": self._vnodes, "weight": 1}
        ring._ring.update(dict.fromkeys(ring.points(name), name))
        ring._node_points[name] = ring.points(name)  # 2.5

    def remove_node(self, name):
        ring = self.runtime
        points = ring.points(name)  # 2.4
        points = ring._node_points.pop(name)  # 2.5
        del ring._nodes[name]
        for point in points:
            del ring._ring[point]

    def get_node(self, key):
        ring, start = self.runtime._ring, self.runtime._hash_fn(key)
        return ring[min(ring, key=lambda point: (point < start, point))]

    def get_nodes(self):
        return list(self.runtime._nodes)
"""


def install_stand_in(folder: Path, version: str) -> None:
    """Write a small library with the changes of uhashring 2.4 and 2.5, as pip would."""
    other = "# 2.5" if version == "2.4" else "# 2.4"
    (info := folder / f"uhashring-{version}.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text(f"Name: uhashring\nVersion: {version}\n")
    lines = [line for line in _STAND_IN.splitlines() if not line.endswith(other)]
    (folder / "uhashring.py").write_text("\n".join(lines))
