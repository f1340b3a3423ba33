"""Intermediates and renewals at real doors: who stays admitted, and what is announced."""

from __future__ import annotations

import shutil
import time
from types import SimpleNamespace

import pytest

from tests.doors.sites import PATIENT_S, open_site
from tests.helpers.outside import DAY_S, authority
from tests.helpers.waiting import until_async
from trex_paxos import connect
from trex_paxos.client.driver import driver, renewal
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http import credentials as port_credentials
from trex_paxos.runtime.identity import credentials
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.net import gate

HOUR_S = 3600


@pytest.fixture(scope="module")
async def site():
    async with open_site() as opened:
        yield opened


def pass_time(monkeypatch, seconds, *modules):
    clock = SimpleNamespace(**vars(time) | {"time": lambda: time.time() + seconds})
    for module in modules:
        monkeypatch.setattr(module, "time", clock)


def renew(site, folder, made):
    shutil.copytree(site.folder(made), folder, dirs_exist_ok=True)


def named(site):
    return {each.name: each.until_s for each in site.voters[1]._report.certificates.ending}


def warnings(caplog):
    ends = (each for each in caplog.records if "certificate.ends" in each.getMessage())
    return " ".join(each.trex_fields["why"] for each in ends)


async def admitting(site, folder):
    doors = ("client", "archive", "relay", *site.ports)
    return {(await site.visit(door, folder)).is_in for door in doors}


async def test_a_second_rule_locks_nobody_out_if_it_has_expired_or_is_linked(site, monkeypatch):
    root = authority("root")
    policy = authority("policy", root)
    issuing = authority("issuing", policy)
    folder = site.folder(issuing.issue("web-1.a.test"))
    expired = authority("issuing", policy, key=issuing.key, left_s=-60)
    ending = authority("issuing", policy, key=issuing.key, left_s=HOUR_S)
    for bundle, is_in in (([expired], True), ([issuing, policy], True), ([ending], False)):
        await site.trust(a=site.rule("*.a.test", root), b=site.rule("*.b.test", *bundle))
        assert await admitting(site, folder) == {is_in}
    pass_time(monkeypatch, HOUR_S, gate, port_credentials)
    ends_s = time.monotonic() + PATIENT_S
    while (found := await admitting(site, folder)) != {True}:  # a port looks once a second
        assert time.monotonic() < ends_s, found


async def test_the_authorities_in_use_are_named_until_they_are_renewed(site, caplog, monkeypatch):
    monkeypatch.setattr(renewal, "LOOK_S", 0.05)
    monkeypatch.setattr(driver, "LOOK_S", 0.1)
    root = authority("old root", left_s=2 * HOUR_S)
    middle = authority("old middle", root, left_s=HOUR_S)
    await site.trust(c=site.rule("*.c.test", root, authority("unused", left_s=HOUR_S)))
    folder = site.folder(middle.issue("web-1.c.test"))
    async with connect(site.config, folder, deadline_s=PATIENT_S) as client:
        await client.put("web/web-1/a", "1")
        await until_async(lambda: "CN=old root" in named(site))
        assert named(site)["CN=old middle"] == named(site)["c/web-1.c.test"] == middle.not_after_s
        assert "CN=unused" not in named(site)
        await until_async(lambda: "'CN=old middle' in node.pem ends" in warnings(caplog))
        await site.trust(c=site.rule("*.c.test", authority("old root", key=root.key)))
        renew(site, folder, authority("new middle", root).issue("web-1.c.test"))
        await until_async(lambda: not any(name.startswith("CN=") for name in named(site)))


async def test_a_refused_renewal_is_named_while_the_old_certificate_lasts(
    site, caplog, monkeypatch
):
    monkeypatch.setattr(renewal, "LOOK_S", 0.05)
    monkeypatch.setattr(driver, "LOOK_S", 0.1)
    monkeypatch.setattr(driver, "LOOK_IDLE_S", 0.1)
    first, second = authority("first"), authority("second")
    await site.trust(d=site.rule("*.d.test", first))
    old = first.issue("web-1.d.test")
    folder = site.folder(old)
    async with connect(site.config, folder, deadline_s=PATIENT_S) as client:
        await client.put("web/web-1/a", "1")
        renew(site, folder, second.issue("web-1.d.test", left_s=2 * DAY_S))
        await until_async(lambda: named(site).get("d/web-1.d.test") == old.not_after_s)
        await until_async(lambda: "does not accept the renewed" in warnings(caplog))
        await client.put("web/web-1/a", "2")
        await site.trust(d=site.rule("*.d.test", first, second))
        await until_async(lambda: client.driver._identity.still_shown is None)


async def test_a_renewal_is_used_only_once_it_is_valid(site, monkeypatch):
    monkeypatch.setattr(credentials, "RENEWAL_S", 0)
    root = authority("root")
    folder = site.folder(root.issue("old"))
    held = Credentials(folder, site.id)
    for made, why in (
        (root.issue("new", left_s=-60), "expired on"),
        (authority("early", root, from_s=HOUR_S).issue("new"), "not valid before"),
        (root.issue("new", from_s=HOUR_S), "not valid before"),
    ):
        renew(site, folder, made)
        with pytest.raises(ConfigError, match=why):
            held.refresh()
        assert not held.refresh() and held.grant.name == "old"
    pass_time(monkeypatch, HOUR_S, credentials)
    assert held.refresh() and held.grant.name == "new"
    assert not held.refresh() and not held.are_files_refused


async def test_a_client_waits_for_a_certificate_that_begins_within_its_deadline(site):
    root = authority("ahead")
    await site.trust(e=site.rule("*.e.test", root))

    async def write(from_s):
        folder = site.folder(root.issue("web-1.e.test", from_s=from_s))
        async with connect(site.config, folder, deadline_s=PATIENT_S) as client:
            await client.put("web/web-1/a", "1")

    await write(2)
    with pytest.raises(ConfigError, match="not valid before"):
        await write(HOUR_S)
