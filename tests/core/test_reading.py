"""Limits on reading at a voter: each kind of request, question and part of a transaction."""

from __future__ import annotations

from typing import get_args

import pytest
from msgspec.structs import replace

from tests.core.metadata.applied import Log
from tests.core.test_access import CALL
from trex_paxos.core.access import Grant, may_read, why_denied
from trex_paxos.core.access.reading import (
    OutsideLimitError,
    answer_within,
    levels_within,
    limited,
    status_within,
    version_within,
    why_not_answer,
)
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.kv.commands import TO_LAST, KvCompare, KvPut, KvTxn
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.wire import messages as m

BILLING = Grant("billing", "writer", ("billing/",), ("shared/",))
OURS = ("billing/", "billing/a", "billing/b", "shared/a", "shared/b")
THEIRS = ("a", "billing", "billing0", "secrets/db", "shared", "shared0", "z")
LEASE = 2


def world(*names: str) -> Log:
    """A key, a member, two locks and an election of each name, all on one lease."""
    log = Log()
    log.do(c.LevelRaise(c.LEVEL))
    assert log.do(c.LeaseGrant(1000)).slot == LEASE
    for name in names:
        log.do(c.KeyPut(name, "value", LEASE))
        log.do(c.MemberJoin(name, lease=LEASE))
        for kind in ("lock", "lock", "election"):
            log.do(c.ClaimPut(kind, name, LEASE))
    return log


def ask(log: Log, question, grant: Grant = BILLING):
    data = c.encode_question(question)
    limited(grant, m.Query(1, data, True), has_rows=True)
    assert not why_not_answer(grant, log.state, data)
    return c.decode_reply(answer_within(grant, log.state, data))


def submit(command) -> m.Submit:
    data = command if isinstance(command, bytes) else c.encode_command(command)
    return m.Submit(1, m.Kind.COMMAND, 1, 1, 1, data)


def proposed(command, grant: Grant = BILLING):
    return c.decode_command(limited(grant, submit(command), has_rows=True).command)


def is_refused(request, *, has_rows: bool = True) -> bool:
    try:
        assert limited(BILLING, request, has_rows=has_rows) == request
    except OutsideLimitError as error:
        said = str(error)
    else:
        return False
    assert "may only read what begins with 'billing/', 'shared/'" in said
    return True


@pytest.mark.parametrize(
    "make",
    [
        lambda name: m.Query(1, c.encode_question(c.ConfigGet(name)), True),
        lambda name: m.Query(1, c.encode_question(c.MemberGet(name)), False),
        lambda name: m.Await(1, "config", name, 0),
        lambda name: m.Await(1, "member", name, 0),
        lambda name: m.AppliedWait(1, 1, ("shared/a", name), 1),
        lambda name: submit(c.Txn((c.ConfigCompare(name, True),))),
        lambda name: submit(c.Txn((c.BytesCompare(name, value=b"\xff"),))),
        lambda name: submit(c.Txn((c.MemberCompare(name, True),))),
        lambda name: submit(c.Txn((c.NodesCompare(("shared/a", name), 1),))),
        lambda name: submit(c.Txn((), (c.ConfigPut("billing/a", ""), c.ConfigGet(name)))),
        lambda name: submit(c.Txn((), (), (c.ConfigGet(name),))),
        lambda name: submit(c.Txn((), (), (c.MemberGet(name),))),
        lambda name: submit(KvTxn((KvCompare(name.encode(), b"", "version", "="),))),
        lambda name: submit(
            KvTxn((), (), (KvTxn((), (KvTxn((KvCompare(name.encode(), b"", "value", "<"),)),)),))
        ),
    ],
)
def test_a_name_outside_the_limit_is_refused(make):
    assert [name for name in (*OURS, *THEIRS, "") if not is_refused(make(name))] == list(OURS)


