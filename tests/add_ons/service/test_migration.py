"""The hook for a change of shape, in both forms of the state, and the refusals that lead to it."""

import re

import pytest

from tests.add_ons.service.groups import BUCKET, KEY, LocalGroup
from tests.add_ons.service.versions import SHOP, upgraded, version, with_hook  # noqa: F401
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.commands import LevelRaise, encode_command
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service import ServiceError
from trex_paxos.service.snapshots.changes.record import Change, recording

pytestmark = pytest.mark.compatibility

# ruff: noqa: F811 - the fixture is imported


def typed(annotation, name="held"):
    shop = SHOP.replace('state_form = "objects"', f"held: {annotation} | None")
    return shop.replace("held", name)


def shops_for(form, old="list[It]", new=None):
    if form == "objects":
        return SHOP, SHOP
    return typed(old), typed(new or old)


def same_as_new(version, old, new, codes, shops, hook):
    """A migrated replica must have the bytes of one that ran the new code from the start."""
    before = version(old, shops[0])
    before("run", codes[0])
    data = before.snapshot()
    with pytest.raises(StateError, match="@migration"):
        version(new, shops[1]).machine.restore(data)
    after = version(new, with_hook(hook, shops[1]))
    with recording() as changes:
        after.machine.restore(data)
    live = type(after)(after.machine.service.cls, level=7)
    live("run", codes[-1])
    assert after.snapshot() == live.snapshot()
    return changes


both_forms = pytest.mark.parametrize("form", ["objects", "typed"])
DATA = "@dataclass\nclass It:\n    user: str\n    cents: int = 0\n"
OWNED = DATA.replace("user", "owner")
PLAIN = "class It:\n    def __init__(self, user):\n        self.user, self.cents = user, 0\n"
ANN = "self.held = [It('ann'), It('bob')]"
RENAME = 'old.rename("user", "owner")\nreturn old'
FIELDS = "    user: str\n    cents: int = 0\n"


@both_forms
@pytest.mark.parametrize(
    "head",
    [
        "@dataclass\nclass It:",
        "@dataclass(frozen=True, slots=True)\nclass It:",
        "class It(NamedTuple):",
        "class It(msgspec.Struct, tag=True):",
        "class It(msgspec.Struct, array_like=True, tag=True):",
    ],
)
def test_a_field_is_renamed(version, form, head):
    old = f"{head}\n{FIELDS}"
    changes = same_as_new(
        version, old, old.replace("user", "owner"), [ANN], shops_for(form), RENAME
    )
    assert changes == {Change("renamed", "It", "user -> owner"): 2}


@both_forms
def test_a_field_of_a_model_is_renamed_and_stays_set_or_unset(version, form):
    old = "class It(pydantic.BaseModel):\n    user: str = ''\n    cents: int = 0\n"
    codes = [f"self.held = [It({name}='ann'), It(cents=5)]" for name in ("user", "owner")]
    same_as_new(version, old, old.replace("user", "owner"), codes, shops_for(form), RENAME)


@both_forms
@pytest.mark.parametrize(
    ("new", "hook"),
    [
        (OWNED, 'return It(old.attributes.pop("user"), old.attributes["cents"])'),
        (DATA.replace("    cents: int = 0\n", ""), 'del old.attributes["cents"]\nreturn old'),
        (DATA.replace(" = 0", " = 0\n    id: str = field(default_factory=next_id)"), None),
    ],
)
def test_other_changes_of_fields(version, form, new, hook):
    codes = [ANN]
    if hook is None:
        new = "next_id = lambda: uuid.uuid4().hex\n" + new
        hook = 'old.attributes["id"] = old.attributes["user"]\nreturn old'
        codes.append("self.held = [It(name, 0, name) for name in ('ann', 'bob')]")
    same_as_new(version, DATA, new, codes, shops_for(form), hook)


@pytest.mark.parametrize("line", ["", '\n    state_form = "objects"'])
@pytest.mark.parametrize("cls", ["Decimal", "float"])
def test_a_field_gets_another_type(version, line, cls):
    shop = typed("list[It]").replace("| None", f"| None{line}")
    codes = ["self.held = [It('ann', 250)]", f"self.held = [It('ann', {cls}('2.5'))]"]
    hook = f'old.attributes["cents"] = {cls}(old.attributes["cents"]) / 100\nreturn old'
    same_as_new(version, DATA, DATA.replace("int", cls), codes, (shop, shop), hook)


