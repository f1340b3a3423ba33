"""Edits of a service's code: the rehearsal never says "unchanged" of something that has changed."""

import importlib
import json
import py_compile
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.add_ons.service.groups import LocalGroup
from tests.add_ons.service.local import Local
from tests.core.monitoring.hashes import state_hash
from tests.helpers.command import Ran
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.seed import SeedTail, encode_seed
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, encode_snapshot
from trex_paxos.runtime.interpreter.code_fingerprint import portable_code_of
from trex_paxos.service.definition.service import load_service

pytestmark = pytest.mark.compatibility

SHOP = """
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from trex_paxos.service import command, migration, query
from market.fees import fee

class Tariff:
    def __init__(self, price):
        self.price = price

CURRENT = Tariff(10 * int(Path(__file__).with_name("factor").read_text()))

class Priced:
    def extra(self): return 0

class Dear:
    def extra(self): return 7

ORDER
class Shop:
    FORM
    def __init__(self):
        self.orders, self.tariffs = [], []

    @command
    def buy(self, cents: int, is_done: bool) -> None:
        order = Order(cents)
        if is_done:
            order.paid = True
        self.orders.append(order)
        self.tariffs.append(TARIFF)

    @query
    def bill(self) -> str:
        rows = [(it.cents, it.paid, it.extra(), fee(it.cents)) for it in self.orders]
        return f"{rows} {[getattr(it, 'price', it) for it in self.tariffs]}"
"""
DATACLASS = """@dataclass
class Order(Priced):
    cents: int
    paid: bool = False
    def __post_init__(self):
        self.cents += 0
"""
PLAIN = """class Order(Priced):
    paid = False
    def __init__(self, cents: int):
        self.cents = cents
        self.cents += 0
"""
TYPED = "orders: list[Order]\n    tariffs: list[int]"
OBJECTS = "state_form = 'objects'"
CLASSES = {
    "typed": (DATACLASS, TYPED, "CURRENT.price"),
    "dataclass": (DATACLASS, OBJECTS, "CURRENT"),
    "slots": (DATACLASS.replace("@dataclass", "@dataclass(slots=True)"), OBJECTS, "CURRENT"),
    "plain": (PLAIN, OBJECTS, "CURRENT"),
}
TARIFF = SHOP[SHOP.index("class Tariff") : SHOP.index("CURRENT =")]
EDITS = {
    "rename": ("paid", "settled"),
    "default": ("= False", "= True"),
    "constant": ("Tariff(10", "Tariff(12"),
    "constant from a file": ("0001", "0002"),
    "base": ("Order(Priced)", "Order(Dear)"),
    "method of a base": ("return 0", "return 1"),
    "post_init": ("+= 0", "+= 1"),
    "type": ("cents: int", "cents: Decimal"),
    "moved": (TARIFF, "from market.tariffs import Tariff\n"),
    "helper": ("cents // 10", "cents // 5"),
    "package": ("__all__ = []", "import market.fees\nmarket.fees.fee = abs"),
}
LAYOUT = {
    "comment": ("class Order", "# A comment.\n\n\nclass Order"),
    "docstring": ("class Priced:", 'class Priced:\n    """A text."""'),
    "brackets": ("cents // 10", "(\n        cents//10\n    )"),
    "quotes": ('"factor"', "'factor'"),
}


def files_of(kind, *edits):
    order, form, tariff = CLASSES[kind]
    files = {
        "store.py": SHOP.replace("ORDER", order).replace("FORM", form).replace("TARIFF", tariff),
        "factor": "0001",
        "market/__init__.py": "__all__ = []\n",
        "market/fees.py": "def fee(cents):\n    return cents // 10\n",
        "market/tariffs.py": TARIFF.replace("price = price", "price = price  # moved"),
    }
    for old, new in edits:
        assert any(old in text for text in files.values())
        files = {name: text.replace(old, new) for name, text in files.items()}
    return files


@contextmanager
def deployed(files):
    """The class in ``files``, imported from a new folder."""
    with tempfile.TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        for name, text in files.items():
            file = Path(folder, name.removesuffix("c") if name.endswith(".pyc") else name)
            file.parent.mkdir(exist_ok=True)
            file.write_text(text)
            if name.endswith(".pyc"):
                py_compile.compile(str(file), f"{file}c")
                file.unlink()
        patch.chdir(folder)
        patch.syspath_prepend(folder)
        try:
            yield load_service("store:Shop")
        finally:
            for name in [it for it in sys.modules if it.partition(".")[0] in ("store", "market")]:
                del sys.modules[name]
            importlib.invalidate_caches()


