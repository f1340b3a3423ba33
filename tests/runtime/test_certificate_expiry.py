"""Warnings before a certificate expires: logged early enough, and not repeated too often."""

from __future__ import annotations

import logging
import time

import pytest
from msgspec.structs import replace

from trex_paxos.admin import authority
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.runtime.http import validity
from trex_paxos.runtime.identity.certificate_expiry import Expiry
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.runtime.identity.credentials import Credentials

DAY_S = 86400
LOG = logging.getLogger("trex.tested")


@pytest.fixture
def cluster(tmp_path):
    with LocalCluster(tmp_path, 1) as made:
        yield made


def issued(cluster, days):
    folder = cluster.credentials("app")
    cluster.authority.issue(Grant("my app", "writer"), folder, days)
    return Credentials(folder, read_cluster(cluster.config_path)[0].cluster_id_bytes)


def pass_days(monkeypatch, days):
    for clock in ("time", "monotonic"):
        later_s = getattr(time, clock)() + days * DAY_S
        monkeypatch.setattr(time, clock, lambda later_s=later_s: later_s)


def test_it_warns_for_30_days_once_a_day_and_then_says_that_it_is_over(
    cluster, caplog, monkeypatch
):
    watch, held = Expiry(LOG, {"voter": 1}, part="tested"), issued(cluster, 365)
    pass_days(monkeypatch, 334)

    def logged() -> list[tuple[int, str]]:
        found = [(record.levelno, record.getMessage()) for record in caplog.records]
        caplog.clear()
        return found

    assert watch.look(held) == "" and logged() == []
    soon = [(logging.WARNING, "tested.certificate.ends")]
    for days, expected in ((2, soon), (0.5, []), (0.6, soon)):
        pass_days(monkeypatch, days)
        assert watch.look(held) == "" and logged() == expected
    pass_days(monkeypatch, 30)
    for count in (1, 0):
        assert "'my app' in this process's own credentials expired on" in watch.look(held)
        assert logged() == [(logging.ERROR, "tested.certificate.invalid")] * count
    monkeypatch.undo()
    assert watch.look(issued(cluster, 365)) == "" and logged() == []


def test_a_warning_says_when_and_what_to_do(cluster, caplog, monkeypatch):
    held = issued(cluster, 3)
    pass_days(monkeypatch, 1.99)
    Expiry(LOG, {"voter": 1}, part="tested").look(held)
    assert not caplog.records
    pass_days(monkeypatch, 0.02)
    Expiry(LOG, {"voter": 1}, part="tested").look(held)
    fields = caplog.records[0].trex_fields
    assert fields["voter"] == 1
    assert "ends on 2" in fields["why"]
    assert "`trex cert renew 'my app'`" in fields["advice"] and str(held.folder) in fields["advice"]


def test_an_old_certificate_of_the_authority_is_named(tmp_path, caplog, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(authority, "AUTHORITY_DAYS", 10)
        with LocalCluster(tmp_path, 1) as cluster:
            old = (cluster.credentials() / "ca.pem").read_bytes()
    held = issued(cluster, 365)
    assert held.until_s > time.time() + 360 * DAY_S
    (held.folder / "ca.pem").write_bytes(old)  # as if the renewal was copied without this file
    assert held.refresh() and held.until_s < time.time() + 11 * DAY_S
    Expiry(LOG, {}, part="tested").look(held)
    assert "the authority's certificate (ca.pem) ends on" in caplog.records[0].trex_fields["why"]
    caplog.clear()
    now_s = int(time.time())
    held.holder = replace(
        held.holder, not_before_s=now_s, not_after_s=now_s + 3600, is_outside=True
    )
    Expiry(LOG, {}, part="tested").look(held)
    assert "the cluster's ca.pem ends on" in caplog.records[0].trex_fields["why"]


@pytest.mark.parametrize(("names_role", "due_days"), [(True, 2), (False, 0.3)])
def test_a_port_warns_by_the_rule_of_its_authority(
    cluster, caplog, monkeypatch, names_role, due_days
):
    if not names_role:
        monkeypatch.setattr(validity, "SCHEME", "other")
    file = issued(cluster, 6).folder / "node.pem"
    port = validity.Validity(file.read_bytes(), file, "--http")
    for days, expected in ((6 - due_days - 0.01, []), (0.02, ["port.certificate.ends"])):
        pass_days(monkeypatch, days)
        port.log()
        assert [each.trex_event for each in caplog.records] == expected
        assert port.standing().is_due == bool(expected)