def test_what_names_nothing_passes_only_if_it_is_known_to_be_harmless():
    harmless = [
        m.Submit(1, m.Kind.OPEN, 0, 0, 0, b""),
        m.SessionQuery(1, 1),
        m.StatusRequest(1),
        m.LevelQuery(1),
        m.ListenerQuery(1),
        m.RelayRequest(1, 2),
        m.Renew(1, (1,)),
        m.LeaseQuery(1, 1),
        m.Await(1, "lease", "1", 0),
        m.Await(1, "claim", "1", 0),
        m.AwaitEnd(1),
        submit(c.ConfigPut("billing/a", "")),
        submit(KvPut(b"billing/a", b"")),
        submit(c.Txn((c.LeaseCompare(1, True),), (c.LeaseGet(1),))),
    ]
    assert not any(map(is_refused, harmless))
    others = [
        object(),
        m.Await(1, "newer", "billing/a", 0),
        m.Query(1, b"\x92\x7f\xa0", True),
        m.Query(1, c.encode_question(c.RingOwner("billing/a")), True),
        m.Query(1, c.encode_question(c.NamedOwner("", "billing/a")), True),
        m.Query(1, c.encode_question(c.RingMembers("")), True),
        m.RevokeRequest(1, ()),
        submit(b"no command"),
        submit(bytes((0xC1, c.LEVEL + 1, 0x90))),
    ]
    assert all(map(is_refused, others))
    assert is_refused(m.Query(1, c.encode_question(c.ConfigList()), True), has_rows=False)


def test_each_part_of_a_transaction_has_been_thought_of():
    """A new one passes ``limited`` unchecked, until it is added there."""
    checked = {c.ConfigCompare, c.BytesCompare, c.MemberCompare, c.ConfigGet, c.MemberGet}
    cut = {c.ConfigRangeCompare, c.MemberRangeCompare, c.ConfigRange, c.MemberRange}
    parts = {*get_args(c.Compare), *get_args(c.Operation)} - set(get_args(c.Write))
    assert parts == {*checked, *cut, c.NodesCompare, c.PlacesCompare, c.LeaseCompare, c.LeaseGet}


def test_a_digest_of_places_tells_nothing_of_members_outside_the_limit():
    (compare,) = proposed(c.Txn((c.PlacesCompare("a", "c", b""),))).compare
    assert (compare.start, compare.end) == ("billing/", "billing0")


def test_a_limited_reader_calls_nothing_of_a_service():
    reader = Grant("r", "reader", read_prefixes=("a",))
    assert "may not call the service" in why_denied(reader, m.Query(1, CALL, True), c.what_changes)


def test_who_cannot_read_all_members_cannot_probe_them_with_a_ring():
    old = Grant("w", "writer", ("ring/",))
    new = replace(old, read_prefixes=("a",))
    for command in (
        c.ConfigPut("ring/x/prefix", "secrets/"),
        c.Txn((), (c.ConfigDeleteRange("ring/x/", "ring/x0"),)),
    ):
        assert "create or delete a ring" in why_denied(new, submit(command), c.what_changes)
        assert not why_denied(old, submit(command), c.what_changes)
    assert not why_denied(new, submit(c.ConfigPut("ring/x/spread", "zone")), c.what_changes)
    assert not why_denied(BILLING, submit(c.ConfigPut("billing/prefix", "")), c.what_changes)


def test_no_page_depends_on_what_lies_outside():
    whole, alone = world(*OURS, *THEIRS), world(*OURS)
    for after in ("", *OURS, *THEIRS):
        for limit in (1, 2, 5, 100):
            questions = [c.MemberList(after, limit), c.LeaseList(0, limit), c.LeaseGet(LEASE)]
            for prefix in ("", "s", "billing/a", "shared"):
                questions.append(c.ConfigList(prefix, after, limit))
                questions += [c.ClaimList(k, prefix, (after, 0), limit) for k in c.CLAIM_KINDS]
            for question in questions:
                assert ask(whole, question) == alone.ask(question), question
    assert tuple(each.key for each in ask(whole, c.ConfigList()).entries) == OURS


def test_a_list_of_leases_has_only_those_that_hold_something_readable(monkeypatch):
    monkeypatch.setattr("trex_core.access.reading.PAGE_ROWS_MAX", 2)
    log, ours = world(), []
    for name in ("secrets/db", "shared/a", "z"):
        for attach in (
            lambda name, lease: c.KeyPut(name, "", lease),
            lambda name, lease: c.MemberJoin(name, lease=lease),
            lambda name, lease: c.ClaimPut("lock", name, lease),
        ):
            lease = log.do(c.LeaseGrant(1000)).slot
            log.do(attach(name, lease))
            ours += [lease] * (name in OURS)
    for after, ids, more in ((0, ours[:2], True), (ours[0], ours[1:], False), (ours[2], [], False)):
        page = ask(log, c.LeaseList(after, 2))
        assert ([each.id for each in page.leases], page.more) == (ids, more)


