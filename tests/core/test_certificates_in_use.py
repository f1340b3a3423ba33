"""The rules by which a certificate counts as in use, and as due for renewal."""

from __future__ import annotations

from itertools import permutations

import pytest
from msgspec.structs import replace

from trex_paxos.core.access import Grant, Holder
from trex_paxos.core.monitoring.certificates import (
    NAMED_MAX,
    NAMES_MAX,
    PER_NAME_MAX,
    CertificateUses,
    Standing,
    first_to_end,
    is_due,
    most_urgent,
    of_listener,
    standing_of,
)
from trex_paxos.core.stream.roster import Roster, sane
from trex_paxos.core.wire.messages import EndingCertificate, ListenerReport

DAY_S, HOUR_MS = 86400, 3_600_000
NOW_S = 1_800_000_000
NOW = NOW_S * 1000
OLD, NEW = NOW_S + 10 * DAY_S, NOW_S + 365 * DAY_S
REPORT = ListenerReport("web", 1, 9, 9, 9, 0, True, 0, 0, 0, 0, 50, "1.0")


def use(uses, name, until_s, now_ms, **more):
    """A use of one of the cluster's certificates of a year."""
    held = Holder(Grant("a", "reader"), "ab", until_s - 365 * DAY_S, until_s)
    uses.used(name, standing_of(held, now_ms / 1000), now_ms, **more)


def named(uses, now_ms):
    uses.forget(now_ms)
    return [each.name for each in uses.ending("client", now_ms)]


def everything(uses):
    return {each for _ in range(NAMES_MAX) for each in uses.next_page()}


@pytest.mark.parametrize(
    ("left_s", "names"), [(30 * DAY_S, []), (30 * DAY_S - 1, ["a"]), (-5, ["a"])]
)
def test_a_certificate_is_named_from_30_days_before(left_s, names):
    uses = CertificateUses()
    use(uses, "a", NOW_S + left_s, NOW)
    assert named(uses, NOW) == names and len(everything(uses)) == len(names)


def test_a_daily_job_stays_known_and_an_unused_certificate_is_forgotten():
    uses = CertificateUses()
    use(uses, "backup", OLD, NOW)
    assert uses.ending("client", NOW + HOUR_MS) == (
        EndingCertificate("client", "backup", OLD, 3600),
    )
    assert named(uses, NOW + 25 * HOUR_MS) == ["backup"]
    assert named(uses, NOW + 25 * HOUR_MS + 1) == [] and not everything(uses)


def test_a_use_by_a_clock_that_was_far_ahead_is_forgotten():
    uses = CertificateUses()
    use(uses, "a", NEW, NEW * 1000)
    assert named(uses, NOW) == []


def test_a_renewal_ends_the_warning_until_the_old_certificate_is_used_again():
    uses = CertificateUses()
    use(uses, "admin", OLD, NOW)
    use(uses, "other", NEW, NOW + 1)
    assert named(uses, NOW + 1) == ["admin"]
    use(uses, "admin", NEW, NOW + 2)
    assert named(uses, NOW + 2) == []
    use(uses, "admin", OLD, NOW + 3)  # a second program, which was forgotten
    use(uses, "admin", NEW, NOW + 4)
    assert named(uses, NOW + 2 * HOUR_MS) == ["admin"]
    assert named(uses, NOW + 2 * HOUR_MS + 4) == []


def test_a_program_that_reports_its_renewal_ends_the_warning_at_once():
    uses = CertificateUses()
    for at, until_s in enumerate((OLD, NEW, OLD)):
        use(uses, "app", until_s, NOW + at)
    use(uses, "app", OLD, NOW + 3, replaces_s=OLD)
    assert named(uses, NOW + 3) == ["app"]
    use(uses, "app", NEW, NOW + 4, replaces_s=OLD)
    assert named(uses, NOW + 4) == []


def test_voters_agree_in_whatever_order_they_hear_of_uses():
    leader = CertificateUses()
    use(leader, "a", OLD, NOW)
    before = leader.next_page()
    use(leader, "a", NEW, NOW + 1)
    use(leader, "b", OLD, NOW + 2)
    for order in permutations((*before, *leader.next_page())):
        other = CertificateUses()
        for each in order:
            other.merge(each)
        assert named(other, NOW + 3) == ["b"] and everything(other) == everything(leader)


