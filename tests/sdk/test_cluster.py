"""Both packages against a real voter, through an agent, listeners and proxies."""

from __future__ import annotations

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise
from pathlib import Path
from uuid import uuid4

import pytest

from tests.agent.machine import request
from tests.helpers.releases import LAST, check_out, environment_of
from tests.helpers.waiting import SOON_S, until
from tests.listeners.web import listening
from tests.listeners.writes.languages import LISTENERS, open_site
from tests.listeners.writes.served import Caller
from tests.sdk.drivers import HOUR_MS
from tests.sdk.scripted import RESET, Reply, scripted
from tests.sdk.servers import Agent, start_proxy
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.members.conditions import condition_of

pytestmark = [pytest.mark.e2e, pytest.mark.full]


@pytest.fixture
def name():
    """A name of this test's own, which needs encoding."""
    return f"web/{uuid4().hex[:8]} +?%ü"


def test_keys_are_written_compared_and_watched(trex, site, agent, name):
    watch = trex.open(agent.address).start("watch", name)
    assert watch.expect("reset")[1] == {} and trex.do("get", name) is None
    text = ' "text"\n\n\u2028😀' * 20_000
    slot = trex.do("put", name, text, ifSlot=0)
    assert trex.do("get", name) == [text, slot] and site.client.get(name).value == text
    assert watch.expect("change") == [slot, {name: text}]
    for unmet in (0, slot - 1, slot + 1):
        assert trex.error("put", name, "", ifSlot=unmet) == "precondition_failed"
        assert trex.error("delete", name, ifSlot=unmet) == "precondition_failed"
    slot = trex.do("put", name, "", ifSlot=slot)
    assert trex.do("ask", "GET", "/v1/config?prefix=web/")["entries"] == [
        {"key": name, "value": "", "slot": slot}
    ]
    assert trex.do("delete", name, ifSlot=slot) is True and trex.do("delete", name) is False
    assert [watch.expect("change")[1] for _ in range(2)] == [{name: ""}, {name: None}]
    assert trex.error("put", "other/key", "") == "forbidden"


def test_the_queue_is_shared_with_python_and_survives_a_reload(trex, site, agent, name):
    client = site.client
    with client.election(name) as first:
        assert trex.open(agent.address).error("elect", name, "me", waitMs=0) == "timeout"
        until(lambda: len(client.elections(name)) == 1)
        lead = trex.start("elect", name, "me", ttlMs=HOUR_MS)
        queue = until(lambda: len(claims := [*client.elections(name)]) == 2 and claims)
        watch = trex.start("watch", name)
        watch.expect("reset")
        agent.reload()
        assert [*client.elections(name)] == queue
    token = lead.expect("holds")
    assert token > first.token and trex.do("leader", name) == ["me", token]
    agent.reload()
    slot = client.put(name, "after").slot
    assert watch.expect("change") == [slot, {name: "after"}]
    assert lead.tell("held") and lead.finish() == ("done", None)
    assert trex.do("leader", name) is None
    client.delete(name)


def test_a_last_checkpoint_is_written_and_an_ephemeral_key_ends_with_the_lock(
    trex, site, agent, name
):
    lead = trex.open(agent.address).start("elect", name, "me")
    lead.expect("holds")
    trex.do("put", f"{name}/leader", "me", ifHeld=lead.number, ephemeral=True, ifSlot=0)
    assert trex.error("put", f"{name}/leader", "", ifHeld=lead.number, ifSlot=0) == (
        "precondition_failed"
    )
    lead.tell("abort")
    lead.expect("stop")
    trex.do("put", name, "checkpoint", ifHeld=lead.number)
    assert trex.do("delete", f"{name}/none", ifHeld=lead.number) is False
    assert site.client.get(f"{name}/leader").value == "me" and lead.finish() == ("done", None)
    assert site.client.get(f"{name}/leader") is None
    assert site.client.get(name).value == "checkpoint"
    site.client.delete(name)


