"""The router: a command is applied once, and a call depends only on the group of its bucket."""

from __future__ import annotations

import asyncio
import os
import pickle
import re
import subprocess
import sys
from contextlib import contextmanager, suppress

import anyio
import pytest

from tests.add_ons.service.shards.sets import WAIT_S, group_set
from tests.helpers.waiting import until_async
from tests.linear.accounts import Accounts, name_in
from tests.linear.machines import ROOT
from trex_paxos import connect_service, connect_service_blocking
from trex_paxos.admin.authority import read_authority
from trex_paxos.client.driver import driver
from trex_paxos.core.access import REVOKED_KEY, Grant, revoked_text
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown, Unauthorized, Unavailable
from trex_paxos.core.wire.messages import Outcome
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.service import command, proxies
from trex_paxos.service.proxies import resolve_call
from trex_paxos.service.shards import router
from trex_paxos.service.shards.groups import find_groups
from trex_paxos.service.shards.router import Router
from trex_paxos.voters.net.clients import ClientConnection

ANN, BOB = name_in(0), name_in(255)
"""Accounts of the first and the second group."""
FOR_EVER_S = 3600.0
"""The deadline of a call that must end for another reason."""


@pytest.fixture(autouse=True)
def routers(monkeypatch) -> list[Router]:
    """The routers of all proxies. They wait for each group that is running, however slow."""
    made = []
    monkeypatch.setattr(router, "GRACE_S", FOR_EVER_S)
    monkeypatch.setattr(proxies, "Router", lambda *a: (made.append(Router(*a)), made[-1])[1])
    return made


async def soon(call):
    return await asyncio.wait_for(call, WAIT_S / 3)


async def runs_out(its_router: Router, method, name: str, why: str) -> None:
    """See that a call with a short deadline fails with ``why``. A stall of this process breaks
    connections and so gives another reason, but not several times in a row."""
    its_router._deadline_s, reasons = 0.05, []
    while not any(re.search(why, each) for each in reasons):
        assert len(reasons) < 5, reasons
        with pytest.raises((Unavailable, NoQuorum)) as failed:
            await method(name)
        reasons.append(f"{failed.typename}: {failed.value}")


@contextmanager
def replies_held():
    """The voters keep their replies to commands until the block ends."""
    held, reply = [], ClientConnection.reply

    def hold(client, message):
        (held.append((client, message)) if isinstance(message, Outcome) else reply(client, message))

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(ClientConnection, "reply", hold)
        yield held
    for each in held:
        reply(*each)


async def unknown_deposit(accounts, its_router: Router) -> OutcomeUnknown:
    """The error of a deposit that was sent, and answered just after its deadline."""
    with replies_held() as held:
        call = asyncio.ensure_future(accounts.deposit(ANN))
        await until_async(lambda: held)
        while not call.done():
            for group in its_router._groups:
                for future in group.driver._deadlines.ends:
                    future.done() or future.set_result(None)
            await asyncio.sleep(0.002)
    with pytest.raises(OutcomeUnknown, match=r"cluster.toml: .*resolve_call\(proxy") as unknown:
        await call
    return unknown.value


# --- exactly once ---------------------------------------------------------------------------


async def test_calls_follow_a_bucket_that_has_moved(two):
    writer, reader = await two.proxy(), await two.proxy()
    assert await writer.deposit(ANN) == await reader.balance(ANN) == 1
    await two.move(0, 0, 1)
    assert await writer.deposit(ANN) == await reader.balance(ANN) == 2


async def test_a_command_without_an_answer_does_not_follow_its_bucket(two, routers, monkeypatch):
    monkeypatch.setattr(router, "TRY_S", 0.01)
    await (accounts := await two.proxy()).deposit(ANN)
    error = await unknown_deposit(accounts, routers[0])
    await two.move(0, 0, 1)
    assert await accounts.balance(ANN) == 2
    assert [await resolve_call(accounts, error) for _ in range(2)] == [2, 2]
    assert await accounts.balance(ANN) == 2


