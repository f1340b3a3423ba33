"""A snapshot counts only after a real restore, and the verdict of the verifier."""

import datetime as dt
import json
import logging
import pickle
import sqlite3
import threading
from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from functools import cached_property
from itertools import count

import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.objects.holding import holder, holding
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.service import ServiceError, command, query
from trex_paxos.service.snapshots import state
from trex_paxos.service.snapshots.verify.record import Difference, TrialSide, compare, record_of
from trex_paxos.service.values.kinds import Walk

pytestmark = pytest.mark.compatibility

TOKYO = dt.timezone(dt.timedelta(hours=9))
NUMBERS = count()


class Box:
    def __init__(self, **attributes):
        vars(self).update(attributes)


def verdict(live, back):
    record = pickle.dumps(record_of(TrialSide(Box(it=live), (), (), (), {}), {}))
    try:
        compare(pickle.loads(record), TrialSide(Box(it=back), (), (), (), {}))
    except Difference as difference:
        return str(difference)
    return ""


def twice(value):
    return [value, value]


def awaited_event():
    event = threading.Event()
    event._cond._waiters.append(threading.Lock())  # as `wait` does
    return event


def its_own_dict():
    value = type("Entries", (dict,), {})()
    value.__dict__ = value
    return value, type(value)()


@pytest.mark.parametrize(
    ("live", "back", "words"),
    [
        ({"a": [0, 1]}, {"a": [0, 1.0]}, "['a'][1] is an int, and would come back as a float"),
        ([[1], 0.0], [[1], -0.0], "[1] would come back with another value"),
        (Box(), type("Crate", (Box,), {})(), " is a Box, and would come back as a Crate"),
        ([1, [2]], [1, (2,)], "[1] is a list, and would come back as a tuple"),
        ([None], [[]], "[0] is None, and would come back as a list"),
        ({"a": 1, "b": 1}, {"b": 1, "a": 1}, "<key 0> would come back with another value"),
        ([[1], [2, 3]], [[1, 2], [3]], "[0] has 1 items, and would have 2"),
        ({1, "a"}, {True, "a"}, "<member> is an int, and would come back as a bool"),
        (Box(a=1), Box(), ".a is an int, and would come back as missing"),
        (Box(), Box(a=1), ".a is missing, and would come back with a value"),
        (
            twice([]),
            [[], []],
            "[1] is the same object as Box.it[0], and they would come back as two",
        ),
        (twice(([],)), [([],), ([],)], "[1] is the same object as Box.it[0]"),
        ([[], []], twice([]), "[1] and Box.it[0] are two, and would come back as one"),
        (defaultdict(lambda: 5), defaultdict(int), ".default_factory would come back with"),
        (deque([1], 2), deque([1], 3), ".maxlen would come back with another value"),
        (count(1), count(2), " would come back with another value"),
        (*its_own_dict(), ".__dict__ is a"),
        (
            dt.datetime(2030, 1, 1, 9, tzinfo=TOKYO),
            dt.datetime(2030, 1, 1, tzinfo=dt.UTC),
            " would come back in another time zone",
        ),
    ],
)
def test_the_verifier_names_the_place_of_each_difference(live, back, words):
    assert verdict(live, back).startswith(f"Box.it{words}")
    assert verdict(live, live) == ""


@pytest.mark.parametrize(
    ("live", "back"),
    [
        (float("nan"), float("nan")),
        (twice((1, "a")), [tuple(each) for each in twice([1, "a"])]),
        ({0, 1 << 20, (1, 2)}, {(1, 2), 1 << 20, 0}),
        (defaultdict(lambda: 0), defaultdict(int)),
        (threading.Lock(), threading.Lock()),
        (awaited_event(), threading.Event()),
    ],
)
def test_the_verifier_lets_pass_what_no_method_could_see(live, back):
    assert verdict(live, back) == ""


@dataclass
class Ticket:
    owner: str = ""

    @cached_property
    def number(self):
        return next(NUMBERS)


@dataclass(frozen=True)
class Stock:
    not_state = ("NUMBERS",)
    tickets: list[Ticket] = field(default_factory=list)
    fees: list[float] = field(default_factory=list)

    @command
    def issue(self) -> int:
        self.tickets.append(Ticket())
        return self.tickets[-1].number

    @command
    def share(self) -> None:
        self.tickets.extend(twice(Ticket()))

    @command
    def clear(self) -> None:
        self.tickets.clear()


