"""The proxies of a service, with real voters."""

from __future__ import annotations

# ruff: noqa: SIM117 - a cluster, then its clients
import asyncio
import inspect
import pickle
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest

from tests.conftest import ROOT
from tests.helpers.credentials import folder, issue
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from tests.voters.server.test_feature_levels import Counter
from trex_paxos import connect, connect_service, connect_service_blocking, open_driver
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.calls import (
    Declined,
    ServiceRaise,
    decode_call_result,
    encode_request,
)
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.wire.messages import Kind, Outcome, Submit
from trex_paxos.service import command, query
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.voters import (
    Failed,
    OutcomeUnknown,
    Rejected,
    ResultLost,
    Unauthorized,
    Unavailable,
    resolve_call,
)
from trex_paxos.voters.net.clients import ClientConnection
from trex_paxos.voters.server import voter as server

pytestmark = pytest.mark.anyio


class OverdrawnError(Exception):
    pass


class UnlistedError(Exception):
    pass


@dataclass
class Holder:
    name: str
    balance: int


class Accounts:
    raises = (OverdrawnError,)
    balances: dict[str, int]

    def __init__(self) -> None:
        self.balances = {}

    @command
    def deposit(self, name: str, amount: int = 1) -> int:
        """Add to a balance.

        It may be negative."""
        self.balances[name] = self.balances.get(name, 0) + amount
        if self.balances[name] < -100:
            raise OverdrawnError(name, self.balances[name])
        return self.balances[name]

    @query
    def balance(self, name: str) -> int:
        return self.balances[name]

    @query
    def holders(self) -> list[Holder]:
        return [Holder(*each) for each in self.balances.items()]

    @command
    def close(self, self_: str, deadline_s: int, args: int) -> str:
        return f"{self_} {deadline_s} {args}"

    @command
    def spoil(self, how: str) -> str:
        self.deposit("spoilt")
        return self.spoilt(how)

    @query
    def spoilt(self, how: str) -> str:
        if how == "raise":
            raise UnlistedError("no \x1b[2Jway")
        return {"large": "x" * (1 << 20), "object": object(), "number": 5}[how]

    @command(level=2)
    def clear(self) -> None:
        self.balances.clear()


@asynccontextmanager
async def running(directory, machine, voters=1):
    with some_cluster(voters) as cluster:
        async with Here(cluster, directory, machine) as here:
            await here.start()
            yield here


@pytest.fixture(autouse=True)
def without_archives(monkeypatch):
    monkeypatch.setattr(server.ArchiveChild, "run", no_archive)


@pytest.fixture
async def here(tmp_path):
    async with running(tmp_path, lambda: ServiceMachine(Accounts)) as here:
        yield here


def proxy(here, credentials=None, service=Accounts, opener=connect_service):
    return opener(service, here.cluster, credentials or folder(here.cluster), deadline_s=SOON_S)


async def test_a_proxy_returns_and_raises_what_the_plain_object_does(here):
    async with proxy(here) as accounts:
        assert [await accounts.deposit("ann", 5), await accounts.deposit(name="ann")] == [5, 6]
        assert await accounts.holders() == [Holder("ann", 6)]
        with pytest.raises(KeyError) as missing:
            await accounts.balance("bob")
        with pytest.raises(OverdrawnError) as overdrawn:
            await accounts.deposit("bob", -(10**30))
        assert (missing.value.args, overdrawn.value.args) == (("bob",), ("bob", -(10**30)))
        assert await accounts.balance("bob") == -(10**30), "nothing is undone"


async def test_any_other_exception_is_failed_with_class_and_message(here, caplog):
    async with proxy(here) as accounts:
        with pytest.raises(Failed, match=r"UnlistedError in slot \d+: no .*is kept$") as failed:
            await accounts.spoil("raise")
        copy = pickle.loads(pickle.dumps(failed.value))
        assert (copy.detail, copy.message) == ("UnlistedError", "no \x1b[2Jway")
        assert (copy.ran, Rejected.ran, OutcomeUnknown.ran) == (True, False, None)
        assert "in spoilt\n" in caplog.text and "\nUnlistedError\n" in caplog.text
        assert "Jway" not in caplog.text.replace(r'UnlistedError("no \x1b[2Jway")', "its source")
        with pytest.raises(Failed, match=r"UnlistedError in a query: no .*way$"):
            await accounts.spoilt("raise")