def test_a_page_costs_nothing_for_what_lies_outside(monkeypatch):
    log = world(*OURS, *(f"secrets/{n}" for n in range(100)))
    since, visited = Ordered.since, []
    monkeypatch.setattr(
        Ordered, "since", lambda *given: (visited.append(each) or each for each in since(*given))
    )
    assert not ask(log, c.ConfigList()).more
    assert len(visited) <= len(OURS) + len(BILLING.readable)


def test_a_ring_is_readable_if_all_its_possible_members_are():
    log = world()
    for name, prefix in (("ours", "shared/cache/"), ("wider", "billing"), ("theirs", "secrets/")):
        log.do(c.ConfigPut(f"ring/{name}/prefix", prefix))
        log.do(c.MemberJoin(prefix + "1"))
    assert [each.name for each in ask(log, c.RingList()).rings] == ["ours"]
    assert ask(log, c.NamedOwner("ours", "key")).replicas == ("shared/cache/1",)
    assert ask(log, c.RingMembers("ours")) == log.ask(c.RingMembers("ours"))
    for name in ("wider", "theirs", "absent"):
        for question in (c.NamedOwner(name, "key"), c.RingMembers(name)):
            data = c.encode_question(question)
            why = why_not_answer(BILLING, log.state, data)
            assert f"a ring named {name!r}" in why
            assert why == why_not_answer(BILLING, world().state, data)


def test_a_claim_outside_the_limit_is_absent():
    log = world("shared/a", "secrets/db")
    for claim in log.state.claims.rows.values():
        shown = may_read(BILLING, claim.name)
        assert ask(log, c.ClaimGet(claim.id)) == (claim if shown else None)
        version = version_within(BILLING, log.state, m.Await(1, "claim", str(claim.id), 0))
        assert version == (claim.id if shown else 0)
    assert ask(log, c.ClaimGet(999)) is None
    assert version_within(BILLING, log.state, m.Await(1, "claim", "no number", 0)) == 0
    assert version_within(BILLING, log.state, m.Await(1, "config", "shared/a", 0)) == 3


@pytest.mark.parametrize(
    ("start", "end"), [("", "c"), ("c", ""), ("billing/a", "shared/"), ("z", "a")]
)
def test_the_ranges_of_a_transaction_see_nothing_outside(start, end):
    whole, alone = world(*OURS, *THEIRS), world(*OURS)
    newest = alone.state.slot
    reads = [kind(start, end, n) for kind in (c.ConfigRange, c.MemberRange) for n in (0, 2, 3)]
    for kind in (c.ConfigRangeCompare, c.MemberRangeCompare):
        for compare in (
            kind(start, end, True),
            kind(start, end, False),
            kind(start, end, None, newest),
        ):
            txn = c.Txn((compare,), tuple(reads), tuple(reads))
            got, wanted = whole.do(proposed(txn)), alone.do(txn)
            assert (got.held, got.results) == (wanted.held, wanted.results)


@pytest.mark.parametrize("prefix", ["secrets/", "c", "billing0"])
def test_a_list_with_no_readable_part_is_refused(prefix):
    for question in (c.ConfigList(prefix), *(c.ClaimList(kind, prefix) for kind in c.CLAIM_KINDS)):
        assert is_refused(m.Query(1, c.encode_question(question), True))


@pytest.mark.parametrize(("start", "end"), [("c", "shared/"), ("t", ""), ("", "billing/")])
def test_a_range_with_no_readable_part_is_refused_in_a_transaction(start, end):
    for kind in (c.ConfigRange, c.MemberRange):
        assert is_refused(submit(c.Txn((), (kind(start, end),))))
    for kind in (c.ConfigRangeCompare, c.MemberRangeCompare):
        assert is_refused(submit(c.Txn((kind(start, end, False),), ())))


def test_a_range_over_several_prefixes_is_refused_in_a_transaction():
    with pytest.raises(OutsideLimitError, match="Use a separate range for each"):
        proposed(c.Txn((), (c.ConfigRange("", ""),)))


