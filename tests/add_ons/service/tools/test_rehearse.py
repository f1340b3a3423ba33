"""`trex service rehearse` says what a start would do, and a refusal names the versions."""

from __future__ import annotations

import itertools
import json
import sys
from pathlib import Path

import msgspec
import pytest

from tests.add_ons.service.e2e.libraries import GUIDE
from tests.add_ons.service.groups import LocalGroup
from tests.add_ons.service.local import Local
from tests.core.monitoring.hashes import state_hash
from tests.helpers.command import Ran
from tests.helpers.readme import blocks
from trex_paxos.core.levels import ORIGIN_LEVEL
from trex_paxos.core.metadata.calls import joined_state, split_state
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.seed import SeedTail, encode_seed
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, encode_snapshot
from trex_paxos.service.calls.origin import Origin, decode_origin
from trex_paxos.service.definition.service import load_service

pytestmark = pytest.mark.compatibility

SHOP = """
import enum
from dataclasses import dataclass
from trex_paxos.service import StoredObject, command, migration

Size = enum.IntEnum("Size", "SMALL LARGE")

@dataclass
class Order:
    user: str

class Shop:
    orders: list[Order]

    def __init__(self):
        self.orders = []

    @command
    def order(self, name: str, count: int = 1) -> int:
        self.orders += [Order(name) for _ in range(count)]
        return len(self.orders)

    @command
    def pack(self, size: Size) -> None: ...
"""
HOOK = blocks("py", GUIDE)[0].partition("class Shop:\n")[2]
PYTHON = f"Python 3.{sys.version_info.minor}"
_numbers = itertools.count()


@pytest.fixture
def shop(tmp_path, monkeypatch):
    """Writes a version of the class with these edits, and returns its MODULE:CLASS."""
    monkeypatch.chdir(tmp_path)

    def shop(*edits, more=""):
        source, module = SHOP, f"rehearsed_{next(_numbers)}"
        for old, new in edits:
            assert old in source
            source = source.replace(old, new)
        (tmp_path / f"{module}.py").write_text(f"{source}\n{more}\n")
        monkeypatch.syspath_prepend(tmp_path)  # it also makes Python list the folder again
        return f"{module}:Shop"

    return shop


def with_orders(service, level=ORIGIN_LEVEL):
    local = Local(load_service(service), level)
    local("order", "a secret", 3)
    return local


def save(local, name="backup"):
    state = [local.snapshot()]
    snapshot = encode_snapshot(local.slot + 1, bytes(32), NOT_FORMED, NO_SESSIONS, state, None)
    Path(name).write_bytes(b"".join(encode_seed(snapshot, SeedTail())))


def rehearsed(service, *words, backup="backup"):
    ran = Ran("service", "rehearse", service, "--from", backup, "--json", *words)
    assert "secret" not in ran.out
    return ran.code, json.loads(ran.out)


def changes(found):
    return {(it["class"], it["attribute"], it["change"], it["objects"]) for it in found["changes"]}


@pytest.mark.parametrize("form", ["typed", "objects"])
def test_the_rename_of_the_guide_is_refused_then_listed_and_has_a_way_back(shop, form):
    form = ("class Shop:\n", f"class Shop:\n    state_form = {form!r}\n")
    rename = ("user: str", "owner: str")
    save(with_orders(old := shop(form)))
    code, found = rehearsed(old)
    assert (code, found["changes"], found["way_back"]) == (0, [], "yes")

    code, found = rehearsed(shop(form, rename), "--out", "next")
    assert (code, found["starts"]) == (1, False) and "user" in found["faults"][0]

    code, found = rehearsed(new := shop(form, rename, more=HOOK), "--out", "next")
    assert (code, found["way_back"]) == (0, "no")
    assert changes(found) == {("Order", "user -> owner", "renamed", 3)}
    shown = Ran("service", "rehearse", new, "--from", "backup").out
    assert "would start" in shown and "owner" in shown and "secret" not in shown

    assert rehearsed(old, backup="next")[0] == 1
    back = shop(form, more=HOOK.replace('"user", "owner"', '"owner", "user"'))
    assert rehearsed(back, backup="next")[0] == 0


@pytest.mark.parametrize(("level", "way_back", "code_back"), [(2, "until_raise", 0), (1, "no", 1)])
def test_the_way_back_from_an_added_field_is_as_predicted(shop, level, way_back, code_back):
    save(with_orders(old := shop()))
    new = shop(("user: str", "user: str\n    note: str = ''"), more=f"    level_known = {level}")
    code, found = rehearsed(new, "--out", "next")
    assert (code, found["way_back"]) == (0, way_back)
    assert changes(found) == {("Order", "note", "added", 3)}
    assert rehearsed(old, backup="next")[0] == code_back


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("def pack", "def wrap", "has no command pack any more"),
        ("size: Size", "", "no argument 'size' any more"),
        ("size: Size", "size: Size, box: int", "'box' of Shop.pack has no default"),
        ("count: int = 1", "count: int = 2", "the default of 'count' in Shop.order has changed"),
        ("SMALL LARGE", "TINY SMALL LARGE", "Size.SMALL is stored as 1"),
        ("@command\n    def pack", "@command(level=2)\n    def pack", "would need level 2"),
    ],
)
def test_code_that_would_misread_the_old_calls_needs_a_stop(shop, old, new, words):
    save(with_orders(shop()))
    code, found = rehearsed(edited := shop((old, new)))
    assert (code, found["starts"]) == (1, True)
    assert [words in text for text in found["calls"]] == [True]
    assert rehearsed(edited, "--after-stop")[0] == 0


