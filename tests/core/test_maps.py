"""The persistent map: both implementations against a dict, and the core on that of immutables."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from importlib.util import find_spec, module_from_spec
from pathlib import Path

import pytest

from tests.helpers.releases import install_immutables
from trex_paxos.core import maps

FOLDER = Path(__file__).parent
SAME_HASH = 2**61 - 1
"""Integers that differ by it have the same hash."""


def map_in_python():
    """``Map`` as it is where ``immutables`` is not installed."""
    spec = find_spec(maps.__name__)
    module = module_from_spec(spec)
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "immutables", None)
        spec.loader.exec_module(module)
    assert module.Map.__module__ == maps.__name__
    return module.Map


both = pytest.mark.parametrize("make", [maps.Map, map_in_python()], ids=["installed", "python"])


@both
@pytest.mark.parametrize(
    "keys",
    [
        [f"key/{number}" for number in range(3000)],
        list(range(-1500, 1500)),
        [number << 20 for number in range(300)],
        [number * SAME_HASH for number in range(100)],
    ],
    ids=["texts", "integers", "integers with equal low bits", "equal hashes"],
)
def test_it_does_what_a_dict_does_and_no_version_ever_changes(make, keys):
    chance = random.Random(1)
    held, expected = make(), {}
    versions = [(held, {})]
    for share_deleted in (0.1, 0.9):  # it grows, then shrinks
        for turn in range(3 * len(keys)):
            key = chance.choice(keys)
            if key not in expected:
                with pytest.raises(KeyError):
                    held.delete(key)
            if key in expected and chance.random() < share_deleted:
                held = held.delete(key)
                del expected[key]
            elif key in expected or share_deleted < 0.5:
                held = held.set(key, turn)
                expected[key] = turn
            if turn % (len(keys) // 10) == 0:
                versions.append((held, expected.copy()))
    sizes = [len(expected) for _, expected in versions]
    assert max(sizes) > len(keys) // 2 > 2 * sizes[-1]
    for held, expected in versions:
        assert len(held) == len(expected)
        assert dict(held) == dict(held.items()) == expected
        assert sorted(held) == sorted(held.keys()) == sorted(expected)
        assert sorted(held.values()) == sorted(expected.values())
        for key in keys:
            assert held.get(key) == expected.get(key)
            assert held.get(key, "none") == expected.get(key, "none")
            assert (key in held) == (key in expected)


@both
def test_maps_are_equal_if_their_entries_are_however_they_came_about(make):
    entries = {f"key/{number}": number for number in range(500)}
    at_once = make(entries)
    one_by_one = make({"other": 0})
    for key, value in reversed(entries.items()):
        one_by_one = one_by_one.set(key, value)
    assert one_by_one != at_once
    one_by_one = one_by_one.delete("other")
    assert one_by_one == at_once == make(entries.items())
    assert one_by_one.set("key/7", 8) != at_once
    assert one_by_one.delete("key/7") != at_once


@both
def test_a_key_that_is_missing_is_an_error_and_repr_shows_the_entries(make):
    held = make({"a": 1})
    with pytest.raises(KeyError):
        held["b"]
    assert "Map({'a': 1})" in repr(held)


def test_the_map_of_immutables_is_used_where_it_is_installed():
    installed = find_spec("immutables") is not None
    assert maps.Map.__module__.startswith("immutables" if installed else maps.__name__)


@pytest.mark.full
def test_the_core_does_the_same_with_immutables(tmp_path):
    install_immutables(tmp_path)
    run = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider",
         "-k", "not with_immutables",
         *(FOLDER / f"test_{name}.py" for name in ("sessions", "snapshot", "maps")),
         *(FOLDER / "metadata" / f"test_{name}.py" for name in ("metadata", "ring"))],
        capture_output=True, text=True, cwd=FOLDER.parent.parent,
        env=os.environ | {"PYTHONPATH": str(tmp_path)},
    )  # fmt: skip
    assert run.returncode == 0, run.stdout + run.stderr
