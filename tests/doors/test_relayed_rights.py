"""A relay gives no right: the leader answers a relayed client as it answers a direct one."""

# ruff: noqa: F811 - fixtures are imported
from __future__ import annotations

import pytest

from tests.helpers.outside import authority
from tests.helpers.waiting import until_async
from tests.voters.cut_clients import SOON_S, close_client_port, trio  # noqa: F401
from trex_paxos.client.driver.connection import _LinkLost
from trex_paxos.core.access import REVOKED_KEY, ROLES, Grant
from trex_paxos.core.access.outside import RULE_PREFIX, SHUT_OUT_PREFIX, rule_text
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import ConfigGet, ConfigPut, encode_command, encode_question
from trex_paxos.core.wire import messages as m
from trex_paxos.listeners.source.catchup import why_not_ask
from trex_paxos.runtime.net.inner_tls import InnerTls
from trex_paxos.voters import Unauthorized, connect
from trex_paxos.voters.net.clients import ClientConnection

WEB_1 = "web-1.web.example.com"
KEYS = ("web/web-1/a", "secret")


def requests(leader: int) -> list[m.ClientRequest]:
    """One of each kind that needs a right. Those that are allowed change nothing."""
    return [
        m.StatusRequest(1),
        *(m.Query(1, encode_question(ConfigGet(key)), True) for key in KEYS),
        *(m.Submit(1, m.Kind.COMMAND, 999, 1, 1, encode_command(ConfigPut(k, ""))) for k in KEYS),
        m.Renew(1, (999,)),
        m.SessionQuery(1, 999),
        m.KeysRequest(1, stream=True),
        m.HandOverRequest(1, 99),
        m.LevelRequest(1, 99),
        m.VoterRequest(1, 999, (), (leader,), ()),
        m.RevokeRequest(1, ("ab",)),
    ]


async def answers(link, leader: int) -> list[object]:
    """The replies to :func:`requests`, without what depends on the time. A closed connection ends
    the list."""
    found: list[object] = []
    for request in requests(leader):
        try:
            reply = await link.ask(request)
        except _LinkLost:
            break
        match reply:
            case m.Status():
                found.append(reply.grant)
            case m.Refusal():
                found.append((reply.reason, reply.detail))
            case _:
                found.append((type(reply), reply.body))
    return found


def is_denied(answer: object) -> bool:
    return isinstance(answer, tuple) and answer[0] == m.RefusalReason.UNAUTHORIZED


async def with_rule(trio):
    company = authority("company")
    await trio.client.put(RULE_PREFIX + "fleet", rule_text(trio.rule("*.web.example.com", company)))
    await until_async(lambda: all(each._clients.gate.rules.rules for each in trio.voters.values()))
    return company


async def revoke(trio, folder) -> None:
    await trio.client.put(REVOKED_KEY, f'["{trio.held(folder).holder.serial}"]')
    await until_async(lambda: trio.leader._clients.revoked)


async def test_each_certificate_gets_the_same_answers_directly_and_through_a_relay(trio):
    company, leader = await with_rule(trio), trio.leader_id
    for key in KEYS:
        await trio.client.put(key, "1")
    admitted = {role: trio.issued(Grant("a", role)) for role in ROLES if role != "voter"} | {
        "voter": trio.cluster.credentials(f"voter-{trio.other_id}"),
        "limited": trio.issued(Grant("b", "writer", ("web/",), read_prefixes=("web/",))),
        "by a rule": trio.folder(company.issue(WEB_1)),
    }
    denied = {}
    for name, folder in admitted.items():
        async with trio.direct(leader, folder) as link:
            direct = await answers(link, leader)
        assert len(direct) == len(requests(leader))
        denied[name] = sum(map(is_denied, direct))
        for outer in (folder, None):  # an admin's relay lends none of the admin's rights
            async with trio.relayed(folder, outer) as link:
                assert await answers(link, leader) == direct, name
    assert denied.pop("admin") == 0 and all(denied.values())

    revoked = trio.issued(Grant("c", "admin"))
    await revoke(trio, revoked)
    for folder in (revoked, trio.folder(company.issue("db-1.example.com"))):
        async with trio.direct(leader, folder) as link:
            (refusal,) = await answers(link, leader)
        async with trio.relayed(folder) as link:
            assert is_denied(refusal) and await answers(link, leader) == [refusal]


