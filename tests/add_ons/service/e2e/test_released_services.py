"""Services of versions 0.3.0 and 0.4.0, in both forms, are stopped and upgraded."""

from __future__ import annotations

import sys
from importlib.util import module_from_spec, spec_from_file_location

import anyio
import pytest

from tests.add_ons.service.e2e.service_voters import DEADLINE_S, three_voters
from tests.e2e.harness import Ledger
from tests.helpers.releases import VERSIONS, check_out, environment_of

pytestmark = [pytest.mark.e2e, pytest.mark.anyio, pytest.mark.compatibility]
SERVICE = "orders:Orders"
ORDERS = """
from dataclasses import dataclass
from trex_paxos.service import command, query

@dataclass(frozen=True)
class Tariff:
    cents: int

USUAL = Tariff(10)

@dataclass
class Order:
    number: int
    tariff: Tariff

class Orders:
    state_form = "{form}"
    orders: list[Order]

    def __init__(self) -> None:
        self.orders = []

    @command
    def add(self, number: int) -> int:
        self.orders.append(Order(number, USUAL))
        return len(self.orders)

    @query
    def prices(self) -> list[tuple[int, int]]:
        return [(order.number, order.tariff.cents) for order in self.orders]
"""


@pytest.mark.full
@pytest.mark.parametrize("form", ["typed", "objects"])
@pytest.mark.parametrize(
    ("commit", "level"), [(VERSIONS["0.3.0"], 7), (VERSIONS["0.4.0"], 8)], ids=["0.3.0", "0.4.0"]
)
async def test_replicas_stay_equal_through_the_upgrade_the_raise_and_a_restart(
    tmp_path, tmp_path_factory, monkeypatch, commit, level, form
):
    older = environment_of(check_out(commit, tmp_path_factory.mktemp("release")))
    (tmp_path / "orders.py").write_text(ORDERS.format(form=form))
    spec = spec_from_file_location("orders", tmp_path / "orders.py")
    monkeypatch.setitem(sys.modules, "orders", module := module_from_spec(spec))
    spec.loader.exec_module(module)
    ledger = Ledger()

    async def call_until(is_enough):
        while not is_enough.is_set():
            number = len(ledger.acknowledged)
            assert await orders.add(number) == number + 1
            ledger.note(str(number), "", 0)
            await anyio.sleep(0.05)  # a caller's pace, which keeps the state small

    async def under_calls(step, *args):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call_until, is_enough := anyio.Event())
            await step(*args)
            await ledger.more(3, DEADLINE_S)
            is_enough.set()

    async def check_equal():
        prices = [(number, 10) for number in range(len(ledger.acknowledged))]
        assert await voters.answers(orders.prices) == [prices] * 3

    async with three_voters(tmp_path, tmp_path) as voters:
        await voters.start(SERVICE, release=older)
        async with voters.connect(module.Orders) as orders:
            await under_calls(voters.driver.raise_level, level)
            await voters.snapshots()
            await voters.start(SERVICE)  # each opens a snapshot of the older release
            await under_calls(anyio.lowlevel.checkpoint)
            await check_equal()
            assert len(await voters.snapshots()) == 1
            await under_calls(voters.driver.raise_level, 9)
            assert len(await voters.snapshots()) == 1
            await voters.start(SERVICE)  # each opens a snapshot of level 9
            await under_calls(anyio.lowlevel.checkpoint)
            await check_equal()
        assert len(await voters.snapshots()) == 1
        assert voters.alarms() == []
