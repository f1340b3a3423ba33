"""Limits on reading and the right to follow: which grants exist, their URI, and what they cover."""

from __future__ import annotations

from itertools import product

import pytest

from trex_paxos.core.access import (
    PREFIXES_MAX,
    ROLES,
    Grant,
    cut,
    grant_of,
    may_read,
    uri_of,
    why_no_stream,
    why_unreadable,
)
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import issue_command

CLUSTER = b"cluster-cluster!"
LAST = "\U0010ffff"
BILLING = Grant("billing", "writer", ("billing/",), ("shared/", "billing/old/", "a b&c"))


def test_a_holder_reads_its_read_prefixes_and_what_it_may_write() -> None:
    assert BILLING.readable == ("a b&c", "billing/", "shared/")
    assert may_read(BILLING, "billing/x")
    assert may_read(BILLING, "shared/")
    assert not may_read(BILLING, "shared")
    assert not may_read(BILLING, "")
    said = why_unreadable(BILLING, "the key 'x'")
    assert "'billing' may only read what begins with 'a b&c', 'billing/', 'shared/'" in said
    assert "not the key 'x'" in said


def test_prefixes_for_writing_alone_do_not_limit_reading() -> None:
    old = Grant("old", "writer", ("app/",))
    assert old.readable is None
    assert may_read(old, "secrets/x")
    assert cut(old, "", "") == (("", ""),)


def test_a_cut_range_has_exactly_the_readable_names_of_the_range() -> None:
    names = ["".join(each) for n in range(3) for each in product("ab" + LAST, repeat=n)]
    for prefixes in product(["a", "ab", "b", "a" + LAST, LAST], repeat=2):
        grant = Grant("r", "reader", read_prefixes=prefixes)
        for start, end in product(names, repeat=2):
            parts = cut(grant, start, end)
            found = [n for low, high in parts for n in names if low <= n and (not high or n < high)]
            inside = [n for n in names if start <= n and (not end or n < end)]
            assert sorted(found) == sorted(n for n in inside if may_read(grant, n))
            assert list(parts) == sorted(parts)
            assert all(low < high for low, high in parts if high)


@pytest.mark.parametrize("grant", [BILLING, Grant("node", "writer", ("cache/",), follows=True)])
def test_the_uri_keeps_limits_and_rights(grant: Grant) -> None:
    assert grant_of([uri_of(grant, CLUSTER)], CLUSTER) == grant


@pytest.mark.parametrize("query", ["follow=0", "follow=", "reads=a", "read=", "read=a&follow=1"])
def test_a_uri_that_is_not_fully_understood_is_refused(query: str) -> None:
    with pytest.raises(ConfigError):
        grant_of([f"trex://{CLUSTER.hex()}/writer/w?prefix=a&{query}"], CLUSTER)


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        (("writer", ("a",), ("a",), True), "--follow cannot be combined with --read-prefix"),
        (("reader", (), (), True), "use the role listener"),
        (("admin", (), (), True), "already receives the stream"),
        (("listener", (), ("a",)), "only for readers and writers"),
        (("admin", (), ("a",)), "only for readers and writers"),
        (("voter", (), ("a",)), "only for readers and writers"),
        (("writer", (), ("a",)), "needs --prefix too"),
        (("reader", (), ("",)), "a prefix must have 1 to"),
        (("reader", (), ("\udcff",)), "UTF-8"),
        (("reader", (), ("a",) * (PREFIXES_MAX + 1)), "too many"),
    ],
)
def test_a_grant_that_contradicts_itself_is_refused(fields: tuple, said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        Grant("x", *fields)


def test_who_has_the_stream() -> None:
    assert {role for role in ROLES if Grant("x", role).has_stream} == {"voter", "listener", "admin"}
    assert Grant("x", "writer", follows=True).has_stream


def test_without_the_stream_the_message_names_the_role_and_the_command() -> None:
    assert why_no_stream(Grant("x", "writer", follows=True)) == ""
    said = why_no_stream(Grant("node", "writer", ("cache/",)))
    assert "has the role writer" in said
    assert "`trex cert issue --role writer --prefix cache/ --follow node`" in said
    assert "`trex cert issue --role listener NAME`" in why_no_stream(Grant("x", "reader"))
    limited = why_no_stream(Grant("node", "writer", ("cache/",), ("cache/",)))
    assert "`trex cert issue --role writer --prefix cache/ --follow node --read-all`" in limited
    assert "with a limit on reading" in why_no_stream(BILLING)
    assert "--follow" not in why_no_stream(BILLING)


def test_the_command_that_issues_a_grant_again_keeps_all_of_it() -> None:
    assert issue_command(BILLING) == (
        "trex cert issue --role writer --prefix billing/ --read-prefix shared/ "
        "--read-prefix billing/old/ --read-prefix 'a b&c' --force billing"
    )
    node = Grant("node", "writer", follows=True)
    assert issue_command(node) == "trex cert issue --role writer --follow node"
    one_lock = issue_command(Grant("job", "writer", ("backup",), ("backup",)))
    assert one_lock.endswith("--read-prefix backup --force job")
    reads_all = Grant("web", "writer", ("web/",))
    assert issue_command(reads_all) == "trex cert issue --role writer --prefix web/ --read-all web"