@pytest.mark.parametrize(
    ("key", "end", "may"),
    [
        (b"shared/", b"shared0", True),
        (b"shared/\xff", b"", True),
        (b"z", b"a", True),
        (b"shared/", b"shared0\0", False),
        (b"shared", b"shared0", False),
        (b"shared/", TO_LAST, False),
        (b"billing/", b"shared0", False),
        (b"secrets/", b"secrets0", False),
    ],
)
def test_a_comparison_of_etcd_must_lie_within_one_prefix(key, end, may):
    assert is_refused(submit(KvTxn((KvCompare(key, end, "version", ">"),)))) != may


def test_a_prefix_is_compared_with_the_bytes_of_etcds_keys():
    grant = Grant("w", "writer", ("é/",), ("é/",))
    assert proposed(KvTxn((KvCompare("é/a".encode(), b"", "slot", "="),)), grant)
    with pytest.raises(OutsideLimitError):
        proposed(KvTxn((KvCompare(b"\xe9/a", b"", "slot", "="),)), grant)


@pytest.mark.parametrize(
    "txn",
    [
        c.Txn((c.LeaseCompare(1, True),) * (c.TXN_COMPARES_MAX + 1)),
        c.Txn((), (), (c.LeaseGet(1),) * (c.TXN_OPERATIONS_MAX + 1)),
        KvTxn((KvCompare(b"shared/", b"", "slot", "="),) * (2 * c.TXN_COMPARES_MAX + 1)),
    ],
    ids=["compare", "else", "etcd"],
)
def test_a_transaction_that_is_too_long_is_refused_unread(txn):
    with pytest.raises(OutsideLimitError, match="at most 2048"):
        proposed(txn)


def test_a_status_has_only_the_troubles_of_readable_rings_and_listeners():
    troubles = tuple(m.MemberTrouble("unsteady", "r", 1, 1, at) for at in ("", "sh", "shared/"))
    faults = (m.FaultyListeners("old_ring", 9, ("secrets/1", "shared/1")),)
    status = m.Status(*[0] * 24, member_troubles=troubles, listener_faults=faults)
    shown = status_within(BILLING, status)
    assert shown.member_troubles == troubles[2:]
    assert shown.listener_faults == (m.FaultyListeners("old_ring", 1, ("shared/1",)),)


def test_a_status_has_only_the_problems_of_readable_listeners():
    problem = m.Problem("stale_file", 1, ("files.a",))
    problems = {"secrets/1": problem, "shared/1": problem}
    faults = (m.FaultyListeners("stale_file", 2, tuple(problems), problems),)
    (shown,) = status_within(BILLING, m.Status(*[0] * 24, listener_faults=faults)).listener_faults
    assert shown.problems == {"shared/1": problem}


def test_status_and_levels_hold_no_counts_and_no_other_names():
    listeners = (("secrets/1", 5), ("shared/1", 6))
    warnings = ("Shop.users['ann'] is a Guest",)
    status = m.Status(
        *[0] * 24, used=(7, 8), differing_listeners=listeners, service_warnings=warnings
    )
    levels = m.Levels(4, 9, tuple(m.ListenerLevel(name, 4, "", 0) for name, _ in listeners))
    assert status_within(BILLING, status) == m.Status(*[0] * 24, differing_listeners=listeners[1:])
    assert levels_within(BILLING, levels) == m.Levels(4, 1, levels.listeners[1:])
    ports = tuple((name, "http") for name, _ in listeners)
    assert status_within(BILLING, m.Status(*[0] * 24, down_ports=ports)).down_ports == ports[1:]
    ending = m.Status(*[0] * 24, ending_certificates=(m.EndingCertificate("client", "hr", 1),))
    assert status_within(BILLING, ending).ending_certificates is None
    in_use = m.Status(*[0] * 24, issuers_in_use=(("hr", "00"),))
    assert status_within(BILLING, in_use).issuers_in_use == ()
    failed = m.Status(*[0] * 24, snapshot_error="Shop.users['ann'] is a Guest")
    assert "not allowed to read" in status_within(BILLING, failed).snapshot_error
    old = Grant("w", "writer", ("billing/",))
    assert (status_within(old, status), levels_within(old, levels)) == (status, levels)
