"""Who gets the stream key, and what the key is not good for."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from tests.doors.sites import PATIENT_S, Site, Visit, ask
from tests.helpers.outside import authority, rule_for
from tests.helpers.waiting import until_async
from trex_paxos.core.access import REVOKED_KEY, Grant
from trex_paxos.core.access.outside import RULE_PREFIX, SHUT_OUT_PREFIX, rule_text
from trex_paxos.core.access.vouching import vouched
from trex_paxos.core.wire.keys import KEY_BYTES, Key, KeyRing
from trex_paxos.core.wire.messages import KeysRequest, Kind, Refusal, RepairRequest, Submit
from trex_paxos.listeners.listener import replica_of
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.testing import open_cluster
from trex_paxos.voters.server import admission

WEB_1 = "web-1.web.example.com"


async def with_fleet(cluster):
    """A site with only the voters' doors, and the folder of a machine that a rule admits."""
    site, company = Site(cluster), authority("company")
    site.admin = await cluster.client()
    await site.admin.put(RULE_PREFIX + "fleet", rule_text(site.rule("*.web.example.com", company)))
    gates = [voter._clients.gate for voter in site.voters.values()]
    await until_async(lambda: all(gate.rules.rules for gate in gates))
    return site, site.folder(company.issue(WEB_1))


async def test_a_leader_that_is_cut_off_or_deposed_gives_no_key():
    async with open_cluster(3) as cluster:
        site, folder = await with_fleet(cluster)
        old = await cluster.leader()
        async with site.link("client", folder, old) as link:
            assert await ask("key", link) == Visit(True)
            cluster._group.cut_off(old)  # the request arrives while the voter believes it leads
            assert not (await ask("key", link)).is_in
            await cluster.cut_off(old)
            await site.admin.put(SHUT_OUT_PREFIX + WEB_1, "")
            assert not (await ask("key", link)).is_in
        new = await cluster.leader()
        await until_async(lambda: site.voters[new]._clients.gate.rules.shut_out)
        async with site.link("client", folder, new) as link:
            assert "has shut out" in (await ask("key", link)).why


@pytest.mark.parametrize("event", ["revoked", "shut-out", "expired", "no-follower"])
async def test_the_rights_of_this_moment_decide_and_not_those_of_the_handshake(event, monkeypatch):
    async with open_cluster() as cluster:
        site, machine = await with_fleet(cluster)
        folder = machine if event == "shut-out" else site.issued(Grant("a", "listener"))
        holder = Credentials(folder, site.id).holder
        async with site.link("client", folder) as link:
            assert await ask("key", link) == Visit(True)
            (server_side,) = (
                each.holder
                for each in site.voters[1]._clients.connections
                if each.holder.not_after_s == holder.not_after_s
            )
        match event:
            case "revoked":
                await site.admin.put(REVOKED_KEY, f'["{holder.serial}"]')
            case "shut-out":
                await site.admin.put(SHUT_OUT_PREFIX + WEB_1, "")
            case "expired":
                monkeypatch.setattr(admission, "time", SimpleNamespace(time=lambda: 1e12))
            case _:
                server_side = Credentials(site.issued(Grant("b", "writer")), site.id).holder
        # As for a request that has waited for its heartbeat round meanwhile.
        reply = site.voters[1]._key_giver.secret(server_side, KeysRequest(1, stream=True), 1, 1)
        assert isinstance(reply, Refusal)
        words = {"shut-out": "has shut out", "no-follower": "To receive the stream"}
        assert words.get(event, event) in reply.detail


async def test_a_revoked_certificate_or_one_without_the_stream_gets_no_key():
    async with open_cluster() as cluster:
        site, admin = Site(cluster), await cluster.client()
        revoked = site.issued(Grant("a", "listener"))
        await admin.put(REVOKED_KEY, f'["{Credentials(revoked, site.id).holder.serial}"]')
        await until_async(lambda: site.voters[1]._clients.revoked)
        assert "was revoked" in (await site.visit("key", revoked)).why
        writer = site.issued(Grant("b", "writer"))
        assert "To receive the stream" in (await site.visit("key", writer)).why


async def test_a_writer_of_another_authority_names_no_caller():
    async with open_cluster() as cluster:
        site, company = Site(cluster), authority("company")
        voter, admin = site.voters[1], await cluster.client()
        rule = rule_for(site.id, WEB_1, company)  # without --follow, but it may have stolen the key
        await admin.put(RULE_PREFIX + "fleet", rule_text(rule))
        await until_async(lambda: voter._clients.gate.rules.rules)
        stream = Credentials(cluster.credentials("listener"), site.id).keys.stream
        writers = {
            "port": site.issued(Grant("port", "writer")),
            f"fleet/{WEB_1}": site.folder(company.issue(WEB_1)),
        }
        callers, add = [], voter._clients.submits.add

        def note(client, submit, size):
            callers.append(submit.caller and submit.caller.name)
            return add(client, submit, size)

        voter._clients.submits.add = note
        for name, folder in writers.items():
            caller = vouched(stream, Grant(name, "writer"), "ann")
            async with site.link("client", folder) as link:
                await link.ask(Submit(1, Kind.OPEN, 0, 0, 0, b"", caller), PATIENT_S)
        assert callers == ["ann", None]


@pytest.mark.parametrize("outdated", ["lacks-the-new-key", "still-encrypts-with-the-old"])
async def test_a_listener_repairs_no_newer_slot_under_an_outdated_key(outdated):
    async with open_cluster() as cluster:
        admin, listener = await cluster.client(), await cluster.listener()
        source, sent = replica_of(listener).source, []
        repairs, known = source._repairs, source._credentials.keys.stream.first
        await until_async(lambda: repairs.streamed >= listener.applied)
        repairs._resend = lambda piece: sent.append(piece.first + len(piece.values) - 1) or 0
        source.keys.heard = source.keys.undecrypted = lambda *_: None  # no new key arrives
        other = Key(known.epoch + 1, bytes(KEY_BYTES))
        keys = (other,) if outdated == "lacks-the-new-key" else (other, known)
        source._credentials.give_stream(KeyRing(keys))
        source._use_keys()
        before = repairs.streamed
        await admin.put("secret", "after the rotation")
        await listener.barrier(PATIENT_S)
        if known in keys:
            heard = []
            source.keys.heard = lambda *_: heard.append(True)
            await until_async(lambda: len(heard) > 1)
        assert source.trust.cache.last > before
        repairs.request(RepairRequest("thief", source.instance, before + 1, listener.applied))
        repairs.request(RepairRequest("thief", source.instance, before, listener.applied))
        await until_async(lambda: sent)
        assert max(sent) == before
