"""The watch for clocks and chance in a service's commands."""

import cProfile
import dataclasses
import gc
import importlib.util
import itertools
import sys
import time

import pytest

from tests.add_ons.service.local import Local
from trex_paxos.core.metadata.calls import Returned
from trex_paxos.service import ServiceError, command
from trex_paxos.service.calls.watching import observation, watch
from trex_paxos.service.calls.watching.observation import EVENTS_MAX

HEAD = """\
import copy, dataclasses, functools, logging, os, random, secrets, sqlite3, time, uuid
import datetime as dt
from datetime import UTC, date, datetime
from time import monotonic as ticks
import attrs, msgspec, pydantic
from trex_paxos.service import command, current
try:
    import numpy as np
    NUMPY_RNG = np.random.default_rng()
except ImportError:
    pass
RNG = random.Random()
now_utc = functools.partial(datetime.now, UTC)

class Model(pydantic.BaseModel):
    name: str = ""
    at: datetime = pydantic.Field(default_factory=datetime.now)
    @classmethod
    def new(cls):
        return cls()  # in new

class Outer(pydantic.BaseModel):
    inner: Model = pydantic.Field(default_factory=Model)

class Ticket(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)

class Struct(msgspec.Struct):
    name: str
    at: float = msgspec.field(default_factory=time.time)

@dataclasses.dataclass
class Data:
    at: float = dataclasses.field(default_factory=time.time)

@dataclasses.dataclass
class Zoned:
    at: datetime = dataclasses.field(default_factory=now_utc)

@attrs.define
class Attrs:
    at: datetime = attrs.field(factory=now_utc)

def helper():
    return time.time()  # in helper

class Shop:
    db: sqlite3.Connection
    {setting}
    def __init__(self):
        self.db = sqlite3.connect(":memory:")
        {init}  # in init
    @command
    def buy(self, late: bool = False) -> None:
        {body}  # in buy
"""
LIBRARY = """\
import time
def expire():
    return time.monotonic()
def shuffle():
    import numpy
    return numpy.random.rand()
"""


def imported(path, text):
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    spec = importlib.util.spec_from_file_location(path.stem, path)
    module = sys.modules[path.stem] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def shop(tmp_path):
    """Makes a replica of a Shop with these lines. ``line(name)`` is the place of "# in name"."""

    def make(body="pass", init="pass", setting=""):
        text = HEAD.format(body=body, init=init, setting=setting)
        module = imported(tmp_path / "shop.py", text)
        module.cache = imported(tmp_path / "site-packages" / "cache.py", LIBRARY)
        if "np." in body or "NUMPY" in body or "shuffle" in body:
            pytest.importorskip("numpy")
        local = Local(module.Shop, level=6)
        local.line = lambda name: f"shop.py:{text[: text.index(f'# in {name}')].count(chr(10)) + 1}"
        return local

    yield make
    del sys.modules["shop"], sys.modules["cache"]


CLOCKS = {
    "time.time()": "time.time",
    "time.perf_counter_ns()": "time.perf_counter_ns",
    "ticks()": "time.monotonic",
    "time.localtime()": "time.localtime",
    "time.strftime('%Y')": "time.strftime",
    "datetime.now(UTC)": "datetime.now",
    "dt.datetime.today()": "datetime.today",
    "date.today()": "date.today",
    "now_utc()": "datetime.now",
    "cache.expire()": "time.monotonic, called by cache.expire",
    "Data()": "time.time",
    "Zoned()": "datetime.now as the default of Zoned.at",
    "Attrs()": "datetime.now as the default of Attrs.at",
    "Struct('a')": "time.time as the default of Struct.at",
    "Model(name='a')": "datetime.now as the default of Model.at",
    "Model.model_validate({'name': 'a'})": "datetime.now as the default of Model.at",
    "Outer()": "datetime.now as the default of Model.at as the default of Outer.inner",
    "self.db.execute('select current_timestamp')": "SQLite's CURRENT_TIMESTAMP",
    "self.db.cursor().execute('select date(?)', ['now'])": "SQLite's 'now'",
    "self.db.executescript('select 1; select unixepoch()')": "SQLite's 'now'",
    "for _ in range(50_000): len('')\n        time.time()": "time.time",
}
CHANCE = {
    "random.random()": "random.random",
    "random.randint(1, 6)": "random.randint",
    "random.Random().random()": "random.Random",
    "random.SystemRandom().random()": "random.SystemRandom.random",
    "RNG.choice('ab')": "RNG.choice",
    "os.urandom(4)": "os.urandom",
    "secrets.token_hex()": "secrets.token_hex",
    "uuid.uuid1()": "uuid.uuid1",
    "uuid.uuid4()": "uuid.uuid4",
    "Ticket()": "uuid.uuid4, called by pydantic.main.BaseModel",
    "self.db.execute('select random()')": "SQLite's random()",
    "np.random.rand()": "numpy.random.rand",
    "np.random.default_rng()": "",
    "np.random.RandomState().rand()": "numpy.random.RandomState",
    "NUMPY_RNG.random()": "NUMPY_RNG.random",
    "cache.shuffle()": "numpy.random, called by cache.shuffle",
    "for _ in range(50_000): len('')\n        uuid.uuid4()": "uuid.uuid4",
}