async def test_a_resolved_command_follows_its_bucket_once(two, routers):
    await (accounts := await two.proxy()).deposit(ANN)
    await two.freeze(0, 0, 1)
    error = await unknown_deposit(accounts, routers[0])
    cancelled = asyncio.ensure_future(resolve_call(accounts, error))
    await until_async(lambda: error.routed.ticket is None)
    with pytest.raises(OutcomeUnknown):
        await resolve_call(accounts, error, deadline_s=0.01)  # it waits behind the first
    cancelled.cancel()
    resolving = asyncio.gather(*(resolve_call(accounts, error) for _ in range(3)))
    await two.finish(0, 0, 1)
    assert await resolving == [2, 2, 2]
    assert await resolve_call(accounts, error) == await accounts.balance(ANN) == 2
    for proxy, each in ((await two.proxy(), error), (accounts, pickle.loads(pickle.dumps(error)))):
        with pytest.raises(OutcomeUnknown, match="only the proxy and process that sent it"):
            await resolve_call(proxy, each)


async def test_a_command_that_was_resolved_as_not_applied_never_is(two, routers):
    await (accounts := await two.proxy()).deposit(ANN)
    await two.freeze(0, 0, 1)
    error = await unknown_deposit(accounts, routers[0])
    await until_async(error.token.done.is_set)
    with pytest.raises((Unavailable, NoQuorum)):
        await resolve_call(accounts, error, deadline_s=0.05)
    await two.finish(0, 0, 1)
    with pytest.raises((Unavailable, NoQuorum)):
        await resolve_call(accounts, error)
    assert await accounts.balance(ANN) == 1


# --- moves ----------------------------------------------------------------------------------


async def test_calls_for_a_frozen_bucket_wait_within_their_deadline(two, routers):
    await (accounts := await two.proxy()).deposit(ANN)
    await two.freeze(0, 0, 1)
    waiting = asyncio.gather(accounts.deposit(ANN), accounts.all_balances())
    await until_async(lambda: routers[0]._groups[0].table.places[0].status == "frozen")
    assert await accounts.deposit(name_in(1)) == 1
    await runs_out(routers[0], accounts.deposit, ANN, "Unavailable: bucket 0 is moving from")
    assert not waiting.done()
    await two.finish(0, 0, 1)
    balance, everything = await waiting
    assert balance == 2 and len(everything) == 256 and ANN in everything[0]


async def test_a_query_without_a_key_gives_each_bucket_once_during_moves(two):
    accounts = await two.proxy()
    await asyncio.gather(*(accounts.deposit(name_in(at), at) for at in range(256)))

    async def move_some():
        for at in range(4):
            await two.move(at, 0, 1)
            await two.move(255 - at, 1, 0)

    moving = asyncio.ensure_future(move_some())
    while not moving.done():
        assert await accounts.all_balances() == [{name_in(at): at} for at in range(256)]
    await moving


async def test_the_highest_epoch_wins_also_if_its_group_answers_last(two, routers):
    restore = await two.backup(0)
    await two.move(0, 0, 1)
    await (await two.proxy()).deposit(ANN, 5)
    await restore()
    for order in ((0, 1), (1, 0)):
        accounts = await two.proxy(*order)
        old, new = (routers[-1]._groups[at] for at in order)

        async def ask_late(old=old, ask=new.ask):
            await until_async(lambda: old.report)
            await asyncio.sleep(0.05)  # a call that does not wait has time to be wrong
            return await ask()

        new.ask = ask_late
        assert await accounts.balance(ANN) == 5


# --- a group that is down -------------------------------------------------------------------


async def test_a_group_that_is_down_delays_only_the_calls_for_its_buckets(two, routers):
    await (old := await two.proxy()).deposit(BOB)
    await two.stop(1, routers[0]._groups[1])
    fresh = await two.proxy(deadline_s=FOR_EVER_S)
    waiting = asyncio.gather(old.deposit(BOB), fresh.deposit(BOB))
    assert [await soon(each.deposit(ANN)) for each in (old, fresh)] == [1, 2]
    for its_router, each in zip(routers, (old, fresh), strict=True):
        why = f"Unavailable: .*{two.groups[1].name}: no voter could be reached"
        await runs_out(its_router, each.balance, BOB, why)
    await two.clusters[1].start()
    assert sorted(await waiting) == [2, 3]