@pytest.mark.parametrize("event", ["revoked", "rule-removed"])
async def test_the_leader_ends_a_relayed_connection_with_its_rights(trio, event):
    company = await with_rule(trio)
    is_own = event == "revoked"
    folder = trio.issued(Grant("a", "writer")) if is_own else trio.folder(company.issue(WEB_1))
    async with trio.relayed(folder) as link:  # the follower sees an admin, and ends nothing
        assert isinstance(await link.ask(m.StatusRequest(1)), m.Status)
        await (revoke(trio, folder) if is_own else trio.client.delete(RULE_PREFIX + "fleet"))
        with pytest.raises(_LinkLost):  # noqa: PT012 - the reason may come before the end
            while await link.receive(SOON_S / 2) is not None:
                pass


async def test_a_client_that_is_revoked_while_relayed_is_told_so(trio):
    folder = trio.issued(Grant("a", "writer"))
    await close_client_port(trio.leader)
    async with connect(trio.config, folder, deadline_s=SOON_S) as client:
        await client.put("a", "1")
        await revoke(trio, folder)
        with pytest.raises(Unauthorized, match="was revoked"):
            await client.get("a")


async def test_a_client_that_is_shut_out_while_relayed_is_told_so(trio):
    folder = trio.folder((await with_rule(trio)).issue(WEB_1))
    await close_client_port(trio.leader)
    async with connect(trio.config, folder, deadline_s=SOON_S) as client:
        await client.get(KEYS[0])
        await trio.client.put(SHUT_OUT_PREFIX + WEB_1, "")
        gates = [each._clients.gate for each in trio.voters.values()]
        await until_async(lambda: all(each.rules.shut_out and not each._watched for each in gates))
        for read in ("linearizable", "local"):
            with pytest.raises(Unauthorized, match="shut out"):
                await client.get(KEYS[0], read=read)
        with pytest.raises(Unauthorized, match="shut out"):
            await client.driver.find_leader()


async def test_a_client_notices_if_another_voter_answers_in_place_of_the_leader(trio):
    clients = trio.follower._clients

    def answer_itself(client, request):
        client.reply(m.Answer(request.id, 0, b""))
        client.flush()
        InnerTls(client.transport, ClientConnection(clients), clients.context_now())

    trio.follower._requests._relay = answer_itself
    with pytest.raises(_LinkLost, match=f"voter.{trio.follower_id}"):
        async with trio.relayed():
            pass
    async with trio.link("client", trio.cluster.credentials(), trio.follower_id) as link:
        await link.ask(m.RelayRequest(1, trio.leader_id), SOON_S)
        with pytest.raises(ConfigError):
            await link.inner(
                "127.0.0.1", trio.held(), lambda who: why_not_ask(trio.leader_id, frozenset, who)
            )


async def test_a_relay_leads_only_to_the_leader_and_never_into_another(trio):
    async with trio.direct(trio.follower_id) as link:
        for voter in (trio.other_id, trio.follower_id, 0, 99):
            reply = await link.ask(m.RelayRequest(1, voter))
            assert isinstance(reply, m.Refusal) and "not its leader" in reply.detail
    async with trio.relayed() as link:
        assert "only one relay" in (await link.ask(m.RelayRequest(1, trio.leader_id))).detail


async def test_a_voter_without_a_seat_carries_no_client(trio, monkeypatch):
    seats, has = trio.leader._seats, trio.leader._seats.has
    monkeypatch.setattr(
        seats, "has", lambda voter, disk: voter != trio.follower_id and has(voter, disk)
    )
    async with trio.direct(trio.follower_id) as link:
        assert isinstance(await link.ask(m.RelayRequest(1, trio.leader_id)), m.Refusal)
    assert trio.leader.status().counters["peer_tcp.dropped.sender"]
