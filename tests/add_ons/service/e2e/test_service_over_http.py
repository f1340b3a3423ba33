"""A service through a listener's HTTP port, with real processes."""

from __future__ import annotations

import re
import shutil
from contextlib import ExitStack, asynccontextmanager, closing

import anyio
import httpx
import pytest
from anyio.to_thread import run_sync

from tests.add_ons.etcd.processes import event, start
from tests.add_ons.service.e2e.service_voters import BOOKING, Voters, shops, three_voters
from tests.e2e.harness import DEADLINE_S
from tests.helpers.releases import ROOT
from trex_paxos.admin.ports import PortBlock
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import Child, LocalCluster

__all__ = ["shops"]
pytestmark = [pytest.mark.e2e, pytest.mark.anyio]
ROOMS = 60
COUNTED = """
from hotel import Booking, Hotel, Stay, command, query

class Counted(Hotel):
    runs: int = 0

    @command
    def book(self, stay: Stay) -> Booking:
        self.runs += 1
        return super().book(stay)

    @query
    def times_run(self) -> int:
        return self.runs
"""
"""A repeated `book` gives the same booking, so only a count can show one."""


@asynccontextmanager
async def listener_of(cluster, *options):
    """A client of a new listener's port."""
    with closing(PortBlock()) as block:
        address = f"127.0.0.1:{block.ports[0]}"
        listener = start(cluster, f"--http={address}", "--http-insecure", *options)
        await run_sync(event, listener, "listener.http.ready")
        async with httpx.AsyncClient(
            base_url=f"http://{address}", timeout=None, trust_env=False
        ) as web:
            yield web


async def settled(web, path, body):
    """The first answer to a read that does not ask for another try."""
    with anyio.fail_after(DEADLINE_S):
        while (answer := await web.post(f"/v1/{path}", json=body)).status_code == 503:
            pass
    return answer


@pytest.mark.skipif(shutil.which("node") is None, reason="node is not installed")
async def test_javascript_books_while_the_leader_is_killed(tmp_path):
    (tmp_path / "counted.py").write_text(COUNTED)
    async with three_voters(tmp_path, f"{BOOKING}:{tmp_path}") as voters:
        cluster, nights = voters.cluster, [f"2030-05-0{day}" for day in range(1, 5)]
        cluster.authority.issue(Grant("etcd", "writer"), cluster.credentials("etcd"))
        await voters.start("counted:Counted")
        async with listener_of(cluster, "--http-write") as web:
            with ExitStack() as stack:
                leader, guests = (await voters.driver.find_leader()).voter, []
                program = [shutil.which("node"), str(ROOT / "examples/http/book.mjs")]
                for night in nights:
                    words = [*program, str(web.base_url).rstrip("/"), night, str(ROOMS)]
                    guests.append(Child(night, words, tmp_path / night, {}))
                    stack.callback(guests[-1].kill)
                await run_sync(guests[0].wait_for_line, "room 10:", DEADLINE_S)
                follower, since = cluster.voter(leader % 3 + 1), guests[0].line_count
                cluster.voter(leader).kill()
                follower.pause()  # no new leader until a request has had to be repeated
                await run_sync(guests[0].wait_for_line, "asking again", DEADLINE_S, since)
                follower.resume()
                for guest in guests:
                    assert await run_sync(guest.wait, 2 * DEADLINE_S) == 0, guest.output
            for night, guest in zip(nights, guests, strict=True):
                kept = (await settled(web, "service/on", {"night": night})).json()
                told = re.findall(r"^room (\d+): booking (\d+)", guest.output, re.MULTILINE)
                assert told == [(str(it["stay"]["room"]), str(it["number"])) for it in kept]
                assert len(told) == ROOMS
            assert (await settled(web, "service/times_run", {})).json() == len(nights) * ROOMS


@pytest.mark.full
@pytest.mark.compatibility
async def test_calls_and_the_document_follow_an_upgrade_of_the_class(tmp_path, shops):
    async def fields_of_an_item():
        with anyio.fail_after(DEADLINE_S):
            while "Shop.ItemInput" not in (schemas := await components()):
                pass
        return list(schemas["Shop.ItemInput"]["properties"])

    async def components():
        return (await web.get("/v1/openapi.json")).json()["components"]["schemas"]

    with LocalCluster(tmp_path / "cluster", voters=1) as cluster:
        async with open_driver(cluster.config_path, deadline_s=DEADLINE_S) as driver:
            voters = Voters(cluster, driver, shops)
            await voters.start("shop_1:Shop")
            async with listener_of(cluster) as web:
                assert (await settled(web, "service/labels", {})).json() == []
                assert await fields_of_an_item() == ["name"]
                await voters.start("shop_2:Shop")
                assert await fields_of_an_item() == ["name", "price"]
                assert voters.alarms() == []