async def test_a_new_client_does_not_wait_long_for_a_silent_group(two, routers, monkeypatch):
    monkeypatch.setattr(router, "GRACE_S", 0.01)
    accounts = await two.proxy(deadline_s=FOR_EVER_S)
    routers[0]._groups[1].ask = asyncio.Event().wait
    assert await soon(accounts.deposit(ANN)) == 1


async def test_a_client_learns_that_a_drained_group_is_gone(two, routers, monkeypatch):
    monkeypatch.setattr(router, "TRY_S", FOR_EVER_S)
    await (accounts := await two.proxy(deadline_s=FOR_EVER_S)).deposit(ANN)
    await two.move(0, 0, 1)
    await two.stop(0, routers[0]._groups[0])
    assert await soon(accounts.deposit(ANN)) == 2


async def test_a_query_leaves_a_group_that_has_become_silent(two, routers, monkeypatch):
    monkeypatch.setattr(router, "TRY_S", 0.02)
    await (accounts := await two.proxy(deadline_s=FOR_EVER_S)).deposit(ANN)
    await two.move(0, 0, 1)
    routers[0]._groups[0].driver._dispatcher.add = lambda _request: None
    assert await soon(accounts.balance(ANN)) == 1


async def test_closing_ends_all_calls_and_tasks_and_no_group_waits_for_another(two, monkeypatch):
    closing, close = asyncio.Barrier(2), driver.Driver._close_own_session

    async def close_together(self):
        await soon(closing.wait())
        await close(self)

    await two.freeze(0, 0, 1)
    await two.stop(1)
    with monkeypatch.context() as patched:
        patched.setattr(driver.Driver, "_close_own_session", close_together)
        async with connect_service(Accounts, two.files(), deadline_s=FOR_EVER_S) as accounts:
            calls = accounts.deposit(ANN), accounts.balance(BOB), accounts.all_balances()
            waiting = asyncio.gather(*calls, return_exceptions=True)
            await accounts.deposit(name_in(1))
    assert not running("Router._ask")
    assert all(isinstance(each, Unavailable) for each in await soon(waiting))
    with pytest.raises(Unavailable, match="closed"):
        await soon(accounts.deposit(name_in(1)))
    assert not running("Router.")


def running(name: str) -> list[asyncio.Task]:
    return [task for task in asyncio.all_tasks() if name in task.get_coro().__qualname__]


# --- mistakes -------------------------------------------------------------------------------


async def test_a_bucket_that_nobody_serves_is_an_error_at_once():
    async with group_set(Accounts, Accounts, Accounts, founders=0) as groups:
        accounts = await groups.proxy(0, 1, deadline_s=FOR_EVER_S)
        with pytest.raises(Unavailable, match=r"no group has been given .* `trex shards init`"):
            await soon(accounts.deposit(ANN))
        await groups.mover(0, 1).init()
        assert await accounts.deposit(ANN) == 1
        await groups.move(0, 0, 2)
        unnamed = f"bucket 0 belongs to a group that you did not name, .* {groups.groups[2].id}"
        for call in (accounts.deposit(ANN), accounts.all_balances()):
            with pytest.raises(Unavailable, match=unnamed):
                await soon(call)
        assert not running("Router._answer")
        with pytest.raises(Unavailable, match=groups.groups[1].id):
            await soon((await groups.proxy(0, deadline_s=FOR_EVER_S)).balance(BOB))


class Other(Accounts):
    pass


class ByAmount(Accounts):
    @command(key="amount")
    def deposit(self, name: str, amount: int) -> int:
        return super().deposit(name, amount)


ByAmount.__name__ = "Accounts"