def test_memory_is_bounded_and_the_first_to_end_are_kept():
    uses = CertificateUses()
    for _ in range(2):
        for number in range(3 * NAMES_MAX):
            use(uses, f"n{number}", OLD - number, NOW)
        assert len(everything(uses)) == 2 * NAMES_MAX
        names = named(uses, NOW)
        assert len(everything(uses)) == NAMES_MAX and len(uses.next_page()) <= NAMED_MAX
    use(uses, "first", NOW_S + 1, NOW)
    assert named(uses, NOW) == ["first", *names[: NAMED_MAX - 1]]


def test_one_name_cannot_fill_the_record():
    uses = CertificateUses()
    for number in range(100):
        use(uses, "a", OLD - number, NOW + number)
    assert len(everything(uses)) == PER_NAME_MAX
    assert [each.until_s for each in uses.ending("client", NOW + 100)] == [OLD - 99]


def test_a_listener_reports_its_own_certificate_its_port_and_a_caller():
    assert not list(of_listener(REPORT, NOW))
    report = replace(
        REPORT,
        certificate_until_s=OLD + 2,
        port_certificate_until_s=OLD + 1,
        caller="ann",
        caller_until_s=OLD,
    )
    found = [(each.kind, each.name) for each in first_to_end(of_listener(report, NOW))]
    assert found == [("caller", "ann"), ("port", "web"), ("listener", "web")]
    presents_own = replace(REPORT, certificate_until_s=OLD, port_certificate_until_s=OLD)
    assert [each.kind for each in of_listener(presents_own, NOW)] == ["listener"]


@pytest.mark.parametrize(
    "wrong", [{"caller": "n" * 129}, {"caller_until_s": -1}, {"certificate_until_s": 1 << 63}]
)
def test_a_report_with_impossible_certificates_is_dropped(wrong):
    assert sane(REPORT) and not sane(replace(REPORT, **wrong))


def test_only_the_newest_report_of_a_running_listener_counts():
    roster, restarted = Roster(), replace(REPORT, instance=2)
    roster.heard(REPORT, 0)
    roster.heard(restarted, 1)
    assert list(roster.running(2)) == [restarted]
    assert list(roster.running(30_000)) == []


@pytest.mark.parametrize(
    ("life_s", "backdated_s", "is_outside", "due_s"),
    [
        (365 * DAY_S, 600, False, 30 * DAY_S),
        (7 * DAY_S, 600, False, 7 * DAY_S // 3),
        (DAY_S, 600, False, DAY_S // 3),
        (3600, 0, True, 180),
        (170, 30, True, 10),
        (5 * 365 * DAY_S, DAY_S, True, 30 * DAY_S),
    ],
)
def test_a_certificate_is_due_in_the_last_part_of_its_life(life_s, backdated_s, is_outside, due_s):
    end_s = NOW_S + life_s
    held = Holder(Grant("a", "reader"), "ab", NOW_S - backdated_s, end_s, is_outside)
    assert [is_due(held, end_s - left_s) for left_s in (due_s, due_s - 1, -1)] == [
        False,
        True,
        True,
    ]
    assert not is_outside or not is_due(held, NOW_S + 0.9 * life_s)


def test_a_machine_of_another_authority_that_is_gone_leaves_nothing():
    uses = CertificateUses()
    uses.used("fleet:a", Standing(NOW_S + 5, is_due=True, is_outside=True), NOW)
    assert [each.is_outside for each in uses.ending("client", NOW)] == [True]
    assert named(uses, NOW + 60_000) == ["fleet:a"]
    assert named(uses, NOW + 60_001) == [] and not everything(uses)


def test_a_renewal_for_fewer_days_ends_the_warning():
    uses = CertificateUses()
    use(uses, "a", OLD, NOW)
    uses.used("a", Standing(NOW_S + 7 * DAY_S), NOW + 1)
    assert named(uses, NOW + 1) == []


def test_a_listener_judges_its_own_certificates_until_they_have_expired():
    healthy = replace(
        REPORT,
        certificate_until_s=NOW_S + 2,
        port_certificate_until_s=NOW_S + 1,
        is_certificate_due=False,
        is_port_certificate_due=False,
        is_certificate_outside=True,
    )
    assert not list(of_listener(healthy, NOW))
    assert [each.kind for each in of_listener(healthy, NOW + 1000)] == ["port"]
    (found,) = of_listener(replace(healthy, is_certificate_due=True), NOW)
    assert found == EndingCertificate("listener", "web", NOW_S + 2, is_outside=True)


def test_a_due_certificate_is_not_hidden_by_a_shorter_one():
    short, due = Standing(NOW_S + 60), Standing(OLD, is_due=True)
    assert most_urgent([short, due, Standing()]) == due
    assert most_urgent([Standing(NEW), short, Standing()]) == short
    assert most_urgent([]) == Standing()
