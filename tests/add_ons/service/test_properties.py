"""For random classes and calls, a restored replica is the live one, or TRex says otherwise."""

import os
import pickle
import subprocess
import sys
from contextlib import suppress
from random import Random
from unittest.mock import patch

import pytest
from hypothesis import HealthCheck, Phase, example, given, note, settings
from hypothesis import strategies as st

from tests.add_ons.service.local import Local
from tests.add_ons.service.oracle import has_wrong_hook, seen
from tests.add_ons.service.programs import DELICATE, Program
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.calls import Returned
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service import ServiceError
from trex_paxos.service.snapshots import state, typed
from trex_paxos.service.snapshots.losses import Losses, StateLossError

pytestmark = pytest.mark.compatibility

HARMLESS = ("member_added", "field_added", "reordered")
"""The edits that a new version must be allowed."""


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    monkeypatch.setattr(typed, "PIECE_ITEMS", 3)


@pytest.fixture
def without_forks(monkeypatch):
    """The trial runs in this process, where the programs count the calls of their hooks. Thousands
    of trials with forks would also take minutes."""
    monkeypatch.setattr(state.StateWriter, "forks", False)
    monkeypatch.setattr(state.Template, "process", lambda _: None)


def use(program, module, local):
    """Give each attribute a value: as an argument, or made by a command."""
    for at, shape in enumerate(program.shapes):
        code = shape.value()
        note(f"a{at} = {code}")
        if shape.first or program.chance.random() < (0.8 if program.odd else 0.4):
            local("run", f"self.a{at} = {code}")
            continue
        value = eval(code, vars(module))
        if program.was_odd:  # it may be converted or refused
            with suppress(TypeError):
                local(f"put{at}", value)
            continue
        hooks = len(module.HOOKS)
        result = local(f"put{at}", value)
        assert seen(result) == seen(getattr(local.machine.instance, f"a{at}")) == seen(value)
        assert len(module.HOOKS) == hooks


def check_restore(seed, odd):
    program = Program(seed, odd=odd)
    note(program.source)
    module = program.module()
    live = Local(module.Shop, level=6)
    for _ in range(4):
        program.was_odd = False
        module.SHARED.clear()
        use(program, module, live)
        hooks = len(module.HOOKS)
        try:
            back = live.restored()
        except StateUnwritable:
            if program.was_odd:
                continue
            raise
        assert len(module.HOOKS) == hooks
        if not program.was_odd:
            live("peek")
        assert seen(back.machine.instance) == seen(live.machine.instance)
        assert back.snapshot() == live.snapshot()
        for _ in range(2):
            number = program.chance.randrange(100)
            assert back("poke", number) == live("poke", number)
        assert back.snapshot() == live.snapshot()


def check_wide(seed, odd, as_objects):
    """At feature level 7 every state comes back exactly, unless a class's own hooks are wrong."""
    program = Program(seed, odd=odd, is_wide=True, as_objects=as_objects)
    note(program.source)
    module = program.module()
    live = Local(module.Shop, level=7)
    for _ in range(3):
        program.was_odd = False
        module.SHARED.clear()
        use(program, module, live)
        hooks = len(module.HOOKS)
        try:
            back = live.restored()
        except StateUnwritable:
            if has_wrong_hook(live.machine.instance):
                continue
            raise
        assert len(module.HOOKS) == hooks
        if not program.was_odd:
            assert not live.machine.notices.texts
        assert seen(back.machine.instance, True) == seen(live.machine.instance, True)
        assert back.snapshot() == live.snapshot()
        number = program.chance.randrange(100)
        assert back("poke", number) == live("poke", number)
        if not has_wrong_hook(live.machine.instance):
            assert back.snapshot() == live.snapshot()


def delicate(seed):
    return Program(seed, odd=0.08, is_wide=True, as_objects=seed % 2)


def check_live_state(seed, written):
    """Adds to ``written`` what a new process needs, and what it should find."""
    program = delicate(seed)
    live = Local(program.module().Shop, level=7)
    for at, shape in enumerate(program.shapes):
        code = shape.value()
        for template in program.chance.choices(DELICATE, k=program.chance.randint(1, 3)):
            code = template.replace("@", code)
        live("run", f"self.a{at} = {code}")
    before = repr(seen(live.machine.instance, True))
    try:
        snapshot = live.snapshot()
    except StateLossError:
        # The loss is real: without the check, a new process gets a different state.
        with patch.object(Losses, "check"):
            written.append((seed, live.snapshot(), before, True))
    except StateUnwritable:
        assert has_wrong_hook(live.machine.instance), seed
    else:
        written.append((seed, snapshot, before, False))
    assert repr(seen(live.machine.instance, True)) == before, seed