@both_forms
@pytest.mark.parametrize(
    "hook", ["old.cls = Sale\nreturn old", "return Sale(**old.attributes)"], ids=["cls", "new"]
)
def test_a_class_is_renamed(version, form, hook):
    other = "@dataclass\nclass Gift:\n    to: str\n"
    code = "self.held = [Gift('x'), It('ann', 5)]"
    shops = shops_for(form, "list[Gift | It]", "list[Gift | Sale]")
    codes, new = [code, code.replace("It", "Sale")], DATA.replace("It", "Sale")
    same_as_new(version, DATA + other, new + other, codes, shops, hook)


@both_forms
def test_a_member_of_an_enum_is_gone(version, form):
    old = "class It(enum.Enum):\n    OPEN = 1\n    HELD = 2\n    DONE = 3\n"
    new = "class It(enum.Enum):\n    OPEN = 1\n    DONE = 2\n"
    hook = 'return {"HELD": It.OPEN, "DONE": It.DONE}[old.member]'
    codes = ["self.held = list(It)", "self.held = [It.OPEN, It.OPEN, It.DONE]"]
    same_as_new(version, old, new, codes, shops_for(form), hook)
    shop, hooked = shops_for(form, "dict[It, int]")
    code = "self.held = {It.OPEN: 1, It.HELD: 2}"
    with pytest.raises(StateError, match="would be lost"):
        upgraded(version, old, new, code, (shop, with_hook(hook, hooked)))


MANY = "tuple[dict[str, It], deque[It], set[Decimal], datetime, Path, bytes, float, list[int]]"
MANY_VALUES = """self.held = (
    {'a': It('ann')}, deque([It('bob')], 3), {Decimal('1.50')},
    datetime(2020, 1, 1, tzinfo=ZoneInfo('Asia/Tokyo')), Path('a/b'), b'x', 1, [1 << 70])"""


@both_forms
def test_an_attribute_of_the_service_is_renamed_with_a_field_within_it(version, form):
    old, new = shops_for(form, MANY)
    hook = f'old.rename("held", "kept")\n{RENAME}'
    codes = [MANY_VALUES, MANY_VALUES.replace("held", "kept")]
    changes = same_as_new(version, DATA, OWNED, codes, (old, new.replace("held", "kept")), hook)
    assert changes[Change("renamed", "Shop", "held -> kept")] == 1


def test_a_large_attribute_moves_into_a_new_object(version):
    box = "@dataclass\nclass Box:\n    things: list[It]\n"
    hook = 'old.attributes["box"] = Box(old.attributes.pop("held"))\nreturn old'
    things = "[It(str(n)) for n in range(1001)]"
    codes = [f"self.held = {things}", f"self.box = Box({things})"]
    same_as_new(version, DATA, DATA + box, codes, (typed("list[It]"), typed("Box", "box")), hook)


NODE = """
class It:
    def __init__(self, user, group):
        self.user = user
        self.group = group
        self.best = self
        group.append(self)
"""
RING = "g = []; a, b = It('ann', g), It('bob', g); a.best = b; b.best = a; self.held = [a, b, g]"


@pytest.mark.parametrize("name", ["It", "Moved"])
def test_shared_objects_and_cycles_stay_as_they_are(version, name):
    new = NODE.replace("user", "owner").replace("It", name)
    hook = f'assert len(old.attributes["group"]) == 2\nold.cls = {name}\n{RENAME}'
    same_as_new(version, NODE, new, [RING, RING.replace("It", name)], (SHOP, SHOP), hook)


def test_equal_values_do_not_become_one_object_when_their_class_is_no_longer_frozen(version):
    old = DATA.replace("dataclass", "dataclass(frozen=True)")
    shop = upgraded(version, old, DATA, "self.held = [(It('a'),), (It('a'),), (It('a'), 1)]")
    assert [row[0] for row in shop.held] == [type(shop.held[0][0])("a")] * 3
    assert len({id(row[0]) for row in shop.held}) == 3


def test_a_container_of_the_user_s_keeps_its_items(version):
    old = "class It(defaultdict):\n    def __init__(self):\n        super().__init__(list)\n"
    old += "        self.user = 1\n"
    code = "self.held = It(); self.held['a'].append(1)"
    new = old.replace("user", "owner")
    same_as_new(version, old, new, [code], (SHOP, SHOP), RENAME)
    hook = "old.attributes.clear()\nreturn It()"
    with pytest.raises(StateError, match="without the items of It"):
        upgraded(version, old, new, code, (SHOP, with_hook(hook)))


