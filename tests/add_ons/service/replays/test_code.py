"""The fingerprint of a user's code: which edits count, and against which run."""

import sys
import types

import pytest

from trex_paxos.runtime.interpreter.code_fingerprint import CodeHistory, changed_parts, code_of

FILES = {
    "mall/__init__.py": "",
    "mall/fees.py": "FEE = 5\n",
    "mall/unused.py": "X = 1\n",
    "mall_tax.py": "def tax(): return 1\n",
    "site-packages/mall_library.py": "X = 1\n",
    "mall/till.py": """
import json
import mall_library
from .fees import FEE

class Till:
    def pay(self):
        import mall_tax
        return FEE + mall_tax.tax()

    def clear(self): return 0
""",
}


@pytest.fixture
def edited(tmp_path, monkeypatch):
    """Gives the class after one text in its files is replaced. They are never imported."""
    module = types.ModuleType("mall.till")
    module.__file__ = str(tmp_path / "mall/till.py")
    monkeypatch.setitem(sys.modules, "mall.till", module)

    def edit(old="\0", new=""):
        for name, text in FILES.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(text.replace(old, new))
        return type("Till", (), {"__module__": "mall.till"})

    edit()
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    return edit


@pytest.mark.parametrize(
    ("old", "new", "parts"),
    [
        ("return 0", "return 1", {"mall.till.Till.clear"}),
        ("def clear", "def wipe", {"mall.till.Till.clear", "mall.till.Till.wipe"}),
        ("class Till:", "class Till(dict):", {"mall.till.Till"}),
        ("FEE = 5", "FEE = 6", {"mall.fees"}),
        ("FEE = 5", "FEE = = 5", {"mall.fees"}),
        ("tax(): return 1", "tax(): return 2", {"mall_tax.tax"}),
        ("X = 1", "X = 2", set()),
        ("class Till:", '\n\n# a comment\nclass Till:\n    """A text."""', set()),
        ("FEE + mall_tax.tax()", "(\nFEE+mall_tax.tax()\n)", set()),
        ("import json\nimport mall_library", "import mall_library\nimport json", set()),
    ],
)
def test_only_an_edit_of_the_own_code_counts(edited, old, new, parts):
    before = code_of(edited())
    assert changed_parts(before, code_of(edited(old, new))) == parts
    assert "mall_tax" not in sys.modules


def test_a_moved_method_does_not_count(edited):
    pay, clear = FILES["mall/till.py"].partition("class Till:\n")[2].split("\n\n")
    before = code_of(edited())
    assert code_of(edited(f"{pay}\n\n{clear}", f"{clear}\n{pay}")) == before


def test_each_call_is_compared_with_the_code_that_first_ran_it(edited):
    def changes(cls, data, *slots):
        history = CodeHistory(cls, data)
        for slot in slots:
            history.replayed(slot)
        return history.changes

    first = CodeHistory(edited(), b"damaged").continued(0, 0)
    second = CodeHistory(edited("= 5", "= 6"), first).continued(0, 10)
    assert changes(edited("= 5", "= 6"), second, 10) == {"mall.fees"}
    assert changes(edited("= 5", "= 6"), second, 11) == set()
    assert changes(edited(), second, 10) == set()
    assert changes(edited(), second, 10, 11) == {"mall.fees"}
    after_snapshot = CodeHistory(edited("= 5", "= 6"), second).continued(10, 12)
    assert len(after_snapshot) == len(first), "the first run is no longer kept"
