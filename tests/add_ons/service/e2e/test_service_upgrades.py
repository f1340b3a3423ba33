"""A service keeps what it has acknowledged through crashes, and new versions of its class and of
TRex. Its voters are processes."""

# ruff: noqa: F811 - fixtures are imported
from __future__ import annotations

import asyncio
import itertools
from datetime import date, timedelta
from importlib import import_module

import anyio
import pytest

from tests.add_ons.service.e2e.service_voters import (  # noqa: F401
    BOOKING,
    DEADLINE_S,
    SHOP,
    earlier,
    shops,
    three_voters,
)
from tests.e2e.harness import Ledger
from trex_paxos.core.wire.messages import CHAIN_CHECK_SLOTS

pytestmark = [pytest.mark.anyio, pytest.mark.compatibility]


async def test_no_booking_is_lost_in_a_crash_a_backup_and_an_upgrade(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(BOOKING)
    first, second = import_module("hotel"), import_module("hotel_2")
    ledger, acknowledged = Ledger(), {}
    nights = [date(2030, 5, 1) + timedelta(days) for days in range(16)]
    is_enough = False

    async def guest(hotel, night):
        for room in itertools.takewhile(lambda _: not is_enough, itertools.count(1)):
            booking = await hotel.book(first.Stay(guest="Ann@example.org", room=room, night=night))
            if room % 3 == 0:
                booking = await hotel.cancel(booking.number)
            elif room % 10 == 1:
                with pytest.raises(first.RoomTakenError):
                    await hotel.book(first.Stay(guest="bob@example.org", room=room, night=night))
            acknowledged[booking.number] = booking.model_dump()
            ledger.note(str(booking.number), "", 0)
            await anyio.sleep(0.02)  # a guest's pace, which leaves a core to a voter that starts

    async def confirmed():
        found = [each for night in nights for each in await hotel.on(night)]
        return {each.number: each.model_dump() for each in found}

    async with three_voters(tmp_path, BOOKING) as voters:
        await voters.start("hotel:Hotel")
        async with voters.connect(first.Hotel) as hotel:
            async with asyncio.TaskGroup() as guests:
                for night in nights:
                    guests.create_task(guest(hotel, night))
                await ledger.more(50, DEADLINE_S)
                leader = (await voters.driver.find_leader()).voter
                voters.cluster.voter(leader).kill()
                await ledger.more(50, DEADLINE_S)
                await voters.start("hotel:Hotel", leader)
                await voters.trex("snapshot", "save", tmp_path / "backup")
                for voter in (1, 2, 3):
                    await voters.start("hotel_2:Hotel", voter)
                    # The two versions must also compare a whole span of results.
                    await ledger.more(CHAIN_CHECK_SLOTS if voter == 1 else 50, DEADLINE_S)
                await voters.trex("upgrade", "raise")
                await ledger.more(50, DEADLINE_S)
                is_enough = True
            kept = {n: each for n, each in acknowledged.items() if each["status"] == "confirmed"}
            assert await voters.answers(confirmed) == [kept] * 3
        async with voters.connect(second.Hotel) as hotel:
            cancelled = sorted(acknowledged.keys() - kept)
            found = await asyncio.gather(*map(hotel.booking, cancelled))
            dumps = [each.model_dump(exclude={"fee"}) for each in found]
            assert dumps == [acknowledged[number] for number in cancelled]
            assert (found[0].fee, found[-1].fee) == (0, second.CANCELLATION_FEE)
        assert len(await voters.snapshots()) == 1
        assert voters.alarms() == []


@pytest.mark.full
async def test_data_of_an_earlier_release_opens_and_the_voters_agree(
    tmp_path, earlier, shops, monkeypatch
):
    monkeypatch.syspath_prepend(shops)
    module, labels = import_module("shop_1"), []

    async def add(count):
        names = [f"item {len(labels) + number}" for number in range(count)]
        labels.extend(map(str.upper, names))
        results = await asyncio.gather(*(shop.add(module.Item(name)) for name in names))
        assert results == [labels[0] + label for label in labels[-count:]]

    async with three_voters(tmp_path, shops) as voters:
        await voters.start("shop_1:Shop", release=earlier)
        async with voters.connect(module.Shop) as shop:
            await add(1)
            await voters.snapshots()
            await add(10)  # these are only in the journals
            await voters.start("shop_1:Shop")
            await voters.answers(lambda: add(CHAIN_CHECK_SLOTS // 3 + 1))
            one, two, three = await voters.answers(shop.labels)
            assert one == two == three and sorted(one) == sorted(labels)
            await voters.snapshots()
            await voters.driver.raise_level()
            await add(10)
            await voters.start("shop_1:Shop")
            assert list(map(sorted, await voters.answers(shop.labels))) == [sorted(labels)] * 3
        assert len(await voters.snapshots()) == 1
        assert voters.alarms() == []


@pytest.mark.full
async def test_short_and_long_forms_of_an_object_are_equal_after_the_upgrade(
    tmp_path, earlier, shops, monkeypatch
):
    monkeypatch.syspath_prepend(shops)
    module = import_module("shop_1")
    async with three_voters(tmp_path, shops) as voters:
        await voters.start("shop_1:Shop", release=earlier)
        async with voters.connect(module.Shop) as shop:
            await voters.answers(lambda: shop.add(module.Item("hat")))
        await voters.driver.snapshot_now(3)
        await voters.start("shop_2:Shop", release=earlier)
        assert len(await voters.snapshots()) == 2, "voter 3 has restored its items, without a price"
        await voters.start("shop_2:Shop")
        async with voters.connect(module.Shop) as shop:
            await shop.add(module.Item("cap"))  # else the old snapshots are still the newest
        assert len(await voters.snapshots()) == 1
        with anyio.fail_after(DEADLINE_S):
            while any([(await voters.driver.status(n)).divergence for n in (1, 2, 3)]):
                await anyio.sleep(0.1)