@pytest.mark.parametrize("call", [("put", "new"), ("delete",)], ids=["put", "delete"])
def test_a_holder_that_has_not_noticed_its_loss_changes_nothing(trex, site, agent, name, call):
    lock = trex.open(agent.address).start("lock", name, ttlMs=HOUR_MS)
    lock.expect("holds")
    slot = site.client.put(name, "old").slot
    (claim,) = site.client.locks(name)
    site.client.revoke(claim.lease)
    assert lock.tell("held")
    conditions = {"ifHeld": lock.number} | ({"ifSlot": 0} if call[1:] else {})
    assert trex.error(call[0], name, *call[1:], **conditions) == "lost"
    assert site.client.get(name).slot == slot and lock.finish() == ("failed", "lost")
    site.client.delete(name)


def test_a_thousand_waiters_are_served_and_no_other_holder_loses_its_lock(trex, agent, name):
    others = [trex.open(agent.address).start("lock", f"{name}/{each}") for each in range(5)]
    for other in others:
        other.expect("holds")
    waiters = [trex.start("lock", name, isBrief=True) for _ in range(1000)]
    until(lambda: all(each.events.qsize() == 2 for each in waiters), 5 * SOON_S, explain=trex.log)
    assert len({each.expect("holds") for each in waiters}) == len(waiters)
    assert {each.next() for each in waiters} | {each.finish() for each in others} == {
        ("done", None)
    }


def test_a_router_fails_no_request_through_a_reload_and_a_restart_of_its_agent(trex, site, agent):
    client, ring, is_over = site.client, uuid4().hex[:8], threading.Event()
    client.rings.create(ring, prefix=f"web/{ring}/")
    client.join(f"web/{ring}/0", address="server:80")
    trex.open(agent.address).do("ask", "GET", "/v1/rings?read=linearizable")
    follow, served = trex.start("follow", ring), []
    follow.expect("ring")

    def route():
        while not is_over.wait(0.005):
            served.append(follow.tell("picks", "1", body=["key"])[0][0][1])

    def restart():
        assert agent.child.terminate(SOON_S) == 0
        before = len(served)
        until(lambda: len(served) > before + 20)
        agent.start()

    with ThreadPoolExecutor() as pool:
        routers = [pool.submit(route) for _ in range(3)]
        try:
            for number, fault in enumerate((agent.reload, restart), 1):
                fault()
                client.join(f"web/{ring}/{number}", address="server:80")
                assert len(follow.expect("ring")[1]) == number + 1
        finally:
            is_over.set()
    assert [each.result() for each in routers] == [None] * 3 and {*served} == {"server:80"}


def test_a_quiet_ring_stays_young_and_all_ages_grow_without_the_voters(trex):
    with open_site(1) as site:
        follow = trex.open(site.addresses[0]).start("follow", "default")
        follow.expect("ring")
        ages = [follow.tell("age")]

        def has_fallen_twice():
            ages.append(follow.tell("age"))
            return sum(after < before - 1 for before, after in pairwise(ages)) >= 2

        until(has_fallen_twice)
        assert max(ages) < 10 and trex.do("age") < 10 and follow.events.empty()
        site.cluster.voter(1).kill()
        until(lambda: min(follow.tell("age"), trex.do("age")) > 10)


def test_a_strict_member_is_picked_only_while_it_passes(trex, site, agent):
    client, ring = site.client, uuid4().hex[:8]
    client.rings.create(ring, prefix=f"web/{ring}/")
    member, fields = f"web/{ring}/1", {"address": "db:5432", "ring": ring, "strict": True}
    trex.open(agent.address).do("ask", "GET", "/v1/rings?read=linearizable")
    assert trex.error("register", "web/slip", body=fields) == "invalid"
    assert trex.error("register", member, body={"address": ":5432"}) == "invalid"
    options = {"intervalMs": 20, "lingerMs": 0, "ttlMs": HOUR_MS}
    registered = trex.start("register", member, body=fields, **options)
    until(lambda: trex.do("pick", "key", ring=ring) == [member, "db:5432"])
    trex.do("health", "no")
    until(lambda: trex.do("pick", "key", ring=ring) is None)
    assert condition_of(client.member(member)).why == "standby"
    registered.tell("abort")
    registered.expect("done")
    until(lambda: client.member(member) is None)