def test_a_typed_state_that_fails_is_kept_as_objects_with_a_warning_until_it_passes_again():
    live = Local(Stock, level=7)
    empty = live.snapshot()
    live("share")
    one, other = live.restored().machine.instance.tickets
    assert one is other
    (warning,) = live.machine.notices.texts
    assert "as objects" in warning and "Stock.tickets[1] is the same object as" in warning
    assert "same object" in state.why_not_restorable(live.machine.service, live.machine.instance)
    live("clear")
    assert live.snapshot() == empty and not live.machine.notices.texts


def test_below_level_7_it_is_refused_and_the_advised_raise_helps():
    for cls in (Stock, holder()):
        live = Local(cls, level=6)
        live("share" if cls is Stock else "touch")
        with pytest.raises(StateUnwritable, match="Run `trex upgrade raise`"):
            live.snapshot()
        live.apply(live.machine.level_command(7))
        live.restored()


def test_below_level_7_an_int_in_a_float_is_converted_with_a_warning():
    live = Local(Stock, level=6)
    live.machine.instance.fees.append(1)
    assert repr(live.restored().machine.instance.fees) == "[1.0]"
    assert live.machine.notices.texts[0].startswith("Stock.fees[0] is an int, and would come back")
    live.apply(live.machine.level_command(7))
    assert repr(live.restored().machine.instance.fees) == "[1]"
    assert not live.machine.notices.texts


def test_the_trial_finds_what_a_codec_loses(monkeypatch):
    live = Local(Stock, level=7)
    live.machine.instance.fees.append(1)
    monkeypatch.setattr("trex_paxos.service.snapshots.trial.Walk", lambda **_: Walk(is_state=True))
    assert repr(live.restored().machine.instance.fees) == "[1]"
    assert "Stock.fees[0] is an int" in live.machine.notices.texts[0]


def test_a_form_that_fails_late_is_never_replaced_by_one_of_a_later_state():
    live = Local(Stock, level=7)
    number = live("issue")
    chunks = live.machine.snapshot()
    live("clear")
    live.machine.restore(b"".join(chunks))
    assert [each.number for each in live.machine.instance.tickets] == [number]


class Converting:
    def __init__(self):
        self.cents = 500

    def __setstate__(self, old):
        self.cents = old["cents"] * 100


class Unmakeable:
    def __init__(self, size):
        self.size = size

    def __reduce__(self):
        return Unmakeable, ()


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (Converting, r"Shop\.held<state>\['cents'\] would come back with another value"),
        (lambda: Unmakeable(1), "cannot load the objects of the snapshot: TypeError"),
    ],
)
def test_hooks_that_do_not_bring_an_object_back_are_refused_at_once_if_init_makes_it(make, words):
    with pytest.raises(StateUnwritable, match=words):
        holding(make()).snapshot()
    with pytest.raises(ServiceError, match=f"after __init__, .*{words}"):
        Local(holder(make))


class Counts(dict):
    total: int = 0

    @command
    def add(self, name: str) -> None:
        self[name] = self.total = self.total + 1


def test_a_service_that_is_a_container_itself_keeps_its_items():
    live = Local(Counts, level=7)
    live("add", "a")
    assert live.restored().machine.instance == {"a": 1}


class Mailer:
    def __init__(self, queue):
        self.queue, self.line = queue, (each for each in ())


class Desk:
    """As a class of a threaded server is written."""

    not_state = ("mailer",)
    guard: threading.Lock
    queue: list[str]
    rates: dict[str, int]
    db: sqlite3.Connection

    def __init__(self):
        self.guard, self.log = threading.Lock(), logging.getLogger("desk")
        self.ready = threading.Condition(self.guard)
        self.queue, self.rates = [], {}
        self.mailer = Mailer(self.queue)
        self.db = sqlite3.connect(":memory:")
        self.db.execute("create table t (n)")
        self.db.create_function("rate", 1, self.rates.get)

    @command
    def put(self, name: str) -> None:
        self.queue.append(name)
        self.rates[name] = 5
        self.db.execute("insert into t values (?)", (name,))

    @query
    def get(self) -> list[int | None]:
        return [*self.db.execute("select rate(n) from t").fetchone(), len(self.mailer.queue)]