def written(files, orders=((250, True), (30, False)), level=9):
    """A snapshot after these orders, and the answers of the service that wrote it."""
    with deployed(files) as cls:
        local = Local(cls, level)
        for order in orders:
            local("buy", *order)
        return local.snapshot(), answers(local)


def answers(local):
    before = local("bill")
    local("buy", 99, False)
    return before, local("bill")


def rehearsal(state, *words):
    snapshot = encode_snapshot(9, bytes(32), NOT_FORMED, NO_SESSIONS, [state], None)
    Path("backup").write_bytes(b"".join(encode_seed(snapshot, SeedTail())))
    return Ran("service", "rehearse", "store:Shop", "--from", "backup", *words)


def restored(cls, state):
    """A replica that has restored ``state``, and the lines of its log."""
    local, lines = Local(cls), []
    local.machine.report_warnings_to(lines.append)
    local.machine.restore(state)
    return local, lines


DRAWN = {
    "kind": st.sampled_from(list(CLASSES)),
    "orders": st.lists(st.tuples(st.integers(0, 999), st.booleans()), max_size=3),
    "edit": st.sampled_from([None, *EDITS]),
    "layout": st.lists(st.sampled_from(list(LAYOUT)), max_size=1),
}


def check_unchanged_is_true(kind, orders, edit, layout):
    state, expected = written(files_of(kind), orders)
    files = files_of(kind, *([EDITS[edit]] if edit else []))
    for old, new in map(LAYOUT.get, layout):
        files = {name: text.replace(old, new) for name, text in files.items()}
    with deployed(files) as cls:
        verdict = json.loads(rehearsal(state, "--json").out)["verdict"]
        assert verdict == "unchanged" or edit
        # The one thing that "unchanged" leaves out is a file. No stored constant comes from it.
        is_only_read = edit == "constant from a file" and (kind == "typed" or not orders)
        if verdict == "unchanged" and not is_only_read:
            assert answers(restored(cls, state)[0]) == expected


@settings(max_examples=6, deadline=None)
@given(**DRAWN)
def test_unchanged_code_answers_as_the_old_code(kind, orders, edit, layout):
    check_unchanged_is_true(kind, orders, edit, layout)


@pytest.mark.full
@pytest.mark.computes
@settings(max_examples=100, deadline=None)
@given(**DRAWN)
def test_unchanged_code_answers_as_the_old_code_in_many_draws(kind, orders, edit, layout):
    check_unchanged_is_true(kind, orders, edit, layout)


@pytest.fixture(scope="module")
def plain_state():
    return written(files_of("plain"))[0]


ORDERS, CONSTANT = ("class", "Order", 2), ("constant", "store.CURRENT", 2)
NAMED = {
    "rename": ({ORDERS, ("class", "Shop", 1)}, "store.Order.paid"),
    "constant": ({CONSTANT}, "store.CURRENT"),
    "constant from a file": ({CONSTANT}, "store.CURRENT"),
    "base": ({ORDERS}, "store.Order"),
    "method of a base": ({ORDERS}, "store.Priced.extra"),
    "helper": (set(), "market.fees.fee"),
    "package": (set(), "market"),
}


@pytest.mark.parametrize("edit", NAMED)
def test_each_edit_is_named(plain_state, edit):
    taken, part = NAMED[edit]
    with deployed(files_of("plain", EDITS[edit])) as cls:
        ran = rehearsal(plain_state, "--json")
        local, lines = restored(cls, plain_state)
    found = json.loads(ran.out)
    assert (ran.code, found["verdict"]) == (0, "changed")
    assert {tuple(each.values()) for each in found["taken_as_is"]} == taken
    assert "keep the meaning" in str(found["unchecked"])
    (line,) = lines
    assert part in ran.out and part in line and all(name in line for _, name, _ in taken)
    assert local.machine.warnings == ()


def test_a_constant_is_counted_in_all_buckets():
    sharded = ("    @command\n", "    @command(key='cents')\n")
    with deployed(files_of("plain", sharded)) as cls:
        group = LocalGroup(cls, "a")
        group.apply(group.machine.level_command(9))
        for cents in (1, 2, 3):
            group("buy", cents, True)
        state = group.snapshot()
    with deployed(files_of("plain", sharded, EDITS["constant"], EDITS["base"])):
        taken = json.loads(rehearsal(state, "--json").out)["taken_as_is"]
    assert {it["name"]: it["objects"] for it in taken} == {"Order": 3, "store.CURRENT": 3}


