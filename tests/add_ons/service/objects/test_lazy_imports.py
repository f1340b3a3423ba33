"""A constant keeps its identity if it is imported with ``lazy``."""

import sys

import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.test_edits import deployed, restored

SHOP = """
from trex_paxos.service import command, query
{imports}

class Shop:
    {form}
    state_packages = {listed}
    def __init__(self):
        self.held = []
    @command
    def keep(self) -> None:
        self.held.append({constant})
    @query
    def is_kept(self) -> bool:
        return self.held[0] is {constant}
"""
MARKET = {
    "market/__init__.py": "lazy from market.marks import MISSING\nlazy from market import heavy\n",
    "market/marks.py": "class Mark: ...\nMISSING, MARK = object(), Mark()\n",
    "market/heavy.py": "",
    "market/broken.py": "raise RuntimeError('no device')\n",
}


def shop(imports, constant, listed=(), form="state_form = 'objects'"):
    source = SHOP.format(imports=imports, constant=constant, listed=listed, form=form)
    return deployed({"store.py": source, **MARKET})


def is_kept_after_a_restart(*arguments, **options):
    with shop(*arguments, **options) as cls:
        local = Local(cls, 9)
        local("keep")
        state = local.snapshot()
    with shop(*arguments, **options) as cls:
        return restored(cls, state)[0]("is_kept")


@pytest.mark.parametrize(
    ("imports", "constant", "listed"),
    [
        ("lazy from market.marks import MISSING", "MISSING", ()),
        ("lazy from market import marks", "marks.MISSING", ()),
        ("lazy import market", "market.MISSING", ()),
        ("import market", "market.MISSING", ()),
        ("__lazy_modules__ = ['market.marks']\nfrom market.marks import MISSING", "MISSING", ()),
        ("lazy from market.marks import MARK", "MARK", ("market.marks",)),
        ("lazy import market.marks", "market.marks.MARK", ("market.marks",)),
    ],
)
def test_a_constant_keeps_its_identity(imports, constant, listed):
    assert is_kept_after_a_restart(imports, constant, listed)


def test_a_lazy_import_that_fails_stops_no_replica():
    imports = "lazy import absent\nlazy from market import broken, MISSING"
    assert is_kept_after_a_restart(imports, "MISSING")


def test_what_the_service_does_not_use_of_a_library_stays_lazy():
    with shop("import market", "market.MISSING") as cls:
        Local(cls, 9)
        assert "market.marks" in sys.modules and "market.heavy" not in sys.modules