@pytest.mark.parametrize("body", [*CLOCKS, *CHANCE])
def test_the_first_call_names_method_line_source_and_remedy(shop, body):
    local = shop(body)
    assert not local.machine.notices.texts
    local("buy")
    (text,) = local.machine.notices.texts
    assert text.startswith("Shop.buy ")
    assert f" at {local.line('buy')} ({(CLOCKS | CHANCE)[body]}" in text
    if "uuid1" not in body:  # it is both
        assert ("current.time" if body in CLOCKS else "current.random") in text


@pytest.mark.parametrize(
    "body",
    [
        "current.time, current.random.randint(1, 6), current.random.random()",
        "random.Random(current.slot).random()",
        "rng = random.Random(); rng.seed(5); rng.random()",
        "copy.deepcopy(current.random).random()",
        "copy.deepcopy(np.random.default_rng(current.slot)).random()",
        "np.random.RandomState(current.slot).rand()",
        "time.localtime(5), time.strftime('%Y', time.gmtime(*[5])), time.sleep(0)",
        "datetime.fromtimestamp(current.time, UTC).time(), uuid.uuid5(uuid.NAMESPACE_DNS, 'a')",
        "late and time.time()",
        "logging.getLogger('shop').warning('bought')",
        "Model(at=datetime.min), Struct('a', 1.0), Data(**{'at': 1.0}), Zoned(datetime.min)",
        "Model.model_validate({'at': datetime.min})",
        "self.db.execute('select ?, ?, date(5)', ['now', 'random() or current_time'])",
        "self.db.execute('select 1 as \"current_time\" -- random()')",
    ],
)
def test_what_is_equal_at_all_replicas_gives_no_warning(shop, body):
    local = shop(body)
    local("buy")
    assert local.machine.notices.texts == ()


@pytest.mark.parametrize(("body", "where"), [("helper()", "helper"), ("Model.new()", "new")])
def test_the_line_is_the_innermost_of_the_users(shop, body, where):
    local = shop(body)
    local("buy")
    local("buy")
    (text,) = local.machine.notices.texts
    assert text.startswith(f"Shop.buy reads the clock at {local.line(where)} ")


@pytest.mark.parametrize(
    "init", ["time.time()", "self.db.execute('create table t (at default current_timestamp)')"]
)
def test_the_constructor_is_watched(shop, init):
    local = shop(init=init)
    (text,) = local.machine.notices.texts
    assert text.startswith(f"Shop.__init__ reads the clock at {local.line('init')} ")


def test_so_is_that_of_a_dataclass():
    @dataclasses.dataclass
    class Uptime:
        since: float = dataclasses.field(default_factory=time.time)

        @command
        def reset(self) -> None: ...

    (text,) = Local(Uptime).machine.notices.texts
    assert text.startswith("Uptime.__init__ reads the clock at a default in test_watch.py ")


@pytest.mark.parametrize(
    "body", ["time.time()", "cache.expire()", "Model()", "self.db.execute('select time()')"]
)
def test_the_advised_line_ends_the_warning_for_that_use_alone(shop, body):
    local = shop(body)
    local("buy")
    setting = local.machine.notices.texts[0].rpartition("class: ")[2]
    local = shop(f"{body}; os.urandom(1)", setting=setting)
    local("buy")
    (text,) = local.machine.notices.texts
    assert "os.urandom" in text


@pytest.mark.parametrize("name", ["buy", "time.monotonic", "cache"])
def test_a_method_a_source_or_a_library_may_be_harmless(shop, name):
    local = shop("cache.expire()", setting=f"harmless_uses: tuple[str, ...] = ({name!r},)")
    local("buy")
    assert not local.machine.notices.texts


