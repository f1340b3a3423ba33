"""etcd's roles as users of TRex: what the real checks of an endpoint allow, etcd allowed too."""

from __future__ import annotations

import shutil
import subprocess
import sys
from base64 import b64encode
from contextlib import closing
from types import SimpleNamespace

import httpx
import pytest
import typer
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.add_ons.etcd.here import PATIENT_S
from tests.add_ons.etcd.judge import real_etcd
from tests.helpers.command import trex_user
from trex_paxos.core.access import may_read
from trex_paxos.core.metadata.kv.commands import KvCompact, KvDelete, KvGrant, KvPut, KvRevoke
from trex_paxos.etcd.cli.move_users import _asked, move_users
from trex_paxos.etcd.importer.roles import (
    EtcdPermission,
    EtcdUser,
    differences_of,
    map_user,
    read_etcd_users,
)
from trex_paxos.etcd.importer.source import EtcdAccess
from trex_paxos.etcd.rpc import RpcError
from trex_paxos.etcd.store.keyspace import _allowed
from trex_paxos.etcd.store.readable import parts_of, readable_by
from trex_paxos.runtime.http.users import User, hashed, read_users

STARTS = (b"\0", b"a", b"a/", b"a/b", b"b", b"c", b"t", b"trex/b", "é".encode(), b"\xc3", b"\xfe")
KEYS = (*STARTS, *(start + more for start in STARTS for more in (b"\0", b"z", b"\xff")))
KINDS = ("READ", "WRITE", "READWRITE")


def on_prefix(kind: str, prefix: bytes) -> EtcdPermission:
    return EtcdPermission(kind, prefix, prefix[:-1] + bytes([prefix[-1] + 1]))


def within(key: bytes, start: bytes, end: bytes) -> bool:
    return start <= key and (end == b"\0" or key < end) if end else key == start


def etcd_allows(user: EtcdUser, action: str, key: bytes) -> bool:
    """The rule of etcd for one key. The last test checks it against a real etcd."""
    return user.is_root or any(
        action in each.kind and each.key and within(key, each.key, each.range_end)
        for each in user.permissions
    )


def sent(grant, command):
    """``command`` as an endpoint passes it on for ``grant``; None if it refuses."""
    try:
        return _allowed(command, grant)
    except RpcError:
        return None


def shown(grant, start: bytes, end: bytes) -> list[bytes]:
    """The keys that a range or a watch of ``grant`` gets."""
    parts = parts_of(readable_by(grant), start, end)
    return [key for key in KEYS if any(within(key, *part) for part in parts)]


kinds, starts = st.sampled_from(KINDS), st.sampled_from(STARTS)
ends = st.sampled_from((b"", b"\0", *KEYS))
permissions = st.one_of(
    st.builds(on_prefix, kinds, starts),
    st.builds(on_prefix, kinds, st.sampled_from(STARTS[1:6])),
    st.builds(EtcdPermission, kinds, starts | st.just(b""), ends),
    st.builds(EtcdPermission, kinds, st.just(b"\0"), st.just(b"\0")),
)
etcd_users = st.builds(
    EtcdUser,
    st.just("ann"),
    st.sampled_from((False,) * 9 + (True,)),
    st.lists(permissions, max_size=5).map(tuple),
)
RANGES = [(b"\0", b"\0"), (b"a/", b"a0"), (b"a", b"c")]


def ann(*its: EtcdPermission) -> EtcdUser:
    return EtcdUser("ann", False, its)


@given(etcd_users, st.lists(st.tuples(st.sampled_from(KEYS), ends), max_size=4))
@example(ann(), RANGES)
@example(ann(on_prefix("WRITE", b"a"), on_prefix("READ", b"a/")), RANGES)
@example(ann(on_prefix("READ", b"a"), on_prefix("READWRITE", b"b")), RANGES)
@example(ann(on_prefix("READ", b"t")), RANGES)
@example(ann(EtcdPermission("READWRITE", b"a")), RANGES)
@example(ann(EtcdPermission("READWRITE", b"a", b"a/")), RANGES)
@example(ann(EtcdPermission("READWRITE", b"", b"\0")), RANGES)
def test_no_right_is_wider_and_each_loss_is_named(theirs, ranges):
    user, lost = map_user(theirs)
    if user is None:
        assert lost
        return
    grant = user.grant("ann")
    reads, writes = ({k for k in KEYS if etcd_allows(theirs, a, k)} for a in ("READ", "WRITE"))
    for start, end in ranges:
        assert reads >= set(shown(grant, start, end))
        if sent(grant, KvDelete(start, end)):  # it may ask for the old values too
            assert reads & writes >= {key for key in KEYS if within(key, start, end)}
    if may_read(grant, "trex/bytes/fe"):  # so the HTTP port shows the key b"\xfe"
        assert b"\xfe" in reads
    puts = {key for key in KEYS if sent(grant, KvPut(key, b""))}
    assert writes >= puts
    if revoke := sent(grant, KvRevoke(1)):  # it deletes the keys of the lease
        prefixes = tuple(map(str.encode, revoke.prefixes)) or (b"",)
        assert writes >= {key for key in KEYS if key.startswith(prefixes)}
    named = " ".join(differences_of([user]))
    assert bool(sent(grant, KvGrant(5))) == bool(puts)
    assert bool(sent(grant, KvCompact(1))) == (theirs.is_root or "compact" in named)
    assert theirs.is_root == (user.role == "admin")
    if not lost:
        assert (set(shown(grant, b"\0", b"\0")), puts) == (reads, writes)