@pytest.mark.parametrize(
    ("how", "why"),
    [("large", "the limit is"), ("object", "be encoded"), ("number", "is not of the type str")],
)
async def test_a_result_that_cannot_arrive_is_lost_and_the_command_applied(here, how, why):
    async with proxy(here) as accounts:
        with pytest.raises(ResultLost, match=rf"spoil was applied.*{why}.*not repeat") as lost:
            await accounts.spoil(how)
        assert (lost.value.retry_safe, await accounts.balance("spoilt")) == (False, 1)
        with pytest.raises(ResultLost, match=f"query Accounts.spoilt ran.*{why}"):
            await accounts.spoilt(how)


async def test_a_result_that_the_callers_class_cannot_read_is_lost(here):
    class Accounts:  # another version of the voters' class
        @command
        def deposit(self, name: str) -> str:
            return name

    async with proxy(here, service=Accounts) as other, proxy(here) as accounts:
        with pytest.raises(ResultLost, match=r"deposit was applied.*is not str.*not repeat"):
            await other.deposit("ann")
        assert await accounts.balance("ann") == 1


async def test_a_bad_argument_is_refused_before_anything_is_sent():
    with some_cluster(1) as cluster:  # no voter runs
        async with connect_service(Accounts, cluster, folder(cluster)) as accounts:
            with pytest.raises(
                TypeError, match=r"'amount' of Accounts\.deposit must be int"
            ) as bad:
                await accounts.deposit("ann", "5")
            assert bad.value.ran is False
        with connect_service_blocking(Accounts, cluster, folder(cluster)) as blocking:
            with pytest.raises(TypeError, match=r"'name' of Accounts\.balance must be str"):
                blocking.balance(None)
            with pytest.raises(TypeError, match="missing a required argument: 'name'"):
                blocking.deposit()


async def test_a_proxy_has_the_methods_of_the_service_and_no_other_names(here):
    async with proxy(here) as accounts:
        with proxy(here, opener=connect_service_blocking) as blocking:
            for each in (accounts, blocking):
                names = {name for name in dir(each) if not name.startswith("__")}
                assert names == set(service_of(Accounts).methods)
                with pytest.raises(AttributeError, match="no command or query 'balances'"):
                    _ = each.balances
                with pytest.raises(AttributeError):
                    each.balances = {}
        assert await accounts.close(self_="a", deadline_s=2, args=3) == "a 2 3"
        assert inspect.iscoroutinefunction(accounts.close)


async def test_threads_share_a_blocking_proxy_until_its_block_ends(here):
    def work():
        with proxy(here, opener=connect_service_blocking) as accounts:
            with ThreadPoolExecutor(4) as pool:
                assert sorted(pool.map(accounts.deposit, ["ann"] * 20)) == list(range(1, 21))
            with pytest.raises(KeyError, match="bob"):
                accounts.balance("bob")
        with pytest.raises(Unavailable, match="closed"):
            accounts.balance("ann")
        return proxy(here, opener=connect_service_blocking).balance("ann")

    assert await asyncio.to_thread(work) == 20


async def test_each_command_is_applied_once_and_read_whoever_leads(tmp_path):
    async with running(tmp_path, lambda: ServiceMachine(Accounts), 3) as here:
        async with proxy(here) as accounts, proxy(here) as other:
            seen = []

            async def deposit():
                for _ in range(25):
                    seen.append(await accounts.deposit("ann"))
                    assert max(seen) <= await other.balance("ann")

            callers = asyncio.gather(*(deposit() for _ in range(8)))
            await here.until(lambda: len(seen) >= 40 or callers.done())
            await here.stop((await here.leader()).config.voter)
            await callers
        assert sorted(seen) == list(range(1, 201))