def test_the_option_fails_for_an_edit_but_not_for_comments_and_layout(plain_state):
    with deployed(files_of("plain", *LAYOUT.values())) as cls:
        ran = rehearsal(plain_state, "--require-unchanged")
        assert (ran.code, restored(cls, plain_state)[1]) == (0, []) and "Unchanged" in ran.out
    with deployed(files_of("plain", EDITS["default"])):
        ran = rehearsal(plain_state, "--require-unchanged")
        assert ran.code == 1 and "Changed, and taken as it is" in ran.out


@pytest.mark.parametrize("case", ["level 8", "no source", "computed import"])
def test_without_a_source_or_fingerprints_the_rehearsal_cannot_tell(case):
    files = files_of("plain")
    if case == "no source":
        files["market/fees.pyc"] = files.pop("market/fees.py")
    if case == "computed import":
        listed = (OBJECTS, f"{OBJECTS}\n    state_packages = ('market',)")
        made = ("append(CURRENT)", "append(import_module('market.tariffs').Tariff(1))")
        files = files_of("plain", listed, made)
        files["store.py"] += "from importlib import import_module\n"
    state, _ = written(files, level=8 if case == "level 8" else 9)
    with deployed(files):
        ran = rehearsal(state, "--json", "--require-unchanged")
    found = json.loads(ran.out)
    assert (ran.code, found["starts"], found["verdict"]) == (1, True, "unknown")
    assert ("level 9" if case == "level 8" else "Whether market.") in str(found["unchecked"])


def test_replicas_with_other_code_compare_as_equal():
    def snapshot_and_hash(*edits):
        with deployed(files_of("typed", *edits)) as cls:
            local = Local(cls, 9)
            local("buy", 5, True)
            return local.snapshot(), state_hash(NO_SESSIONS, local.machine.snapshot())

    old, new = snapshot_and_hash(), snapshot_and_hash(EDITS["helper"])
    assert old[0] != new[0] and old[1] == new[1]


def test_the_fingerprints_are_the_same_in_each_python():
    with deployed(files_of("typed")) as cls:
        code, unread = portable_code_of(cls)
    assert (code[":Shop.bill"], code[":Order"], unread) == (2667090895, 337817615, [])


def with_hook(mark, *lines):
    body = "".join(f"\n        {line}" for line in lines)
    return "    @command\n", f"    {mark}\n    def migrate(old):{body}\n\n    @command\n"


def test_a_caller_with_the_old_code_is_warned_of_a_renamed_field():
    first = "    @query\n", "    @query\n    def first(self) -> Order: ...\n    @query\n"
    state, _ = written(files_of("typed", first))
    hook = with_hook("@migration", "old.rename('paid', 'settled')", "return old")
    with deployed(files_of("typed", first, EDITS["rename"], hook)):
        ran = rehearsal(state)
    assert ran.code == 0 and "Callers with the old code" in ran.out
    assert "Shop.first.result has no field 'paid' any more" in ran.out


@pytest.mark.parametrize("level", [8, 9])
def test_a_hook_that_is_always_asked_gets_a_typed_state_from_level_9_on(level):
    state, _ = written(files_of("typed"), level=level)
    hook = with_hook(
        "@migration(always=True)",
        "if 10 in old.attributes['tariffs']:",
        "    old.attributes['tariffs'] = [it.cents for it in old.attributes['orders']]",
        "    return old",
    )
    with deployed(files_of("typed", hook)) as cls:
        local, _ = restored(cls, state)
        assert local.machine.instance.tariffs == ([250, 30] if level == 9 else [10, 10])
        assert local.restored().machine.instance.tariffs == local.machine.instance.tariffs
        assert ("always=True" in rehearsal(state).out) == (level == 8)


def test_a_hook_that_would_convert_a_typed_state_at_each_restore_fails_the_trial():
    doubling = "old.attributes['tariffs'] = old.attributes['tariffs'] * 2", "return old"
    with pytest.raises(StateUnwritable, match="tariffs"):
        written(files_of("typed", with_hook("@migration(always=True)", *doubling)))