def test_what_does_not_fit_is_named_with_its_reason():
    many = [on_prefix("READWRITE", b"k%02d/" % number) for number in range(33)]
    user, lost = map_user(ann(*many, EtcdPermission("READ", b"k00/one")))
    assert len(user.prefixes) == len(user.read_prefixes) == 32
    assert lost == ["readwrite on 'k32/' to 'k320': a user has at most 32 prefixes"]
    for permission, words in (
        (EtcdPermission("READ", b"one"), "one key"),
        (EtcdPermission("READ", b"b", b"\0"), "no prefix"),
        (on_prefix("READ", b"\xfe"), "UTF-8"),
        (on_prefix("READ", b"k" * 257), "256 characters"),
        (on_prefix("READ", b"r"), "'ring/'"),
        (on_prefix("WRITE", b"b"), "reads all that it writes"),
    ):
        user, (why,) = map_user(ann(on_prefix("READ", b"a/"), permission))
        assert user == User("reader", (), ("a/",)) and words in why
    assert map_user(EtcdUser("a\nb", True, ())).user is None


ROLES = {
    "app": ["readwrite a/ --prefix", "read b --prefix"],
    "drop": ["write c --prefix", "readwrite t"],
    "range": ["read a c"],
    "all": ["read '' --prefix"],
}
USERS = {"root": ["root"], "app": ["app", "drop"], "ranger": ["range"], "watcher": ["all", "drop"]}


def etcdctl(address: str, *lines: str) -> None:
    script = "".join(f"etcdctl --endpoints {address} --command-timeout 60s {x}\n" for x in lines)
    subprocess.run(["sh", "-ec", script], check=True, capture_output=True)


def real_rights(address: str, name: str) -> tuple[set[bytes], set[bytes]]:
    """The keys that etcd lets this user read, and write."""
    with closing(httpx.Client(base_url=f"http://{address}/v3", trust_env=False)) as client:
        client.timeout = PATIENT_S
        login = client.post("/auth/authenticate", json={"name": name, "password": "pw"})
        client.headers["authorization"] = login.json()["token"]
        reads, writes = (
            {k for k in KEYS if client.post(path, json={"key": b64encode(k).decode()}).is_success}
            for path in ("/kv/range", "/kv/put")
        )
    return reads, writes


@pytest.mark.skipif(not all(map(shutil.which, ("etcd", "etcdctl"))), reason="no etcd or etcdctl")
def test_the_users_of_a_real_etcd(tmp_path, monkeypatch, capsys):
    file = tmp_path / "users.json"
    with real_etcd(tmp_path) as address:
        access = EtcdAccess(f"http://{address}", user="root", password="pw")
        with pytest.raises(typer.Exit):
            move_users(access, file, dry_run=False)
        assert "has no users" in capsys.readouterr().err
        etcdctl(
            address,
            *(f"role add {role}" for role in ROLES),
            *(f"role grant-permission {role} {each}" for role in ROLES for each in ROLES[role]),
            *(f"user add {name}:pw" for name in USERS),
            "user add machine --no-password",
            "user grant-role machine app",
            *(f"user grant-role {name} {role}" for name in USERS for role in USERS[name]),
        )
        move_users(access, file, dry_run=True)
        assert "would get" in capsys.readouterr().err and not file.exists()
        move_users(access, tmp_path / "unasked.json", dry_run=False)  # authentication is off
        unasked = read_users(tmp_path / "unasked.json")
        assert all(user.is_locked for user in unasked.values())

        etcdctl(address, "auth enable")
        for wrong, path in ((access._replace(password="x"), file), (access, file / "no" / "u")):
            with pytest.raises(typer.Exit) as ended:
                move_users(wrong, path, dry_run=True)
            assert ended.value.exit_code == 2
        typed = iter(["slip", "pw", "pw", "", "pw", "pw"])  # app twice, machine twice, the others
        monkeypatch.setattr(sys, "stdin", SimpleNamespace(isatty=lambda: True))
        monkeypatch.setattr(typer, "prompt", lambda *_, **__: next(typed))
        capsys.readouterr()
        move_users(access, file, dry_run=False)
        said, users = capsys.readouterr().err, read_users(file)
        assert {n: replace(u, password=None, is_locked=True) for n, u in users.items()} == unasked
        assert [name for name, user in users.items() if user.is_locked] == ["machine"]
        assert hashed(b"pw", users["app"].password.salt) == users["app"].password
        assert users["app"].grant("app").readable == ("a/", "b")
        for words in ("ranger: the whole user", "app: write on 'c'", "log in as machine", "renew"):
            assert words in said
        theirs = {each.name: each for each in _asked(access, read_etcd_users)}
        for name in USERS:
            reads, writes = real_rights(address, name)
            assert reads == {key for key in KEYS if etcd_allows(theirs[name], "READ", key)}
            assert writes == {key for key in KEYS if etcd_allows(theirs[name], "WRITE", key)}
            if name != "ranger":
                grant = users[name].grant(name)
                assert reads >= set(shown(grant, b"\0", b"\0")) > set()
                assert writes >= {key for key in KEYS if sent(grant, KvPut(key, b""))} > set()

        move_users(access, file, dry_run=False)
        assert "agrees" in capsys.readouterr().err
        trex_user(file, "add extra --role reader")
        before = file.read_bytes()
        move_users(access, file, dry_run=False)
        assert "roles for extra." in capsys.readouterr().err and file.read_bytes() == before