def test_members_keep_their_leases_and_drains_while_their_machine_is_unlisted(trex):
    """The voters of the last release do not know the mark."""
    with open_site(1, has_old_voters=True) as site:
        client, agent = site.client, Agent(site, "agent")
        caller = Caller(Path(agent.address.removeprefix("unix:")))
        members = {"web/strict": {"strict": True}, "web/drained": {}}
        trex.open(agent.address)
        for member, fields in members.items():
            trex.start("register", member, body=fields, intervalMs=20, lingerMs=0, ttlMs=30_000)

        def whys():
            found = {each.id: condition_of(each).why for each in client.members()}
            return [found.get(member, "gone") for member in members]

        def wait_for_reports():
            """A report renews its lease, which moves the lease's end."""
            ends_s = {lease: end_of(lease) for lease in leases}
            until(lambda: all(end_of(lease) > end_s + 1 for lease, end_s in ends_s.items()))

        def end_of(lease):
            left_ms = asyncio.run(caller.get(f"leases/{lease}")).json["remaining_ms"]
            return time.monotonic() + left_ms / 1000

        until(lambda: whys() == [None, None])
        client.update("web/drained", state="draining")
        leases = [client.member(member).lease for member in members]
        agent.do("unlist", "--fail-on-warning")
        assert whys() == ["stopped", "drained"]
        agent.reload()
        assert agent.child.terminate(SOON_S) == 0
        agent.start()
        agent.wait()
        wait_for_reports()
        assert whys() == ["stopped", "drained"]
        agent.do("relist")
        until(lambda: whys() == [None, "drained"])
        assert [client.member(member).lease for member in members] == leases


@pytest.fixture(scope="module")
def old_agent(site):
    release = environment_of(check_out(LAST, site.cluster.directory / "release"))
    return Agent(site, "old-agent", **release)


def test_an_agent_of_the_last_release_serves_rings_ages_and_writes_under_a_lock(
    trex, old_agent, name
):
    follow = trex.open(old_agent.address).start("follow", "default")
    follow.expect("ring")
    assert None not in (follow.tell("age"), trex.do("age"))
    lock = trex.start("lock", name)
    lock.expect("holds")
    slot = trex.do("put", name, "me", ifHeld=lock.number, ephemeral=True)
    assert trex.do("get", name) == ["me", slot]
    assert trex.error("delete", name, ifHeld=lock.number, ifSlot=0) == "precondition_failed"
    assert lock.finish() == ("done", None) and trex.do("get", name) is None


def test_a_lock_is_kept_past_a_silent_and_a_killed_listener_but_not_past_the_voters(trex):
    with open_site(1) as site, listening() as silent:
        client, first = site.client, f"http://127.0.0.1:{silent.getsockname()[1]}"
        lock = trex.open(first, *site.addresses).start("lock", "job", ttlMs=6000)
        token = lock.expect("holds")
        site.cluster.children[LISTENERS[0]].kill()
        longer = client.grant(8000).slot
        until(lambda: client.lease_info(longer) is None)  # the holder has renewed meanwhile
        assert lock.tell("held") and [each.token for each in client.locks("job")] == [token]
        site.cluster.voter(1).pause()
        lock.expect("stop")
        site.cluster.voter(1).resume()
        assert lock.finish() == ("failed", "lost")


