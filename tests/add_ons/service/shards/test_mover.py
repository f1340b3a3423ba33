"""The mover: it may be stopped after any step, has rivals, and meets restored groups."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from tests.add_ons.service.shards.sets import StoppedError, group_set, stop_after
from tests.linear.accounts import Accounts, name_in
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.calls import ShardsInit
from trex_paxos.core.request_errors import NoQuorum, Rejected, TrexError, Unauthorized, Unavailable
from trex_paxos.service.calls.origin import Origin
from trex_paxos.service.shards import machine as sharded
from trex_paxos.service.shards.groups import find_groups, open_groups
from trex_paxos.service.shards.mover import Mover

ANN = name_in(0)
"""An account of the first group."""


async def step_by_step(groups, work) -> list[str]:
    """Stop ``work`` after each step, and start a new mover, until it ends. Returns the steps."""
    steps = []

    def stop(progress):
        steps.append(progress.step)
        assert len(steps) < 100, "it never ends"
        raise StoppedError

    while True:
        with suppress(StoppedError):
            await work(groups.mover(on_progress=stop))
            return steps


async def found_unevenly(groups, *shares: int) -> None:
    """Give each group so many buckets, so that a drain has few to move."""
    ids = [group.id for group in groups.groups]
    founders = tuple(id_ for id_, share in zip(ids, shares, strict=True) for _ in range(share))
    for group in groups.groups:
        await groups.mover()._submit(group, ShardsInit(group.id, founders))


# --- init -----------------------------------------------------------------------------------


async def test_init_may_be_repeated_in_any_order_and_changes_nothing(two):
    accounts = await two.proxy()
    await accounts.deposit(ANN, 5)
    await two.move(0, 0, 1)
    await two.mover(1, 0).init()
    assert await two.counts() == [127, 129]
    assert await accounts.balance(ANN) == 5


async def test_an_interrupted_init_is_finished_and_nothing_moves_before():
    async with group_set(Accounts, Accounts, Accounts, founders=0) as groups:
        with pytest.raises(ConfigError, match="`trex shards init`"):
            await groups.mover().balance()
        first, founders = groups.groups[0], tuple(group.id for group in groups.groups)
        await groups.mover()._submit(first, ShardsInit(first.id, founders))
        with pytest.raises(ConfigError, match="Repeat `trex shards init`"):
            await groups.mover().balance()
        with pytest.raises(ConfigError, match="Repeat `trex shards init`"):
            await groups.mover().repair()
        await asyncio.gather(groups.mover().init(), groups.mover(2, 1, 0).init())
        assert await groups.counts() == [86, 85, 85]


async def test_of_rival_inits_one_wins_and_the_other_changes_nothing():
    async with group_set(Accounts, Accounts, Accounts, founders=0) as groups:
        rivals = groups.mover(1, 0).init(), groups.mover(2, 0).init()
        results = await asyncio.gather(*rivals, return_exceptions=True)
        (error,) = filter(None, results)
        assert isinstance(error, ConfigError) and groups.groups[0].name in str(error)
        assert await groups.counts() == ([128, 0, 128] if results[0] else [128, 128, 0])
        with pytest.raises(ConfigError, match="with other groups than these"):
            await groups.mover().init()


async def test_a_founder_that_has_lost_its_state_does_not_serve_a_moved_bucket_anew():
    async with group_set(Accounts, Accounts, founders=0) as groups:
        restore = await groups.backup(0)
        await groups.mover().init()
        await groups.move(0, 0, 1)
        await restore()
        with pytest.raises(ConfigError, match="has lost its state"):
            await groups.mover().init()


async def test_no_bucket_is_frozen_for_a_class_with_other_attributes():
    wider = type("Accounts", (Accounts,), {"__annotations__": {"n": int}, "__init__": _wider})
    async with group_set(Accounts, wider, founders=1) as groups:
        with pytest.raises(ConfigError, match="has other attributes"):
            await groups.mover(deadline_s=30).balance()
        assert await groups.counts() == [256, 0]


@pytest.mark.compatibility
async def test_a_bucket_that_is_refused_names_the_versions_of_both_groups(two, monkeypatch):
    source, target = (it._group.running[1].replica.machine for it in two.clusters)
    monkeypatch.setattr(source, "origin", Origin({"ring": "2.4"}))
    monkeypatch.setattr(target, "origin", Origin({"ring": "2.5"}))
    monkeypatch.setattr(target, "why_no_call", lambda _: "this class cannot load the bucket")
    with pytest.raises(Rejected, match=r"with ring 2\.4, and .* has ring 2\.5\. Run the same"):
        await two.move(0, 0, 1)
    monkeypatch.undo()
    await two.finish(0, 0, 1)


def _wider(self) -> None:
    self.balances, self.n = {}, 0


# --- balance, drain and cancel --------------------------------------------------------------


async def test_balance_and_drain_go_on_after_each_step():
    async with group_set(Accounts, Accounts, Accounts, founders=0) as groups:
        await found_unevenly(groups, 88, 85, 83)
        accounts = await groups.proxy()
        for bucket in (85, 86, 87):
            await accounts.deposit(name_in(bucket), bucket)
        before = await accounts.all_balances()
        assert await step_by_step(groups, Mover.balance) == ["freeze", "install", "drop"] * 2
        assert await groups.counts() == [86, 85, 85]
        assert await accounts.all_balances() == before
    async with group_set(Accounts, Accounts, Accounts, founders=0) as groups:
        await found_unevenly(groups, 2, 127, 127)
        await (accounts := await groups.proxy()).deposit(ANN, 5)
        steps = await step_by_step(groups, lambda mover: mover.drain(mover.groups[0]))
        assert steps == ["freeze", "install", "drop"] * 2
        assert await groups.counts() == [0, 128, 128]
        assert await accounts.balance(ANN) == 5


async def test_a_new_mover_goes_on_with_the_parts_that_have_arrived(two, monkeypatch):
    monkeypatch.setattr(sharded, "PART_BYTES", 4)
    await (accounts := await two.proxy()).deposit(name_in(127), 5)
    await two.freeze(127, 0, 1)
    done = []
    for steps in (2, 2):
        stop = stop_after(steps)
        with pytest.raises(StoppedError):
            await two.mover(on_progress=lambda p, s=stop: (done.append(p.done), s(p))).balance()
    assert done == [4, 8, 8, 12]
    await two.finish(127, 0, 1)
    assert await accounts.balance(name_in(127)) == 5


async def test_two_movers_and_a_cancel_at_once_lose_nothing():
    async with group_set(Accounts, Accounts, Accounts, founders=0) as groups:
        await found_unevenly(groups, 8, 124, 124)
        accounts = await groups.proxy()
        await asyncio.gather(*(accounts.deposit(name_in(at), at + 1) for at in range(8)))
        before = await accounts.all_balances()

        async def cancel_some():
            for _ in range(8):
                await groups.mover().cancel()

        one, other = groups.mover(), groups.mover(2, 1, 0)
        await asyncio.gather(one.drain(one.groups[0]), other.drain(other.groups[2]), cancel_some())
        assert (await groups.counts())[0] == 0
        assert await accounts.all_balances() == before


async def test_a_move_that_has_begun_waits_for_no_third_group():
    async with group_set(Accounts, Accounts, Accounts, founders=0) as groups:
        await found_unevenly(groups, 1, 127, 128)

        async def no_more_looks():
            raise Unavailable("the third group is down")

        mover = groups.mover(on_progress=lambda _: setattr(mover, "look", no_more_looks))
        with pytest.raises(Unavailable):
            await mover.drain(mover.groups[0])
        assert await groups.places(0) == ["dropped 1", "serving 2", "none 0"]


async def test_cancel_undoes_a_move_unless_its_bucket_has_arrived(two):
    await (accounts := await two.proxy()).deposit(ANN, 5)
    await two.freeze(0, 0, 1)
    assert await step_by_step(two, Mover.cancel) == ["refuse", "thaw"]
    assert await two.places(0) == ["serving 3", "refused 2"]
    await two.freeze(0, 0, 1)
    await two.install(0, 0, 1)
    assert await accounts.deposit(ANN) == 6
    assert await two.mover().cancel() == 0
    assert await two.places(0) == ["dropped 3", "serving 4"]
    assert await accounts.balance(ANN) == 6


async def test_balance_ends_a_move_that_cancel_has_begun_to_undo(two):
    await two.freeze(0, 0, 1)
    with pytest.raises(StoppedError):
        await two.mover(on_progress=stop_after(1)).cancel()
    assert await two.mover().balance() == 0
    assert await two.places(0) == ["serving 3", "refused 2"]


async def test_cancel_needs_the_two_groups_of_a_move_and_no_others(three):
    await three.freeze(0, 0, 2)
    await three.freeze(1, 0, 1)
    await three.stop(2)
    with pytest.raises(ConfigError, match=r"bucket 0 goes .* did not name"):
        await three.mover(0, 1).cancel()
    assert await three.places(1, 0) == ["serving 3"]
    await three.freeze(1, 0, 1)
    with pytest.raises(StoppedError):
        await three.mover(on_progress=stop_after(2)).cancel()
    assert await three.places(1, 0) + await three.places(0, 0) == ["serving 5", "frozen 1"]


async def test_each_command_ends_by_its_deadline_and_names_the_silent_group(two):
    await two.stop(1)
    movers = [two.mover(1, deadline_s=0.1) for _ in range(5)]
    works = Mover.init, Mover.balance, Mover.cancel, Mover.repair, Mover.faults
    ran = (work(mover) for work, mover in zip(works, movers, strict=True))
    for error in await asyncio.gather(*ran, return_exceptions=True):
        assert isinstance(error, Unavailable | NoQuorum)
        assert two.groups[1].name in str(error) or "deadline was over" in str(error)


async def test_movers_that_work_against_each_other_end_by_their_deadlines(two):
    one, other = two.mover(deadline_s=0.2), two.mover(deadline_s=0.2)
    ran = one.drain(one.groups[0]), other.drain(other.groups[1])
    for error in await asyncio.gather(*ran, return_exceptions=True):
        assert isinstance(error, TrexError | ConfigError)


async def test_a_mover_stops_if_a_rival_keeps_undoing_its_work(two, monkeypatch):
    mover = two.mover()
    finish, finished = mover._finish, []

    async def and_back(source, bucket):
        finished.append(await finish(source, bucket))
        assert len(finished) < 10, "it never ends"
        await two.move(bucket, 1, 0)
        return True

    monkeypatch.setattr(mover, "_finish", and_back)
    with pytest.raises(ConfigError, match="another command keeps moving bucket 127 back"):
        await mover.drain(mover.groups[0])
    assert await two.counts() == [128, 128]


async def test_nothing_is_frozen_without_an_admin_in_the_receiving_group(two):
    folders = [None, two.clusters[1].credentials("listener")]
    async with open_groups(find_groups(two.files(), folders), "service:", 60) as groups:
        with pytest.raises(Unauthorized, match="role admin in each group"):
            await Mover(groups, 60).drain(groups[0])
    assert await two.counts() == [128, 128]


# --- a group from an old backup -------------------------------------------------------------


async def refuses_until_repaired(groups, fault: str) -> list[str]:
    """See that bucket 0 alone has ``fault``, and repair it step by step. Returns the steps."""
    faults = await groups.mover().faults()
    assert list(faults) == [0]
    assert fault in faults[0] and "`trex shards repair`" in faults[0]
    with pytest.raises(ConfigError, match=fault):
        await groups.mover(on_progress=stop_after(1)).balance()
    steps = await step_by_step(groups, Mover.repair)
    assert sum(await groups.counts()) == 256
    return steps


async def test_of_two_claims_the_newer_is_kept(two):
    restore = await two.backup(0)
    await two.move(0, 0, 1)
    await (await two.proxy()).deposit(ANN, 5)
    await restore()
    assert await refuses_until_repaired(two, "two groups claim bucket 0") == ["freeze", "drop"]
    assert await (await two.proxy()).balance(ANN) == 5


async def test_a_lost_bucket_starts_empty_only_by_a_repair_with_all_groups(two):
    restore = await two.backup(1)
    await two.move(0, 0, 1)
    await restore()
    with pytest.raises(ConfigError, match="did not name"):
        await two.mover(0).repair()
    with pytest.raises(Unavailable, match=r"no group serves bucket 0: .* has lost it"):
        await (accounts := await two.proxy()).deposit(ANN)
    assert await refuses_until_repaired(two, "has lost it") == ["install"]
    assert await accounts.deposit(ANN) == 1


@pytest.mark.parametrize("is_frozen", [False, True])
async def test_an_old_copy_is_kept_if_the_newest_is_lost(two, is_frozen):
    await (await two.proxy()).deposit(ANN, 5)
    if is_frozen:
        await two.freeze(0, 0, 1)
    restore = await two.backup(0)
    await two.move(0, 0, 1)
    await two.move(0, 1, 0)
    await restore()
    if not is_frozen:  # stop a repair while the bucket is frozen in order to raise its epoch
        with pytest.raises(StoppedError):
            await two.mover(on_progress=stop_after(1)).repair()
    with pytest.raises(ConfigError, match="`trex shards repair`"):
        await two.mover().cancel()
    await two.mover().repair()
    assert await two.counts() == [128, 128]
    assert await (await two.proxy()).balance(ANN) == 5


async def test_the_only_copy_is_not_dropped_for_a_refusal_that_its_group_has_forgotten(two):
    await (await two.proxy()).deposit(ANN, 5)
    restore = await two.backup(0)
    for _ in range(2):
        await two.freeze(0, 0, 1)
        await two.mover().cancel()
    await restore()
    assert await two.places(0) == ["serving 1", "refused 4"]
    await refuses_until_repaired(two, "has been at a later one")
    assert await (await two.proxy()).balance(ANN) == 5


@pytest.mark.compatibility
async def test_a_restored_move_that_had_been_undone_does_not_thaw_an_old_copy(three):
    await three.freeze(0, 0, 1)
    restore = await three.backup(0)
    await three.mover().cancel()
    await three.move(0, 0, 2)
    await restore()
    with pytest.raises(ConfigError, match="two groups claim bucket 0"):
        await three.mover().cancel()
    await three.mover().repair()
    assert await three.places(0) == ["dropped 1", "refused 2", "serving 4"]


@pytest.mark.compatibility
async def test_a_restored_move_that_had_arrived_is_only_finished(two):
    await two.freeze(0, 0, 1)
    restore = await two.backup(0)
    await two.finish(0, 0, 1)
    await (await two.proxy()).deposit(ANN, 5)
    await restore()
    assert await two.mover().faults() == {}
    assert await two.mover().cancel() == 0
    assert await (await two.proxy()).balance(ANN) == 5


async def test_a_move_between_two_answers_is_no_fault(two):
    mover = two.mover()
    source, target = mover.groups
    ask, has_answered = target.ask, asyncio.Event()

    async def ask_source(deadline_s):
        del source.ask
        await source.ask(deadline_s)
        has_answered.set()

    async def ask_after_a_move(deadline_s):
        del target.ask
        await has_answered.wait()
        await two.move(0, 0, 1)
        await ask(deadline_s)

    source.ask, target.ask = ask_source, ask_after_a_move
    assert await mover.faults() == {}