def test_a_class_with_copy_hooks_gains_an_attribute(version):
    hooks = "    def __setstate__(self, state):\n        vars(self).update(state)\n"
    new = PLAIN.replace("(self, user):", "(self, user):\n        self.final = []")
    hook = 'old.attributes["final"] = []\nreturn old'
    same_as_new(version, PLAIN + hooks, new + hooks, [ANN], (SHOP, SHOP), hook)


def test_what_is_gone_may_be_dropped_with_its_attribute_but_not_kept(version):
    old = "class Help: pass\n" + PLAIN + "        self.more = [Help(), Help, lambda: 1]\n"
    hook = 'if old.name == "It":\n    del old.attributes["more"]\n    return old'
    same_as_new(version, old, PLAIN, [ANN], (SHOP, SHOP), hook)
    with pytest.raises(StateError, match="defines no class or function Help, and the @migration"):
        upgraded(version, old, PLAIN, ANN + "; self.held += [Help()]", (SHOP, with_hook(hook)))


def test_a_stored_function_is_renamed(version):
    codes = ["self.held = [half]", "self.held = [halved]"]
    hook = 'if (old.kind, old.name) == ("name", "half"):\n    return halved'
    same_as_new(version, "def half(): ...\n", "def halved(): ...\n", codes, (SHOP, SHOP), hook)


@both_forms
@pytest.mark.parametrize(
    ("hook", "words"),
    [
        ("return None", "It has no .* 'user' any more, and the @migration function returns None"),
        ("return old", "'user' any more, and the @migration function leaves it so"),
        ('old.rename("user", "ownr")\nreturn old', "leaves it so"),
        ('del old.attributes["user"]\nreturn old', r"lack the new \w+ It\.owner"),
        ('return It(old.attributes.pop("user"))', r"without the stored It\.cents"),
        ("return 1 / 0", "raises ZeroDivisionError"),
        (f"current.time\n{RENAME}", "raises RuntimeError"),
        (f"time.time()\n{RENAME}", "calls time.time at"),
        (f"uuid.uuid4()\n{RENAME}", "calls uuid.uuid4 at"),
        (f'old.attributes["cents"] = next(COUNT)\n{RENAME}', "another result each time"),
        (f'old.attributes["cents"] = iter([])\n{RENAME}', r"\.cents"),
    ],
)
def test_a_wrong_hook_stops_the_start(version, form, hook, words):
    old, new = shops_for(form)
    source = f"COUNT = itertools.count()\n{OWNED}"
    with pytest.raises(StateError, match=words):
        upgraded(version, DATA, source, "self.held = [It('a', 5)]", (old, with_hook(hook, new)))


@both_forms
def test_a_misspelt_new_name_does_not_empty_the_service(version, form):
    old, new = shops_for(form)
    new = with_hook('old.rename("held", "kpet")\nreturn old', new.replace("held", "kept"))
    with pytest.raises(StateError, match="'kpet' any more, and the @migration function leaves"):
        upgraded(version, DATA, DATA, ANN, (old, new))


@both_forms
def test_the_hook_is_not_asked_for_what_fits(version, form):
    old, new = shops_for(form)
    with recording() as changes:
        source = DATA + "    note: str = ''\n"
        shop = upgraded(version, DATA, source, ANN, (old, with_hook("1 / 0", new)))
    assert shop.held[1].user == "bob"
    assert changes == {Change("added", "It", "note"): 2}


@both_forms
def test_the_example_in_a_refusal_works(version, form):
    old, new = shops_for(form)
    with pytest.raises(
        StateError, match=r"It.* 'user' any more|'user' any more, which It"
    ) as refusal:
        upgraded(version, DATA, OWNED, ANN, (old, new))
    line = re.findall(r"@migration, as in `(.*?)`", str(refusal.value))[0]
    assert upgraded(version, DATA, OWNED, ANN, (old, with_hook(line, new))).held[0].owner == "ann"


@both_forms
def test_old_code_does_not_take_a_rename_for_an_addition_and_its_hook_leads_back(version, form):
    old, _ = shops_for(form)
    new, code = old.replace("held", "kept") + "    level_known = 2\n", ANN.replace("held", "kept")
    with pytest.raises(StateError, match="no attribute 'kept'"):
        upgraded(version, DATA, DATA, code, (new, old))
    back = with_hook('old.rename("kept", "held")\nreturn old', old)
    assert len(upgraded(version, DATA, DATA, code, (new, back)).held) == 2