async def test_a_query_is_confirmed_by_a_quorum(here):
    leader = await here.leader()
    asked, take = [], leader._requests._take_read
    leader._requests._take_read = lambda *args: (asked.append(args[-1]), take(*args))
    async with proxy(here) as accounts:
        await accounts.holders()
    with proxy(here, opener=connect_service_blocking) as blocking:
        await asyncio.to_thread(blocking.holders)
    assert len({each.query for each in asked}) == 1 < len(asked)


@pytest.mark.parametrize("is_blocking", [False, True])
async def test_an_unknown_outcome_is_resolved_to_the_result(here, monkeypatch, is_blocking):
    held, reply, finish = [], ClientConnection.reply, Driver._finish

    def hold(client, message):
        if isinstance(message, Outcome):
            held.append((client, message))
        else:
            reply(client, message)

    async def give_up_once_applied(driver, ticket, _ends):
        while not held:
            await asyncio.sleep(0.001)
        return await finish(driver, ticket, 0)

    async with proxy(here) as accounts:
        blocking = proxy(here, opener=connect_service_blocking)
        used = blocking if is_blocking else accounts

        async def run(function, *args):
            return await (asyncio.to_thread(function, *args) if is_blocking else function(*args))

        await run(used.deposit, "ann")
        with monkeypatch.context() as patched:
            patched.setattr(ClientConnection, "reply", hold)
            patched.setattr(Driver, "_finish", give_up_once_applied)
            with pytest.raises(OutcomeUnknown, match=r"resolve_call\(proxy, error\)") as unknown:
                await run(used.deposit, "ann", 5)
        for each in held:
            reply(*each)
        assert await run(resolve_call, used, unknown.value) == 6 == await accounts.balance("ann")
        with pytest.raises(TypeError, match="takes a proxy"):
            resolve_call(used, OutcomeUnknown("of another call", None, ""))
        await asyncio.to_thread(blocking.__exit__, None, None, None)


async def test_a_reader_may_query_a_writer_command_and_one_with_prefixes_nothing(here):
    grants = Grant("r", "reader"), Grant("w", "writer"), Grant("p", "writer", ("app/",))
    folders = [issue(here.cluster, grant) for grant in grants]
    async with proxy(here, folders[0]) as reader, proxy(here, folders[1]) as writer:
        assert await writer.deposit("ann") == await reader.balance("ann") == 1
        with pytest.raises(Unauthorized, match="needs the role writer"):
            await reader.deposit("ann")
        async with proxy(here, folders[2]) as limited:
            for method in (limited.deposit, limited.balance):
                with pytest.raises(Unauthorized, match=r"'app/', so it may not call the service"):
                    await method("ann")
        async with open_driver(here.cluster, folders[0], deadline_s=SOON_S) as driver:
            deposit = service_of(Accounts).methods["deposit"].encode_call(("ann",), {})
            assert isinstance(decode_call_result((await driver.query(deposit)).body), Declined)
        assert await reader.balance("ann") == 1, "a command that is sent as a query does not run"


async def test_not_even_an_admin_can_submit_the_raise_of_the_level(here):
    async with open_driver(here.cluster, folder(here.cluster), deadline_s=SOON_S) as driver:
        raising = encode_request(ServiceRaise(2))
        with pytest.raises(Rejected, match="only call the commands"):
            await driver.submit(raising)
        with pytest.raises(Rejected, match="cannot be submitted"):
            await driver._ask(lambda number: Submit(number, Kind.ENGINE, 0, 0, 0, raising), None)
        assert (await driver.find_leader()).service_level == 1


class Other:
    @query
    def holders(self) -> int:
        return 0


@pytest.mark.parametrize(
    ("machine", "runs"),
    [
        (MetadataMachine, "the built-in metadata machine"),
        (Counter, "a state machine of your own"),
        (lambda: ServiceMachine(Other), "the service Other"),
    ],
)
async def test_a_cluster_with_another_machine_is_sent_nothing(tmp_path, machine, runs):
    refused = f"this cluster runs {runs}, not the service Accounts"
    async with running(tmp_path, machine) as here, proxy(here) as accounts:
        with pytest.raises(Rejected, match=refused):
            await accounts.deposit("ann")
        with proxy(here, opener=connect_service_blocking) as blocking:
            with pytest.raises(Rejected, match=refused):
                await asyncio.to_thread(blocking.holders)