def test_harmless_uses_are_names(shop):
    with pytest.raises(ServiceError, match="tuple of names"):
        shop(setting="harmless_uses = (time.time,)")


def test_a_busy_service_is_sampled_and_a_quiet_one_always_watched(shop, monkeypatch):
    now = itertools.count(10**12, 10_000)  # each reading of the clock takes 10 µs
    for module in (watch, sys.modules["trex_paxos.service.machine"]):
        monkeypatch.setattr(module, "perf_counter_ns", lambda: next(now))
    monkeypatch.setattr(watch, "_GROWTH_NS", 0)
    local, watched = shop("late and time.time()"), []
    run = local.machine.watch.run
    local.machine.watch.run = lambda *args: watched.append(local.slot) or run(*args)
    for _ in range(2000):
        local("buy")
    assert watched[:100] == list(range(2, 102))
    assert 0 < sum(slot > 1000 for slot in watched) < 20
    for _ in range(101):
        local("buy", late=True)
    assert local.machine.notices.texts
    watched.clear()
    for _ in range(5):
        now = itertools.count(next(now) + 10**7, 10_000)
        local("buy")
    assert len(watched) == 5


class Probe:
    @command
    def depth(self, reads: bool) -> int:
        def down(depth):
            try:
                if reads and depth % 100 == 0:
                    time.time()
                return down(depth + 1)
            except RecursionError:
                return depth

        return down(0)

    @command
    def nested(self) -> int:
        """The depth that native code reaches."""
        value = []
        for depth in range(1100):
            value = [value]
            try:
                if depth > 950:
                    repr(value)
            except RecursionError:
                return depth
        return 0

    @command
    def clock(self) -> None:
        time.time()

    @command
    def collect(self, is_long: bool) -> None:
        gc.collect(0)
        for number in range(EVENTS_MAX if is_long else 0):
            abs(number)


@pytest.mark.parametrize("call", [("depth", False), ("depth", True), ("nested",)])
def test_a_recursion_ends_at_the_same_depth(call):
    watched, other = Local(Probe), Local(Probe)
    other.machine.watch.due_ns[call[0]] = 1 << 80
    assert watched(*call) == other(*call)
    is_seen = any("(time.time). " in text for text in watched.machine.notices.texts)
    assert is_seen == (call[-1] is True)
    assert sys.getprofile() is None


@pytest.mark.parametrize("part", ["use_at", "is_own", "suppress"])
def test_a_fault_of_the_watch_does_not_reach_the_command(monkeypatch, part):
    local = Local(Probe)
    monkeypatch.setattr(observation, part, None)
    assert isinstance(local.result("clock"), Returned)
    assert sys.getprofile() is None


@pytest.mark.parametrize("is_long", [False, True])
def test_what_the_garbage_collector_runs_is_not_the_commands(is_long):
    """After a call that is too long to watch, the text of the functions that ran is searched."""
    local = Local(Probe)
    gc.callbacks.append(lambda *_: time.time())
    try:
        local("collect", is_long)
    finally:
        gc.callbacks.pop()
    assert not local.machine.notices.texts


def test_the_watch_leaves_some_of_the_changes_of_profile_that_python_allows(monkeypatch):
    monkeypatch.setattr(watch, "_watches", itertools.count(watch.WATCHES_MAX))
    local = Local(Probe)
    local("clock")
    assert not local.machine.notices.texts


def test_a_profiler_and_a_tracer_go_on():
    local, seen, before = Local(Probe), [], sys.gettrace()
    with cProfile.Profile() as profile:
        local("clock")
        local("clock")
    counts = {getattr(it.code, "co_name", ""): it.callcount for it in profile.getstats()}
    assert counts["clock"] == 2
    local = Local(Probe)
    sys.settrace(lambda frame, *_: seen.append(frame.f_code.co_name))
    try:
        local("clock")
        local("clock")
    finally:
        sys.settrace(before)
    assert seen.count("clock") == 2 and local.machine.notices.texts


def test_sqlite_keeps_its_callbacks_and_gets_no_other(shop):
    local = shop("self.db.execute('select 1')")
    database, statements = local.machine.instance.db, []
    held = gc.get_referents(database)
    local("buy")
    assert gc.get_referents(database) == held
    database.set_trace_callback(statements.append)
    local("buy")
    local("buy")
    assert statements.count("select 1") == 2
