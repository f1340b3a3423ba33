"""Connections that are open while the rules change, or while a certificate expires."""

from __future__ import annotations

import asyncio
import base64
import json
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.doors.sites import HOST, PATIENT_S, Site, Visit, ask, has_ended, open_site, relay_port
from tests.helpers.outside import authority
from tests.helpers.waiting import until_async
from trex_paxos import open_listener
from trex_paxos.core.access.outside import RULE_PREFIX, SHUT_OUT_PREFIX
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import Follow
from trex_paxos.listeners.listener import replica_of
from trex_paxos.listeners.source import relay
from trex_paxos.listeners.source.feed_renewal import FeedRenewal
from trex_paxos.listeners.source.upstream import Upstream
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net import fanout

ENDS_S = 10.0
"""Two seconds are promised. The rest is for a busy machine."""
LINKS = ("client", "archive", "relay")


@pytest.fixture(scope="module")
async def site():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(relay, "IDLE_S", 600)  # so that only the rules end a connection
        patch.setattr(fanout, "FOLLOW_LEASE_S", 600)
        async with open_site() as opened:
            yield opened


class Connections:
    """A connection of the machine in ``folder`` at each door, and one of a follower to the relay of
    that machine. ``readers`` has them all by name."""

    async def open(self, site: Site, folder: Path, stack: AsyncExitStack) -> None:
        self.links, self.readers = {}, {}
        machine = await stack.enter_async_context(open_listener(site.config, folder, name="web-1"))
        await machine.barrier(PATIENT_S)
        await until_async(replica_of(machine).source.forwarding.fanout._path)
        port = relay_port(machine)
        own, gate = Credentials(folder, site.id), site.source.trust.gate
        feed = await site.source._following._ask(Upstream(0, HOST, port), frozenset)
        assert isinstance(feed, fanout.FollowerFeed), feed
        stack.push_async_callback(feed.aclose)
        stack.callback(FeedRenewal(feed, own.holder, own, gate).close)
        self.readers["its follower"] = feed._reader
        feed = await fanout.open_feed(
            HOST,
            site.config.voter(1).archive_port,
            own,
            lambda _: "",
            Identity(site.id, incarnation=1 << 20),
            Follow("machine", 1 << 20),
        )
        stack.push_async_callback(feed.aclose)
        self.readers["stream"] = feed._reader
        for door in LINKS:
            link = self.links[door] = await stack.enter_async_context(site.link(door, folder))
            assert await ask(door, link) == Visit(True)
            self.readers[door] = link._reader
        watch = json.dumps({"create_request": {"key": base64.b64encode(b"color").decode()}})
        for door in site.ports:
            web = site.web(door, folder)
            if door.startswith("http"):
                opening = web.open("/v1/changes")
            else:
                opening = web.open("/v3/watch", "POST", watch.encode())
            stream = await stack.enter_async_context(opening)
            assert stream.answer.status == 200
            self.readers[door] = stream.reader

    async def still_open(self, after_s: float) -> list[str]:
        ended = await asyncio.gather(*(has_ended(each, after_s) for each in self.readers.values()))
        return [name for name, is_over in zip(self.readers, ended, strict=True) if not is_over]


@pytest.mark.parametrize("event", ["removed", "changed", "shut-out", "expired"])
async def test_all_connections_end_with_the_rights(site, event, monkeypatch):
    company, name = authority(event), f"web-1.{event}.example.com"
    rule, connections = site.rule(f"*.{event}.example.com", company), Connections()
    await site.trust(**{event: rule})
    made = company.issue(name)
    folder = site.folder(made)
    async with AsyncExitStack() as stack:
        await connections.open(site, folder, stack)
        match event:
            case "removed":
                await site.admin.delete(RULE_PREFIX + event)
            case "changed":
                await site.trust(changed=replace(rule, prefixes=("elsewhere/",)))
            case "shut-out":
                await site.admin.put(SHUT_OUT_PREFIX + name, "")
            case _:
                clock = SimpleNamespace(time=lambda: made.not_after_s)
                monkeypatch.setattr("trex_paxos.runtime.net.gate.time", clock)
                monkeypatch.setattr("trex_paxos.runtime.http.ruled_callers.time", clock)
        assert await connections.still_open(ENDS_S) == []
    assert (await site.visit("key", folder)).is_in == (event == "changed")


async def test_no_connection_ends_when_an_overlapping_bundle_replaces_the_old_one(site):
    old, new, pattern = authority("rotating"), authority("rotating"), "*.rotating.example.com"
    await site.trust(rotating=site.rule(pattern, old))
    connections, name = Connections(), "web-1.rotating.example.com"
    async with AsyncExitStack() as stack:
        await connections.open(site, site.folder(old.issue(name)), stack)
        await site.trust(rotating=site.rule(pattern, new, old))
        gates = (site.source.trust.gate, site.voters[1]._clients.gate)
        await until_async(lambda: not any(gate._unchecked for gate in gates))
        for door in (*LINKS, *site.ports):
            assert await site.visit(door, site.folder(new.issue(name))) == Visit(True), door
        for door, link in connections.links.items():
            assert await ask(door, link) == Visit(True), door
        # A port checks the caller before each piece of a stream.
        await site.admin.put("color", "after the rotation")
        for door in site.ports:
            words = b"after the rotation"
            wanted = words if door.startswith("http") else base64.b64encode(words)
            await connections.readers[door].readuntil(wanted)
        assert await connections.still_open(after_s=0) == list(connections.readers)
        await site.trust(rotating=site.rule(pattern, new))
        assert await connections.still_open(ENDS_S) == []