async def test_a_voter_without_a_service_says_so(tmp_path):
    request = service_of(Accounts).methods["holders"].encode_call((), {})
    async with running(tmp_path, MetadataMachine) as here:
        async with connect(here.cluster, folder(here.cluster), deadline_s=SOON_S) as client:
            for send in (client.driver.submit, client.driver.query):
                with pytest.raises(Rejected, match="this cluster runs no service"):
                    await send(request)


class Raising(Counter):
    undo = False

    def query(self, query):
        return {}[query.decode()]


@pytest.mark.parametrize("linearizable", [True, False])
async def test_an_exception_of_a_machine_is_failed_also_in_a_query(tmp_path, linearizable):
    async with running(tmp_path, Raising) as here:
        async with open_driver(here.cluster, folder(here.cluster), deadline_s=SOON_S) as driver:
            with pytest.raises(Failed, match=r"raised ValueError in slot \d+: invalid.* is kept$"):
                await driver.submit(b"x")
            with pytest.raises(Rejected, match="the state machine raised KeyError") as raised:
                await driver.query(b"a: b", linearizable)
    error = raised.value
    assert (type(error), error.detail, error.message) == (Failed, "KeyError", "'a: b'")


PROGRAM = """
from pathlib import Path
from trex_paxos import connect_service, connect_service_blocking
from typing import NoReturn
from trex_paxos import open_replica, open_replica_blocking
from trex_paxos.service import command, query

class Accounts:
    @command
    def deposit(self, name: str, amount: int) -> int:
        return amount + self.balance(name)
    @query(level=2)
    def balance(self, name: str) -> int:
        return 0
    @command
    async def close(self, name: str) -> int:
        return 0
    @query(level=2)
    async def is_open(self, name: str) -> bool:
        return True
    @command
    def fail(self) -> NoReturn:
        raise KeyError

async def main() -> None:
    total: int = Accounts().deposit("ann", 5)
    async with connect_service(Accounts, deadline_s=1) as accounts:
        total = await accounts.deposit("ann", amount=5) + await accounts.balance("ann")
        await accounts.deposit("ann", "5")  # arg-type
        await accounts.balance()  # call-arg
        await accounts.withdraw()  # attr-defined
        text: str = await accounts.balance("ann")  # assignment
        total = await accounts.close("ann") + await accounts.is_open("ann")
        text = await accounts.close("ann")  # assignment
    with connect_service_blocking(Accounts, "cluster.toml") as blocking:
        total = blocking.deposit("ann", amount=5) + blocking.balance("ann")
        blocking.deposit("ann", "5")  # arg-type
        blocking.balance()  # call-arg
        total = blocking.close("ann")
        blocking.close(5)  # arg-type
        text = blocking.balance("ann")  # assignment
    files, folders = ["a/cluster.toml", "b/cluster.toml"], ["a/app", "b/app"]
    async with connect_service(Accounts, files, folders) as sharded:
        total = await sharded.balance("ann")
    connect_service_blocking(Accounts, [Path(file) for file in files])
    connect_service_blocking(Accounts, [1, 2.0][0])  # arg-type
    async with open_replica(Accounts) as replica:
        total = replica.local.balance("ann")
        replica.local.balance(5)  # arg-type
        total = replica.local.is_open("ann")
    with open_replica_blocking(Accounts) as threaded:
        text = threaded.local.balance("ann")  # assignment
"""


def test_mypy_finds_the_wrong_calls_through_either_proxy_and_no_others(tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    ran = subprocess.run(
        [sys.executable, "-m", "mypy", tmp_path / "program.py"],
        cwd=ROOT, capture_output=True, text=True,
    )  # fmt: skip
    found = re.findall(r"program\.py:(\d+): error: .*\[([\w-]+)\]$", ran.stdout, re.MULTILINE)
    lines = enumerate(PROGRAM.splitlines(), 1)
    wrong = [(str(number), line.split("# ")[1]) for number, line in lines if "# " in line]
    assert found == wrong, ran.stdout + ran.stderr