def restore_all():
    """In the new process. Each program gets a new module, and so new singletons."""
    found = []
    for seed, snapshot in pickle.load(sys.stdin.buffer):
        back = Local(delicate(seed).module().Shop, level=7)
        back.machine.restore(snapshot)
        found.append(repr(seen(back.machine.instance, True)))
    pickle.dump(found, sys.stdout.buffer)


def check_versions(seed):
    """The live replica is one of the new version that has run all commands itself."""
    old, chance = Program(seed), Random(seed)
    if not old.places:
        return
    sort = chance.choice(sorted(set(old.places)))
    edit = chance.choice([at for at, each in enumerate(old.places) if each == sort])
    new = Program(seed, edit=edit)
    code = "\n".join(f"self.a{at} = {shape.value()}" for at, shape in enumerate(old.shapes))
    note(f"{old.source}\n# {new.edited}:\n{new.source}\n{code}")
    module = old.module()
    before = Local(module.Shop, level=6)
    before("run", code)
    snapshot, put = before.snapshot(), before.machine.service.methods["put0"]
    logged = None if old.shapes[0].first else put.encode_call([before.machine.instance.a0], {})
    try:
        cls = new.module().Shop
        live, back = Local(cls, level=6), Local(cls, level=6)
        back.machine.restore(snapshot)
    except StateError, ServiceError:
        if new.edited in HARMLESS:
            raise
        return
    assert isinstance(live.result("run", code), Returned)
    assert seen(back.machine.instance) == seen(live.machine.instance)
    if new.edited in HARMLESS:
        assert back.snapshot() == live.snapshot()
        if logged:  # the old version's call, in the log after the snapshot
            back.apply(logged)
            assert seen(back.machine.instance) == seen(live.machine.instance)


def for_seeds(check, count, *args):
    """The quick runs take the first seeds, and each long one tries other programs.

    ``derandomize`` would not fix the seeds: Hypothesis also draws constants from our code.
    """
    fixed = range(count if count < 1000 else 0)

    @settings(
        max_examples=count,
        database=None,
        deadline=None,
        phases=[Phase.explicit if fixed else Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(st.integers(0, 1 << 32))
    def run(seed):
        check(seed, *args)

    for seed in fixed:
        run = example(seed)(run)
    run()


def sizes(quick, many=20_000):
    long = pytest.param(many, marks=[pytest.mark.long, pytest.mark.computes], id="long")
    return pytest.mark.parametrize("count", [pytest.param(quick, id="quick"), long])


@pytest.mark.usefixtures("without_forks")
@sizes(60)
def test_what_is_supported_comes_back_without_an_alarm_or_a_hook(count):
    for_seeds(check_restore, count, 0.0)


@pytest.mark.usefixtures("without_forks")
@sizes(200)
def test_any_state_comes_back_the_same_or_raises_the_alarm(count):
    for_seeds(check_restore, count, 0.08)


@pytest.mark.usefixtures("without_forks")
@sizes(40)
@pytest.mark.parametrize("as_objects", [False, True], ids=["typed", "objects"])
def test_at_level_7_only_a_wrong_hook_is_refused_and_the_rest_comes_back_exactly(count, as_objects):
    for_seeds(check_wide, count, 0.08, as_objects)


@sizes(25, 1000)
def test_a_snapshot_never_changes_the_live_state_and_a_new_process_gets_it_unless_it_fails(count):
    written = []
    for_seeds(check_live_state, count, written)
    answer = subprocess.check_output(
        [sys.executable, "-c", f"from {__name__} import restore_all; restore_all()"],
        input=pickle.dumps([each[:2] for each in written]),
        env=os.environ | {"PYTHONHASHSEED": "random"},
    )
    for (seed, _, live, is_refused), back in zip(written, pickle.loads(answer), strict=True):
        assert (back != live) == is_refused, seed
    assert {each[-1] for each in written} == {False, True}


@pytest.mark.usefixtures("without_forks")
@sizes(130)
def test_a_new_version_reads_the_same_state_or_is_refused(count):
    for_seeds(check_versions, count)