@both_forms
def test_a_bucket_is_migrated_when_it_moves_and_when_its_group_restarts(version, form):
    old, _ = shops_for(form)
    old = old.replace("@command", '@command(key="name")').replace("code:", "name: str, code:")
    source = LocalGroup(version(DATA, old).machine.service.cls, "a")
    source.apply(encode_command(LevelRaise(7)))
    source("run", KEY, ANN)
    data = source.snapshot()
    epoch = source.place.epoch
    source.step("freeze", epoch, to="b")
    parts = source.parts(epoch)
    new = with_hook(f'old.rename("held", "kept")\n{RENAME}', old.replace("held", "kept"))
    cls = version(OWNED, new).machine.service.cls
    restarted, target = LocalGroup(cls), LocalGroup(cls, "b")
    restarted.machine.restore(data)
    target.apply(encode_command(LevelRaise(7)))
    for part in parts:
        target.step("install", epoch, part)
    for group in (restarted, target):
        assert [each.owner for each in group.held.instances[BUCKET].kept] == ["ann", "bob"]


@pytest.mark.parametrize(
    ("lines", "words"),
    [
        ("    @migration\n    def one(self, old): ...\n", "one argument and no self"),
        ("    @migration\n    def a(old): ...\n    @migration\n    def b(old): ...\n", "a and b"),
    ],
)
def test_a_service_has_one_static_hook(version, lines, words):
    with pytest.raises(ServiceError, match=words):
        version("", SHOP + lines)


# --- attributes that the new code would not see ---------------------------------------------

GETTER = "    @property\n    def user(self):\n        return self._user\n"
SETTER = "    @user.setter\n    def user(self, value):\n        self._user = value\n"
LATER = "class It:\n    def __init__(self, user):\n        self.set(user)\n"
LATER += "    def set(self, name):\n        self.user = name\n"
STATIC = SHOP.replace('exec(code, globals(), {"self": self})', "self.held = [It('ann')]")


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        (PLAIN, PLAIN.replace("self.user", "self._user") + GETTER, "property It.user hides"),
        (PLAIN, PLAIN + GETTER + SETTER, "property It.user hides"),
        (PLAIN, "class It:\n    __slots__ = ('cents',)\n", "no slot for the stored attribute"),
        (PLAIN, "class It:\n    cents = 0\n    def user(self): self.user()\n", "'user' any more"),
        (LATER, LATER.replace("self.user", "self.owner"), "no attribute 'user' any more"),
    ],
)
def test_an_attribute_that_an_object_would_not_see_stops_the_start(version, old, new, words):
    with pytest.raises(StateError, match=words):
        upgraded(version, old, new, "", (STATIC, STATIC))


def test_the_hook_moves_an_attribute_behind_its_property(version):
    hook = 'old.rename("user", "_user")\nreturn old'
    same_as_new(version, PLAIN, PLAIN + GETTER + SETTER, [ANN], (SHOP, SHOP), hook)


@both_forms
def test_an_attribute_that_the_service_would_not_see_stops_the_start(version, form):
    old, _ = shops_for(form)
    new = old.replace("held", "_held") + GETTER.replace("user", "held")
    with pytest.raises(StateError, match=r'held.*old\.rename\("held", '):
        upgraded(version, DATA, DATA, ANN, (old, new))


@pytest.mark.parametrize(
    "more",
    [
        "    def __setstate__(self, stored):\n        self.kept = self.items = stored['items']\n",
        "    def forgotten(self):\n        return self.items\n",
        with_hook("return old.items", ""),
    ],
)
def test_a_name_that_only_remains_in_the_code_does_not_keep_a_renamed_attribute(version, more):
    shops = SHOP.replace("held", "items"), SHOP.replace("held", "kept") + more
    with pytest.raises(StateError, match="Shop has no attribute 'items' any more"):
        upgraded(version, "", "", "self.items = 1", shops)


def test_an_attribute_beside_the_fields_that_a_property_hides_stops_the_start(version):
    old = DATA + "    def __post_init__(self):\n        self.tag = 1\n"
    new = old.replace("tag", "_tag") + GETTER.replace("user", "tag")
    hook = 'old.rename("tag", "_tag")\nreturn old'
    same_as_new(version, old, new, [ANN], shops_for("typed"), hook)


OWN_ENTRY = """
class Checked:
    def __set_name__(self, owner, name): self.name = name
    def __get__(self, it, owner=None): return self if it is None else vars(it)[self.name]
    def __set__(self, it, value): vars(it)[self.name] = value
"""


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (PLAIN.replace(", self.cents = user, 0", " = user"), LATER),
        (LATER, PLAIN.replace(", self.cents = user, 0", " = user")),
        (PLAIN, OWN_ENTRY + PLAIN + "    user = Checked()\n"),
        (PLAIN, PLAIN + "    __slots__ = ('user', 'cents')\n"),
    ],
)
def test_a_harmless_refactoring_is_accepted(version, old, new):
    assert upgraded(version, old, new, "", (STATIC, STATIC)).held[0].user == "ann"