class ObjectDesk(Desk):
    state_form = "objects"

    def __init__(self):
        super().__init__()
        self.helper = Box(mailer=self.mailer, db=self.db, desk=self, guard=self.guard)
        self.counts = Box(by_name=defaultdict(lambda: defaultdict(int)))

    @query
    def count(self, name: str) -> int:
        return self.counts.by_name[name]["x"]


@pytest.mark.parametrize("cls", [Desk, ObjectDesk])
def test_what_is_no_state_is_made_again_and_sees_the_restored_state(cls):
    live = Local(cls, level=7)
    live("put", "a")
    back = live.restored()
    assert back("get") == [5, 1] and not live.machine.notices.texts
    live.machine.instance.rates = {}
    with pytest.raises(StateUnwritable, match=r"rates has been replaced.*as a lambda does"):
        live.snapshot()


def test_objects_may_refer_to_what_is_no_state():
    desk = Local(ObjectDesk, level=7).restored().machine.instance
    expected = {"mailer": desk.mailer, "db": desk.db, "desk": desk, "guard": desk.guard}
    assert vars(desk.helper) == expected


def test_a_query_adds_no_key_to_a_defaultdict_without_an_annotation():
    live = Local(ObjectDesk, level=7)
    by_name = live.machine.instance.counts.by_name
    by_name["a"]["y"] = 1
    assert (live("count", "a"), live("count", "b"), by_name) == (0, 0, {"a": {"y": 1}})


def test_a_holder_of_a_part_that_a_restore_replaces_is_refused_and_the_advice_helps():
    def desk(function_of):
        class Deep(Desk):
            tables: dict[str, dict[str, int]]

            def __init__(self):
                super().__init__()
                self.tables = {"vat": {}}
                self.db.create_function("vat", 1, function_of(self))

        return Local(Deep, level=7)

    with pytest.raises(ServiceError, match=r"holds a part of Deep\.tables.*as a lambda does"):
        desk(lambda self: self.tables["vat"].get)
    live = desk(lambda self: lambda name: self.tables["vat"][name])
    live.machine.instance.tables["vat"] = {"a": 7}
    assert live.restored().machine.instance.db.execute("select vat('a')").fetchone() == (7,)


def test_faults_of_methods_and_attributes_come_together_with_the_ways_out():
    class Old:
        def __init__(self):
            self.things = {}

        @command
        def put(self, thing) -> None: ...

    words = r"(?s)'thing' of Old\.put.*Old\.things has no annotation.*state_form.*not_state"
    with pytest.raises(ServiceError, match=words):
        Local(Old)


class Forgetful:
    def __init__(self):
        self.kept = self.forgotten = 0

    @command
    def add(self) -> None:
        self.kept = self.forgotten = self.kept + 1

    def snapshot(self):
        return bytes([self.kept])

    def restore(self, data):
        (self.kept,) = data


def test_what_a_class_s_own_snapshot_loses_fails_each_snapshot_unless_it_is_not_state():
    live = Local(type("Own", (Forgetful,), {}), level=7)
    live("add")
    for _ in range(2):
        with pytest.raises(
            StateUnwritable, match=r"Own.forgotten is 1, but 0 .*--accept-edited-commands"
        ):
            live.snapshot()
    live = Local(type("Own", (Forgetful,), {"not_state": ("forgotten",)}), level=7)
    live("add")
    assert live.snapshot() and not live.machine.notices.texts


def test_an_own_snapshot_may_omit_the_cache_of_an_inner_object_that_is_not_state():
    class Order:
        def __init__(self, amount):
            self.amount, self.cache = amount, None

    class Shop:
        def __init__(self):
            self.orders = []

        @command
        def add(self, amount: int) -> None:
            self.orders.append(Order(amount))
            self.orders[-1].cache = 2 * amount

        def snapshot(self):
            return bytes(order.amount for order in self.orders)

        def restore(self, data):
            self.orders = list(map(Order, data))

    live = Local(type("Own", (Shop,), {"not_state": ("Order.cache",)}), level=7)
    live("add", 1)
    assert live.snapshot()
    live("add", 2)
    live.machine.instance.orders[1].discount = 1
    with pytest.raises(StateUnwritable, match=r"Own\.orders\[1\]\.discount is 1, but missing"):
        live.snapshot()