@pytest.mark.parametrize(
    ("second", "fault"),
    [
        (Other, "cluster.toml: this cluster runs the service Other, not the service Accounts"),
        (ByAmount, "the key of Accounts.deposit is 'amount' in .*, and 'name' in your class"),
        (Accounts, "belong to different sets"),
    ],
    ids=["service", "key", "set"],
)
async def test_groups_that_do_not_belong_together_get_no_call(second, fault):
    async with group_set(Accounts, second, founders=1) as groups:
        await groups.mover(1).init()
        with pytest.raises(ConfigError, match=fault):
            await soon((await groups.proxy(deadline_s=FOR_EVER_S)).deposit(ANN))
        assert await (await groups.proxy(0)).balance(ANN) == 0


async def test_a_revoked_certificate_fails_at_once_and_only_in_its_group(two):
    config, base = read_cluster(two.files()[1])
    holder = read_authority(base, config).issue(Grant("app", "writer"), base / "app")
    accounts = await two.proxy(deadline_s=FOR_EVER_S, credentials=[None, base / "app"])
    await accounts.deposit(BOB)
    await (await two.clusters[1].client()).put(REVOKED_KEY, revoked_text({holder.serial}))
    with anyio.fail_after(WAIT_S), suppress(Unauthorized):
        while True:  # until the voter has looked at the list
            await soon(accounts.balance(BOB))
    fresh = await two.proxy(deadline_s=FOR_EVER_S, credentials=[None, base / "app"])
    for each in (accounts, fresh):
        with pytest.raises(Unauthorized, match=f"{two.groups[1].name}: .*revoked"):
            await soon(each.deposit(BOB))
        assert await soon(each.deposit(ANN))


async def test_each_group_is_named_once_and_has_its_own_credentials(two, monkeypatch):
    files, folders = two.files(), [each.credentials("listener") for each in two.clusters]
    for named, given, fault in (
        ([*files, read_cluster(files[0])], None, "are the same group"),
        ([], None, "the list of groups is empty"),
        (files, folders[0], "2 groups, and credentials for 1"),
    ):
        with pytest.raises(ConfigError, match=fault):
            connect_service_blocking(Accounts, named, given)
    monkeypatch.setenv("TREX_CREDENTIALS", str(folders[0]))
    assert find_groups(files[:1], None)[0].credentials == folders[0]
    with pytest.raises(ConfigError, match="unset TREX_CREDENTIALS, or give one folder for each"):
        find_groups(files, None)
    monkeypatch.setenv("TREX_CREDENTIALS", os.pathsep.join(map(str, folders)))
    assert [each.credentials for each in find_groups(tuple(files), None)] == folders


# --- threads and forks ----------------------------------------------------------------------

PROGRAM = """
import os, sys, warnings
from concurrent.futures import ThreadPoolExecutor
from tests.linear.accounts import Accounts, name_in
from trex_paxos import connect_service_blocking

warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning)
accounts = connect_service_blocking(Accounts, sys.argv[1:], deadline_s=60)
accounts.deposit(name_in(255))
print(flush=True)
input()
child = os.fork()
with ThreadPoolExecutor(4) as threads:
    list(threads.map(accounts.deposit, [name_in(0), name_in(255)] * 10))
sys.exit(child and os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


async def test_threads_and_a_forked_process_follow_a_move_and_end_quietly(two):
    command_ = [sys.executable, "-W", "error", "-c", PROGRAM, *two.files()]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with await asyncio.to_thread(subprocess.Popen, command_, cwd=ROOT, text=True, **pipes) as ran:
        try:
            await asyncio.to_thread(ran.stdout.readline)
            await two.move(0, 0, 1)
            assert await asyncio.to_thread(ran.communicate, "\n", 2 * WAIT_S) == ("", "")
        finally:
            ran.kill()
    assert ran.returncode == 0
    accounts = await two.proxy()
    assert (await accounts.balance(ANN), await accounts.balance(BOB)) == (20, 21)
