"""A new version of a class reads old objects as they were meant, or does not start."""

import textwrap

import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.versions import SHOP, upgraded, version  # noqa: F401
from trex_paxos.core.metadata.state import StateError

pytestmark = pytest.mark.compatibility

# ruff: noqa: F811 - the fixture is imported

DATA = "@dataclass\nclass It:\n    a: int\n"
ROW = "class It(NamedTuple):\n    a: int\n"
PLAIN = "class It:\n    def __init__(self, a):\n        self.a = a\n"
ENUM = "class It(enum.Enum):\n    A = 1\n    B = 2\n"
RENAMING = """
    def __setstate__(self, old):
        self.b = old.get("b", old.get("a"))
"""
SETSTATE = """
def __setstate__(self, stored):
    if isinstance(stored, tuple):  # Python gives __slots__ as the second of two dicts
        stored = (stored[0] or {}) | stored[1]
    for name, value in stored.items():
        object.__setattr__(self, "owner" if name == "user" else name, value)
"""
"""As the guide of 0.3.0 had it."""
KEYS = "def It(n):\n    return [{}, {}][n]\n"


@pytest.mark.parametrize(
    ("old", "new", "read", "expected"),
    [
        (DATA, DATA + "    b: list = field(default_factory=list)\n", "b", []),
        (
            DATA,
            DATA.replace("class\n", "class(slots=True, frozen=True)\n") + "    b: int = 5\n",
            "b",
            5,
        ),
        (ROW, ROW + "    b: int = 5\n", "b", 5),
        (PLAIN, PLAIN + "        self.b = 5\n    b = 5\n", "b", 5),
        (PLAIN, PLAIN.replace(".a", ".b") + RENAMING, "b", 1),
        (ENUM, ENUM.replace("1", "3").replace("2", "1"), "name", "A"),
    ],
)
def test_what_may_change(version, old, new, read, expected):
    assert getattr(upgraded(version, old, new, "self.held = It(1)").held, read) == expected


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        (DATA, "", "shop defines no class or function It"),
        (DATA, DATA.replace(" a:", " b:"), "It has no attribute 'a' any more"),
        (DATA, DATA + "    b: int\n", r"lack the new attribute It\.b"),
        (DATA, DATA + "    b: object = field(default_factory=uuid.uuid4)\n", "differs each time"),
        (DATA, ROW, "another base class"),
        (ROW + "    b: int = 0\n", "class It(NamedTuple):\n b: int\n a: int\n", "by position"),
        (PLAIN, PLAIN + "        self.b = 5\n", r"lack the new attribute It\.b.*@migration"),
        (PLAIN, PLAIN.replace(".a", ".b"), "no attribute 'a' any more.*@migration"),
        (PLAIN, PLAIN + "        self.b = 5\n    __slots__ = 'a', 'b'\n", "lack the new"),
        (ENUM, ENUM.replace("A", "C"), "It has no member A any more"),
        (KEYS.format("lambda x: x.a", "lambda x: x.b"), KEYS.format("lambda x: x.c", 0), "no func"),
    ],
)
def test_what_would_be_misread_stops_the_start(version, old, new, words):
    with pytest.raises(StateError, match=words):
        upgraded(version, old, new, "self.held = It(1)")


@pytest.mark.parametrize("slots", ["", "    __slots__ = ('a',)\n"])
def test_a_rename_by_setstate_works_and_the_old_version_refuses_the_new_snapshot(version, slots):
    old = PLAIN.replace(".a", ".user") + slots.replace("'a'", "'user'")
    new = old.replace("user", "owner") + textwrap.indent(SETSTATE, "    ") + "\n"
    for writer in (old, new):
        held = upgraded(version, writer, new, "self.held = It(1)").held
        assert held.owner == 1 and not hasattr(held, "user")
    with pytest.raises(StateError, match="'owner'"):
        upgraded(version, new, old, "self.held = It(1)")


HALF, WHOLE, NONE = (f"lambda x: x * {factor}" for factor in (0.5, 1, 0))


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        ((WHOLE, HALF), (HALF, WHOLE), 50),
        ((WHOLE, HALF), (NONE, "lambda x: x + 0.5", WHOLE, HALF), 50),
        ((HALF,), (HALF, NONE), 50),
        ((NONE, HALF), (HALF,), 50),
        ((HALF,), (WHOLE,), 100),
    ],
)
def test_a_stored_lambda_is_known_by_its_code_unless_it_is_alone(version, old, new, expected):
    sources = (f"def It():\n    return [{', '.join(each)}]\n" for each in (old, new))
    assert upgraded(version, *sources, "self.held = It()[-1]").held(100) == expected


def with_init(lines):
    return SHOP.replace("self.held = None", lines)


def test_a_new_attribute_of_the_service_may_hold_an_old_one(version):
    shops = with_init("self.held = []"), with_init("self.held = []; self.view = It(self.held)")
    shop = upgraded(version, PLAIN, PLAIN, "self.held.append(1)", shops)
    assert shop.view.a is shop.held == [1]


def test_an_attribute_that_a_command_has_added_or_deleted_stays_so(version):
    shop = upgraded(version, "", "", "del self.held; self.later = 1")
    assert vars(shop) == {"later": 1}


def test_a_renamed_attribute_of_the_service_stops_the_start(version):
    with pytest.raises(StateError, match="no attribute 'held' any more"):
        upgraded(version, "", "", "self.held = 1", (SHOP, with_init("self.kept = None")))


TYPED = SHOP.replace('state_form = "objects"', "held: list[It] | None")
BOTH = SHOP.replace('"objects"', '"objects"\n    held: list[It] | None')


@pytest.mark.parametrize("shops", [(TYPED, BOTH), (BOTH, TYPED), (SHOP, TYPED)])
def test_a_service_may_change_its_form(version, shops):
    source = DATA + "    def __post_init__(self):\n        self.z, self.y = 1, 2\n"
    old = version(source, shops[0])
    old("run", "self.held = [It(1)]")
    data, back = old.snapshot(), version(source, shops[1])
    back.machine.restore(data)
    live = Local(back.machine.service.cls, level=7)
    live("run", "self.held = [It(1)]")
    assert vars(back.machine.instance.held[0]) == {"a": 1, "y": 2, "z": 1}
    assert back.snapshot() == live.snapshot(), "a replica's history must not show"


def test_the_annotations_must_stay_until_a_snapshot_has_objects(version):
    with pytest.raises(StateError, match="Keep the annotations until each voter has written"):
        upgraded(version, DATA, DATA, "self.held = [It(1)]", (TYPED, SHOP))
