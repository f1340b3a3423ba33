"""Two versions of a service's module, one after the other, for the tests of upgrades."""

import sys
import textwrap
import types

import pytest

from tests.add_ons.service.local import Local

HEAD = """
import enum, itertools, random, time, uuid
import msgspec, pydantic
from collections import defaultdict, deque
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import NamedTuple, TypedDict
from zoneinfo import ZoneInfo
from trex_paxos.service import command, current, migration
"""
SHOP = """
class Shop:
    state_form = "objects"
    def __init__(self):
        self.held = None
    @command
    def run(self, code: str) -> None:
        exec(code, globals(), {"self": self})
"""


@pytest.fixture
def version(monkeypatch):
    """Starts a replica of the class Shop in a new module with this source."""

    def started(source, shop=SHOP):
        module = types.ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        exec(HEAD + textwrap.dedent(source) + shop, vars(module))
        return Local(module.Shop, level=7)

    return started


def upgraded(version, old, new, code, shops=(SHOP, SHOP)):
    """The instance of the ``new`` version, from a snapshot of the ``old`` one after ``code``."""
    before = version(old, shops[0])
    before("run", code)
    data, after = before.snapshot(), version(new, shops[1])
    after.machine.restore(data)
    return after.machine.instance


def with_hook(lines, shop=SHOP):
    """The source of ``shop``, with a hook that has these lines."""
    return f"{shop}    @migration\n    def migrate(old):\n{textwrap.indent(lines, ' ' * 8)}\n"
