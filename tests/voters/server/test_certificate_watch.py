"""Which certificates of its clients a voter names."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from tests.helpers.outside import authority
from trex_paxos.core.access import Grant, Holder
from trex_paxos.core.access.issuers import authority_id
from trex_paxos.core.access.outside import NO_RULES
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.messages import StatusRequest
from trex_paxos.voters.server.certificates import CertificateWatch

NOW_S, DAY_S = 1_800_000_000, 86400


def client(left_s, *, is_outside=False):
    """A connection with a certificate of six days."""
    end_s = NOW_S + left_s
    holder = Holder(Grant("app", "reader"), "ab", end_s - 6 * DAY_S, end_s, is_outside)
    return Mock(holder=holder, open=True)


def named(watch, after_s=0):
    watch.sum_up(Roster(), 0, (NOW_S + after_s) * 1000)
    return [each.name for each in watch.ending]


@pytest.mark.parametrize(("days", "names"), [(5, []), (1, ["app"])])
def test_a_client_that_reports_no_certificate_is_judged_by_that_of_its_connection(days, names):
    watch = CertificateWatch()
    watch.client_asked(client(days * DAY_S), StatusRequest(1), NOW_S * 1000)
    assert named(watch) == names


def test_a_holder_of_another_authority_is_named_only_while_it_says_so_and_runs():
    watch, connection = CertificateWatch(), client(5, is_outside=True)
    for until_s, is_due, names in (
        (0, None, []),
        (NOW_S + 9, False, []),
        (NOW_S + 9, True, ["app"]),
    ):
        request = StatusRequest(1, certificate_until_s=until_s, is_certificate_due=is_due)
        watch.client_asked(connection, request, NOW_S * 1000)
        assert named(watch) == names
    assert named(watch, 100) == ["app"] and watch.ending[0].is_outside
    connection.open = False
    assert named(watch, 161) == []


def test_an_authority_is_in_use_until_its_last_holder_has_renewed_or_expired():
    watch, old, new = CertificateWatch(), authority("old"), authority("new")

    def shows(root, name, *, leads=True, reported_s=0):
        grant, read = Grant(name, "reader", rule="fleet"), root.issue(name).read
        connection = Mock(holder=Holder(grant, name, 0, NOW_S + 60, True, read), open=True)
        connection.server.hooks.leads.return_value = leads
        connection.server.gate.rules = NO_RULES
        request = StatusRequest(1, certificate_until_s=reported_s, is_certificate_due=False)
        watch.client_asked(connection, request, NOW_S * 1000)
        return connection

    def in_use(after_s=0):
        named(watch, after_s)
        return [
            each
            for each in (old, new)
            if ("fleet", authority_id(each.der)) in watch.issuers_seen_ms
        ]

    shows(old, "a", leads=False)
    assert in_use() == []
    connected = shows(old, "a", reported_s=NOW_S + 60)
    shows(new, "a")
    assert in_use() == [old, new], "two pods may share a name"
    connected.open = False
    assert in_use(59) == [new]
    assert in_use(60) == []
