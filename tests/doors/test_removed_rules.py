"""``--client-ca`` does not admit a caller whom a rule limits, or has limited."""

from __future__ import annotations

import pytest

from tests.doors.sites import open_site
from tests.doors.test_taking_away import NO_AUTHORITY
from tests.helpers.outside import authority, rule_for
from trex_paxos.core.access.outside import mark_of

WEB, WEB_1 = "*.web.example.com", "web-1.web.example.com"
ROOT = authority("root")
REGION = authority("region", ROOT)
TEAM = authority("team", REGION)


async def refusal(site, made) -> str:
    """Why the ports with ``--client-ca`` reject a write of ``made``; "" if they accept it."""
    folder = site.folder(made)
    http, etcd = [await site.visit(door, folder) for door in ("http+ca", "etcd+ca")]
    assert http.is_in == etcd.is_in and http.is_in == (not http.why)
    return http.why


async def test_a_mark_keeps_out_only_the_certificates_of_its_rule():
    async with open_site() as site:
        rule, made = site.rule(WEB, site.of_option), site.of_option.issue(WEB_1)
        await site.trust(fleet=mark_of(rule))
        assert "has been removed" in await refusal(site, made)
        for door in ("http", "etcd", "client", "key", "archive", "relay"):
            assert not (await site.visit(door, site.folder(made))).is_in, door
        assert not await refusal(site, site.of_option.issue("db.example.com"))
        await site.trust(later=rule)
        assert not await refusal(site, made)


@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_name_of_a_rule_needs_a_whole_chain(is_removed, monkeypatch):
    monkeypatch.setattr("tests.doors.sites.authority", lambda _: TEAM)  # the --client-ca
    async with open_site() as site:

        async def trust(name, match, ca):
            rule = rule_for(site.id, match, ca, role="reader")
            await site.trust(**{name: mark_of(rule) if is_removed else rule})

        await trust("fleet", WEB, ROOT)
        assert "add every CA of your chain" in await refusal(site, TEAM.issue(WEB_1))
        assert not await refusal(site, TEAM.issue("db.example.com"))
        await trust("another", "proxy", REGION)  # this shows that the chain leads to ROOT
        assert await refusal(site, TEAM.issue(WEB_1))


async def test_a_whole_chain_to_another_root_is_not_limited():
    async with open_site() as site:
        await site.trust(fleet=rule_for(site.id, WEB, ROOT, role="reader"))
        assert not await refusal(site, site.of_option.issue(WEB_1))


async def test_a_rule_is_not_escaped_by_extensions_that_cannot_be_read():
    async with open_site() as site:
        await site.trust(fleet=rule_for(site.id, WEB, site.of_option, role="reader"))
        limited, other = (site.of_option.issue(n, more=[NO_AUTHORITY]) for n in (WEB_1, "db"))
        assert "a trust rule matches your name" in await refusal(site, limited)
        assert not await refusal(site, other)