def test_a_new_command_and_a_new_argument_with_a_default_need_no_stop(shop):
    save(with_orders(shop()))
    more = "    @command(level=2)\n    def close(self) -> None: print('hello')\nprint('imported')"
    assert rehearsed(shop(("size: Size", "size: Size, box: int = 0"), more=more))[0] == 0


def test_what_a_voter_would_refuse_is_no_success(shop):
    local = with_orders(shop(more="    level_known = 2"))
    local.apply(local.machine.service_level_command(2))
    save(local)
    unwritable = HOOK.replace("old.rename", "old.attributes['owner'] = open #")
    for service, words in {
        shop(): "is at level 2",
        shop(more="    level_known = 2\n    service_name = 'Other'"): "not to the service Other",
        shop(more="import missing"): "No module named 'missing'",
        shop(("user: str", "owner: str"), more=f"{unwritable}\n    level_known = 2"): "",
    }.items():
        code, found = rehearsed(service)
        assert (code, found["starts"]) == (1, False) and words in found["faults"][0]


def test_it_says_what_a_backup_cannot_show(shop):
    save(with_orders(service := shop(), ORIGIN_LEVEL - 1))
    assert "trex upgrade raise" in rehearsed(service)[1]["unchecked"][0]
    save(LocalGroup(name="a"), "a")
    save(LocalGroup(name="b"), "b")
    diaries = "tests.add_ons.service.groups:Diaries"
    assert "256 of the 256 buckets" in str(rehearsed(diaries, backup="b")[1]["unchecked"])
    assert "buckets" not in str(rehearsed(diaries, "--from", "a", backup="b")[1]["unchecked"])


def holding(value):
    """The edit for a class in the object form with one more attribute."""
    return "self.orders = []", f"self.orders, self.more = [], {value}"


OBJECTS = "    state_form = 'objects'\nfrom collections import defaultdict\n"
TO_DEFAULTDICT = """
    @migration(always=True)
    def migrate(old):
        if old.name == "Shop" and type(old.attributes["more"]) is dict:
            old.attributes["more"] = defaultdict(list, old.attributes["more"])
            return old
"""


@pytest.mark.parametrize("level", [ORIGIN_LEVEL - 1, ORIGIN_LEVEL])
def test_another_container_in_init_is_no_success_until_the_hook_converts_it(shop, level):
    save(with_orders(shop(holding("{}"), more=OBJECTS), level))
    new = holding("defaultdict(list)")
    code, found = rehearsed(shop(new, more=TO_DEFAULTDICT.replace("(always=True)", "") + OBJECTS))
    assert code == 1 and "Shop.more would stay a dict" in found["outdated"][0]
    assert "never asked" in str(found["warnings"]) and "plain dicts" in str(found["unchecked"])
    code, found = rehearsed(shop(new, more=TO_DEFAULTDICT + OBJECTS))
    assert (code, changes(found), found["warnings"]) == (0, {("Shop", "more", "changed", 1)}, [])


def test_a_command_may_have_replaced_a_container(shop):
    replacing = "return len(", "self.more = []; return len("
    save(with_orders(service := shop(holding("{}"), replacing, more=OBJECTS)))
    assert rehearsed(service)[0] == 0


def test_an_edited_closure_is_listed_and_one_with_swapped_variables_is_refused(shop):
    def with_lambda(variables, body):
        scale = f"def scale({variables}):\n    return lambda v: {body}"
        return shop(holding("scale(2, 3)"), more=OBJECTS + scale)

    save(with_orders(old := with_lambda("a, b", "v * a + b")))
    assert rehearsed(old)[1]["changes"] == []
    code, found = rehearsed(with_lambda("a, b", "v * a - b"))
    assert (code, changes(found)) == (0, {("scale.<locals>.<lambda>", "", "changed", 1)})
    code, found = rehearsed(with_lambda("b, a", "v * b + a"))
    assert code == 1 and "like the stored one" in found["faults"][0]


def test_out_overwrites_nothing(shop):
    ran = Ran("service", "rehearse", shop(), "--from", __file__, "--out", __file__)
    assert ran.code == 2 and "needs a new file" in ran.err


def test_a_snapshot_names_its_origin_from_level_8_on_and_replicas_do_not_compare_that(shop):
    below = with_orders(service := shop(), 7)
    assert split_state(below.snapshot())[0].origin == b""
    head, metadata, own = split_state(with_orders(service).snapshot())
    assert decode_origin(head.origin).versions == {"Python": PYTHON.split()[1]}

    def hashed(**fields):
        chunks = joined_state(msgspec.structs.replace(head, **fields), [metadata], [own])
        return state_hash(NO_SESSIONS, chunks)

    assert hashed() == hashed(origin=Origin({"Python": "3.2"}).encode()) != hashed(time_ms=1)


@pytest.mark.parametrize(
    ("origin", "words"),
    [
        (Origin({"Python": "3.2"}).encode(), f"with Python 3.2, and this program has {PYTHON}"),
        (b"", f"does not name the versions that wrote it, and this program has {PYTHON}"),
        (b"\xc1damaged", "does not name the versions"),
    ],
)
def test_an_origin_stops_no_start_and_stands_in_each_refusal(shop, origin, words):
    head, metadata, own = split_state(with_orders(service := shop()).snapshot())
    head = msgspec.structs.replace(head, origin=origin)
    data = b"".join(joined_state(head, [metadata], [own]))
    Local(load_service(service)).machine.restore(data)
    with pytest.raises(StateError, match=f"{words}.*`trex service rehearse`"):
        Local(load_service(shop(("user: str", "owner: str")))).machine.restore(data)