@pytest.mark.parametrize("kind", [dict, OrderedDict])
def test_an_own_snapshot_may_sort_its_keys_unless_their_order_is_state(kind):
    class Sorting:
        def __init__(self):
            self.seats = kind()

        @command
        def add(self, name: str) -> None:
            self.seats[name] = 1, 2

        def snapshot(self):
            return json.dumps(self.seats, sort_keys=True).encode()

        def restore(self, data):
            self.seats = kind(json.loads(data))

    live = Local(Sorting, level=7)
    live("add", "bob"), live("add", "ann")
    if kind is dict:
        assert live.snapshot() and "exactly: Sorting.seats" in live.machine.notices.texts[0]
    else:
        with pytest.raises(StateUnwritable, match=r"Sorting\.seats is"):
            live.snapshot()


def test_a_class_that_loses_something_from_the_beginning_still_starts():
    class Resetting(Forgetful):
        def restore(self, data):
            self.kept, self.forgotten = data[0], None

    live = Local(Resetting, level=7)
    live("add")
    with pytest.raises(StateUnwritable, match="do not bring back everything"):
        live.snapshot()


def test_a_class_whose_instances_are_one_is_refused():
    common = {}

    class Borg(holder()):
        def __init__(self):
            self.__dict__ = common
            self.held = []

    with pytest.raises(ServiceError, match="all instances of Borg share their attributes"):
        Local(Borg)


ORDERS = count(1)


def next_order():
    return next(ORDERS)


def office(form, not_state=(), *, is_mended=False):
    class Office:
        state_form, users, fees = form, {}, {"letter": 1}

        def __init__(self):
            if is_mended:
                self.users = {}

        @command
        def add(self, name: str) -> None:
            self.users[name] = self.fees["letter"]

        @command
        def order(self) -> int:
            return next_order()

    Office.not_state = not_state
    return Office


@pytest.fixture
def started(monkeypatch):
    def start(cls):
        monkeypatch.setitem(globals(), "Office", cls)
        return Local(cls, level=7)

    return start


def test_a_changed_variable_of_a_class_stops_snapshots_of_objects_and_both_ways_out_help(started):
    live = started(office("objects"))
    live.snapshot()
    live("add", "ann")
    with pytest.raises(StateUnwritable, match=r'Office\.users has changed.*\("Office\.users",\)'):
        live.snapshot()
    for cls in (office("objects", ("Office.users",)), office("objects", is_mended=True)):
        live = started(cls)
        live("add", "ann")
        assert live.restored().machine.instance.users == {"ann": 1}
        assert not live.machine.notices.texts


@pytest.mark.parametrize(
    ("form", "call", "words"),
    [
        ("typed", ("add", "ann"), "Office.users has changed"),
        ("objects", ("order",), "ORDERS has changed"),
    ],
)
def test_any_other_changed_variable_of_the_service_stops_snapshots_too(started, form, call, words):
    live = started(office(form))
    live(*call)
    with pytest.raises(StateUnwritable, match=f"{words}.*--accept-edited-commands"):
        live.snapshot()


PAGES = []


class WebHandler:
    def show_page(self):
        PAGES.append("/")


@dataclass
class Parcel:
    def stamp(self):
        return next_order()


STAMPERS = {"parcel": Parcel}


class ByArgument:
    @command
    def send(self, parcel: Parcel) -> int:
        return parcel.stamp()


class ByRegistry:
    @command
    def send(self, _name: str) -> int:
        return STAMPERS["parcel"]().stamp()


@pytest.mark.parametrize(("cls", "argument"), [(ByArgument, Parcel()), (ByRegistry, "")])
def test_only_a_variable_that_the_service_can_reach_stops_snapshots(cls, argument):
    live = Local(cls, level=7)
    WebHandler().show_page()
    assert live.snapshot() and "PAGES has changed" in live.machine.notices.texts[0]
    live("send", argument)
    with pytest.raises(StateUnwritable, match="ORDERS has changed"):
        live.snapshot()


class Registry:
    only = None


def test_a_singleton_that_commands_change_is_not_split_in_two(started, monkeypatch):
    monkeypatch.setattr(Registry, "only", Box(names=[]))

    class Office:
        state_form = "objects"

        @command
        def add(self, name: str) -> None:
            self.registry = Registry.only
            Registry.only.names.append(name)

    live = started(Office)
    live("add", "ann")
    with pytest.raises(StateUnwritable, match=r"Registry\.only has changed"):
        live.snapshot()
