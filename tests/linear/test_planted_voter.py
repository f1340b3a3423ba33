"""The defects of ``planted_voter`` fit today's code. Only the full run starts such voters."""

import inspect
from importlib import import_module

import pytest

from tests.linear.planted_voter import DEFECTS


@pytest.mark.parametrize("defect", DEFECTS)
def test_each_edit_fits_once(defect):
    for module, (old, _) in DEFECTS[defect].items():
        assert inspect.getsource(import_module(module)).count(old) == 1, module