def test_an_unchanged_class_takes_attributes_that_only_data_names(version):
    source = LATER + "    def close(self):\n        self.closed = True\n"
    assert upgraded(version, source, source, ANN + "; self.held[0].extra = 1").held[0].extra == 1


# --- a __setstate__ that a class has got since ----------------------------------------------

OTHER_KEYS = """
    def __getstate__(self):
        return {"u": self.user, "c": self.cents}
    def __setstate__(self, state):
        self.user, self.cents = state.get("u"), state.get("c", 0)
"""


def hinted(version, old, new, code, shops, words):
    """The instance after the hook that the refusal with these ``words`` suggests."""
    with pytest.raises(StateError, match=words) as refusal:
        upgraded(version, old, new, code, shops)
    line = re.findall(r"@migration, as in `(.*?)`", str(refusal.value))[0]
    return upgraded(version, old, new, code, (shops[0], with_hook(line, shops[1])))


def test_a_new_setstate_that_expects_other_keys_does_not_wipe_the_objects(version):
    shop = hinted(version, PLAIN, PLAIN + OTHER_KEYS, ANN, (SHOP, SHOP), "would lose user")
    assert [each.user for each in shop.held] == ["ann", "bob"]


@pytest.mark.parametrize(
    ("line", "action"),
    [
        ("self.user, self.cents = state['user'].title(), state['cents']", "converted"),
        ("self.cents, self.all = 0, list(state.values())", "converted"),
        ("vars(self).update({k: v for k, v in state.items() if k not in GONE})", "dropped"),
    ],
)
def test_what_a_new_setstate_does_on_purpose_is_recorded(version, line, action):
    new = f"GONE = ('user',)\nclass It:\n    def __setstate__(self, state):\n        {line}\n"
    if "title" in line:
        new += "    def __init__(self):\n        self.user = self.cents = 0\n"
    else:
        new += "    cents = user = 0\n"
    with recording() as changes:
        upgraded(version, PLAIN, new, ANN)
    assert changes == {Change(action, "It", "user"): 2}


# --- what does not look unfit ---------------------------------------------------------------


def always(lines):
    return with_hook(lines).replace("@migration", "@migration(always=True)")


def test_a_hook_that_is_always_asked_converts_plain_dicts_once(version):
    hook = """held = old.attributes["held"]
if held and type(held[0]) is dict:
    old.attributes["held"] = [It(**each) for each in held]
    return old"""
    before = version("")
    before("run", "self.held = [{'user': 'ann'}]")
    data, after = before.snapshot(), version(DATA, always(hook))
    with recording() as changes:
        after.machine.restore(data)
        after.machine.restore(after.snapshot())
    assert after.machine.instance.held[0].user == "ann"
    assert changes == {Change("migrated", "Shop", "held"): 1}


def test_a_hook_that_would_convert_at_each_restore_fails_the_trial(version):
    shop = version(
        "", always('old.attributes["held"] = (old.attributes["held"] or 0) * 2 or None\nreturn old')
    )
    shop("run", "self.held = 1")
    with pytest.raises(StateUnwritable, match="held"):
        shop.snapshot()


# --- the advice in a refusal ----------------------------------------------------------------

GIFT = "@dataclass\nclass Gift:\n    to: str\n"
ENUM = "It = enum.Enum('It', 'NEW PAID')\n"


@pytest.mark.parametrize(
    ("old", "new", "value", "words"),
    [
        (ENUM, ENUM.replace("NEW PAID", "PAID NEW"), "It.NEW", "It.NEW is stored as 1"),
        (f"class It(NamedTuple):\n{FIELDS}", DATA, "It('ann')", "another kind of class"),
        (DATA, DATA.replace("It", "Sale"), "It('ann')", "Unless you have renamed It"),
    ],
)
def test_the_example_for_a_changed_class_works(version, old, new, value, words):
    types = ("list[It | Gift]", "list[Sale | Gift]") if "Sale" in new else ("list[It]",)
    shops = shops_for("typed", *types)
    (found,) = hinted(version, old + GIFT, new + GIFT, f"self.held = [{value}]", shops, words).held
    assert (found.name if old == ENUM else found.user) in ("NEW", "ann")


@both_forms
def test_a_refusal_does_not_guess_among_several_names(version, form):
    with pytest.raises(StateError, match="gone: user, cents; new: owner, price"):
        upgraded(version, DATA, OWNED.replace("cents", "price"), ANN, shops_for(form))