def test_stale_reads_answer_from_a_listener_that_started_during_an_outage(trex):
    with open_site(1) as site:
        place = site.cluster.directory / "stored"
        options = "--name", "stored", "--dir", place, "--http", f"unix:{place}.sock"
        site.client.join("a", address="a:1")
        slot = site.client.put("key", "kept").slot
        listener = site.cluster.start("stored", "trex_paxos.listeners", "run", *options)
        trex.open(f"unix:{place}.sock")
        until(lambda: trex.do("get", "key"))
        assert listener.terminate(SOON_S) == 0
        site.cluster.voter(1).kill()
        site.cluster.start("stored", "trex_paxos.listeners", "run", *options)
        current = trex.start("get", "key")
        assert trex.do("get", "key", stale=True) == ["kept", slot]
        assert trex.do("pick", "key", stale=True) == ["a", "a:1"]
        assert trex.start("watch", "key", stale=True).expect("reset")[1] == {"key": "kept"}
        assert [*trex.start("follow", "default", stale=True).expect("ring")[1]] == ["a"]
        assert current.events.empty() and trex.do("age") is None


def test_a_certificate_opens_a_listeners_port(trex, site, ports):
    cluster, port = site.cluster, next(ports)
    own, server = (cluster.credentials(f"{each}-{port}") for each in ("app", "server"))
    cluster.authority.issue(Grant("app", "writer", ("app/",), read_prefixes=("app/",)), own)
    cluster.authority.issue(Grant("server", "writer"), server, hosts=["127.0.0.1"])
    place = "--name", f"tls-{port}", "--dir", cluster.directory / f"tls-{port}", "--no-store"
    options = "--http", f"127.0.0.1:{port}", "--http-write", "--http-certificate", server
    listener = cluster.start(f"tls-{port}", "trex_paxos.listeners", "run", *place, *options)
    trex.open(f"https://127.0.0.1:{port}", credentials=own).do("get", "app/none")
    slot = trex.do("put", "app/key", "value")
    assert trex.do("get", "app/key") == ["value", slot]
    assert trex.error("put", "other/key", "") == "forbidden"
    assert trex.do("age") is not None
    lock = trex.start("lock", "app/job")
    lock.expect("holds")
    assert trex.error("put", "app/key", "", ifHeld=lock.number, ifSlot=0) == "precondition_failed"
    trex.do("put", "app/key", "", ifHeld=lock.number, ephemeral=True)
    assert lock.finish() == ("done", None) and trex.do("get", "app/key") is None
    listener.terminate(SOON_S)


@pytest.mark.parametrize("proxy", ["nginx", "haproxy", "nginx-rewriting"])
def test_behind_a_proxy_a_lock_has_one_holder(trex, site, ports, name, proxy):
    trex.open(start_proxy(site, proxy, next(ports))).do("get", name)
    assert site.client.get(name) is None and trex.do("put", f"/{name}", "1")
    assert site.client.get(f"/{name}").value == "1"
    with site.client.lock(f"/{name}") as first:
        lock = trex.start("lock", f"/{name}")
        if proxy == "nginx-rewriting":
            assert lock.expect("failed") == "invalid"
            return
        until(lambda: len(site.client.locks(f"/{name}")) == 2)
    assert lock.expect("holds") > first.token and lock.finish() == ("done", None)


@pytest.mark.parametrize("proxy", ["nginx", "haproxy", "nginx-defaults"])
def test_behind_a_proxy_a_write_is_sent_once(trex, site, ports, proxy):
    """Both listeners die before they respond. With the manual's recipe, a PUT is safe too."""
    port = next(ports)
    sockets = [Path(f"{site.cluster.directory}/{port}-{each}") for each in LISTENERS]
    routes = {"POST txn": [RESET], "PUT config": [RESET], "GET config": [Reply(200, {"value": ""})]}
    with scripted(routes, sockets[0]) as one, scripted(routes, sockets[1]) as two:
        trex.open(start_proxy(site, proxy, port, sockets)).do("get", "ready")
        assert trex.error("put", "key", "1") == "outcome_unknown"
        assert len(one.seen("POST txn") + two.seen("POST txn")) == 1
        if proxy == "nginx":
            assert request(port, "/v1/config/key", "PUT")[0] == 502
            assert len(one.seen("PUT config") + two.seen("PUT config")) == 1
