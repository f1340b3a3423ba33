"""Users, passwords and certificates of other authorities, at the guard of both ports."""

from __future__ import annotations

import asyncio
import base64
import codecs
import datetime as dt
import json
import math
import threading
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from tests.helpers.command import trex_user
from trex_paxos.core.access import Grant, uri_of
from trex_paxos.runtime.http import logins, users
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.guard import Guard, Presented
from trex_paxos.runtime.http.logins import Logins
from trex_paxos.runtime.output.logs import event_of

CLUSTER = bytes(16)
OURS, THEIRS = Ed25519PrivateKey.generate(), Ed25519PrivateKey.generate()
ANN = Grant("ann", "writer", ("app/",))


def certificate(name, signer, uri="", days=1):
    """All have the same issuer, so only the signature tells who has made them."""
    now, subject = dt.datetime.now(dt.UTC), x509.Name.from_rfc4514_string
    dates = now - dt.timedelta(2), now + dt.timedelta(days)
    made = x509.CertificateBuilder(
        subject("CN=ca"), subject(f"CN={name}"), signer.public_key(), 1, *dates
    )
    if uri:
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        made = made.add_extension(names, critical=False)
    return made.sign(signer, None)


AUTHORITY = certificate("ca", OURS).public_bytes(Encoding.PEM)
VOUCHING = SimpleNamespace(own=AUTHORITY, until_s=lambda _: math.inf)
GUARD = Guard(CLUSTER, frozenset, "host", is_local=False, authorities=VOUCHING)


def verdict(guard, shown=None, token=""):
    session = shown and SimpleNamespace(getpeercert=lambda **_: shown.public_bytes(Encoding.DER))
    try:
        return guard.admit(Presented(session, None, None, authorization=token)).grant
    except RefusedError as refusal:
        return refusal.status


@pytest.fixture
def file(tmp_path, monkeypatch):
    scrypt = users.hashlib.scrypt
    monkeypatch.setattr(users.hashlib, "scrypt", lambda x, **k: scrypt(x, **k | {"n": 2}))
    monkeypatch.setattr(logins, "PAUSE_S", 0)
    path = tmp_path / "users.json"
    assert (
        trex_user(path, "add ann --role writer --prefix app/ --read-all", "secret\n").exit_code == 0
    )
    return path


async def outcome(known, name, password, address="a"):
    try:
        return await known.token_for(name, password, address)
    except RefusedError as refusal:
        return refusal.status


def test_only_the_signature_makes_a_certificate_one_of_the_cluster():
    uri = uri_of(ANN, CLUSTER)
    assert verdict(GUARD, certificate("x", OURS, uri)) == ANN
    assert verdict(GUARD, certificate("x", THEIRS, uri)) == 403
    assert verdict(GUARD, certificate("x", OURS, uri_of(ANN, b"x" * 16))) == 403
    assert verdict(GUARD, certificate("x", THEIRS)) == 401
    assert verdict(GUARD, certificate("x", THEIRS, days=-1)) == 403
    assert verdict(replace(GUARD, authorities=None), certificate("x", THEIRS)) == 403


async def test_with_users_everybody_needs_a_proof(file):
    guard = replace(GUARD, users=Logins(file, "--http"))
    token = await outcome(guard.users, "ann", b"secret")
    assert verdict(guard, certificate("ann", THEIRS)) == ANN
    assert verdict(guard, certificate("bob", THEIRS)) == 403
    assert verdict(guard, certificate("bob", THEIRS), token) == ANN
    for port in (guard, replace(guard, is_local=True), replace(guard, is_plain=True)):
        assert [verdict(port, None, each) for each in ("", "bad", token)] == [401, 401, ANN]


async def test_a_certificate_and_a_password_can_both_be_demanded(file):
    trex_user(file, "add bob --role reader")
    guard = replace(GUARD, users=Logins(file, "--http"), needs_certificate=True)
    guard = replace(guard, tokens=SimpleNamespace(have=lambda sent: sent == "Bearer good"))
    token = await outcome(guard.users, "ann", b"secret")
    sent = ("", "bad", token, "Bearer good")
    for shown, expected in (
        (None, [403, 403, 403, 403]),
        (certificate("ann", THEIRS, days=-1), [403, 403, 403, 403]),
        (certificate("ann", THEIRS), [401, 401, ANN, None]),
        (certificate("bob", THEIRS), [Grant("bob", "reader"), 401, ANN, None]),
        (certificate("machine", THEIRS), [403, 401, ANN, None]),
    ):
        assert [verdict(guard, shown, each) for each in sent] == expected
    assert verdict(guard, certificate("x", OURS, uri_of(ANN, CLUSTER))) == ANN
    assert trex_user(file, "add ann --no-password").exit_code == 0
    assert verdict(guard, certificate("ann", THEIRS)) == ANN
    assert verdict(guard, certificate("ann", THEIRS), token) == 401


async def test_without_a_certificate_no_password_is_checked(file):
    guard = replace(GUARD, users=Logins(file, "--http"), needs_certificate=True)
    for login in (b"ann:secret", b"ann:wrong"):
        basic = f"Basic {base64.b64encode(login).decode()}"
        with pytest.raises(RefusedError, match="--client-cert-auth"):
            await guard.with_token(Presented(None, None, None, authorization=basic))


@pytest.mark.parametrize(
    ("words", "password"), [("add ann", "new"), ("add ann --no-password", None)]
)
async def test_nobody_is_a_user_whose_password_is_not_set_yet(file, words, password):
    file.write_bytes(users.encode_users({"ann": users.User("reader", is_locked=True)}))
    guard = replace(GUARD, users=Logins(file, "--http"))
    changed = trex_user(file, "add ann --role writer --prefix app/ --read-all")
    assert "Nobody can log in as ann" in changed.stderr
    for port in (guard, replace(guard, needs_certificate=True)):
        assert verdict(port, certificate("ann", THEIRS)) == 403
    assert await outcome(guard.users, "ann", b"") == 401
    assert "Nobody" not in trex_user(file, words, password).stderr
    assert verdict(guard, certificate("ann", THEIRS)) == ANN


@pytest.mark.parametrize(
    ("rights", "cells", "said"),
    [
        ("writer --prefix a/", "a/ a/", ""),
        ("writer --prefix a/ --read-all", "a/ all", "may read all keys"),
        ("writer --prefix a/ --read-prefix a/", "a/ a/", ""),
        ("writer", "all all", "may read and change all keys"),
        ("admin", "all all", "may read and change all keys"),
        ("reader", "- all", "may read all keys"),
        ("reader --read-prefix a/", "- a/", ""),
    ],
)
def test_the_command_says_where_a_user_has_no_limit(tmp_path, rights, cells, said):
    file = tmp_path / "users.json"
    added = trex_user(file, f"add bob --role {rights}")
    assert said in added.stderr and bool(said) == bool(added.stderr)
    for printed in (added, trex_user(file, "list")):
        assert printed.stdout.split()[-3:-1] == cells.split()
    (row,) = json.loads(trex_user(file, "list --json").stdout)
    assert list(row) == ["name", "role", "prefixes", "read_prefixes", "has_password"]
    assert row["read_prefixes"] == ([] if said else ["a/"])


async def test_a_token_holds_at_every_port_until_the_password_changes(file):
    here, there = Logins(file, "--http"), Logins(file, "--etcd")
    token = await outcome(here, "ann", b"secret")
    assert there.bearer(token) == there.bearer(f"Bearer {token}") == ANN
    assert await outcome(here, "ann", b"wrong") == await outcome(here, "bob", b"secret") == 401
    trex_user(file, "add ann --role reader")
    assert there.bearer(token) == Grant("ann", "reader")
    trex_user(file, "add ann --role reader", "other")
    assert there.bearer(token) is None
    assert await outcome(here, "ann", b"secret") == 401
    token = await outcome(here, "ann", b"other")
    trex_user(file, "remove ann")
    assert (there.bearer(token), there.named("ann")) == (None, None)


@pytest.mark.parametrize(
    "damage",
    [
        lambda file: file.unlink(),
        lambda file: file.chmod(0o644),
        lambda file: file.write_text(file.read_text()[:-9]),
        lambda file: file.write_text(file.read_text().replace("prefixes", "prefix")),
        lambda file: file.write_text(file.read_text().replace('"app/"', "")),
        lambda file: file.write_text(
            file.read_text().replace('"ann"', '"ann": {"role": "admin"}, "ann"')
        ),
    ],
)
def test_a_file_that_cannot_be_used_admits_nobody_until_it_is_mended(file, damage, caplog):
    guard, text = replace(GUARD, users=Logins(file, "--http")), file.read_text()
    damage(file)
    assert [verdict(guard, certificate("ann", THEIRS)) for _ in "12"] == [503, 503]
    assert list(map(event_of, caplog.records)).count("users.refused") == 1
    file.write_text(text)
    file.chmod(0o600)
    assert verdict(guard, certificate("ann", THEIRS)) == ANN


async def test_a_guess_holds_up_only_its_address_and_name(file, monkeypatch):
    known = Logins(file, "--http")
    token = await outcome(known, "ann", b"secret")
    monkeypatch.setattr(logins, "PAUSE_S", 3600)
    assert await outcome(known, "ann", b"wrong") == 401
    monkeypatch.setattr(logins, "LOGIN_S", 0)
    assert await outcome(known, "ann", b"secret") == 429
    assert await outcome(known, "ann", b"secret", "b") == token


async def test_a_check_stalls_nobody_and_a_guess_that_is_given_up_counts(file, monkeypatch):
    known, began, release = Logins(file, "--http"), threading.Event(), threading.Event()
    token = await outcome(known, "ann", b"secret")
    monkeypatch.setattr(logins, "hashed", lambda *_: (began.set(), release.wait(60)))
    monkeypatch.setattr(logins, "PAUSE_S", 3600)
    guess = asyncio.create_task(outcome(known, "ann", b"wrong"))
    try:
        await asyncio.to_thread(began.wait, 60)
        assert await outcome(known, "ann", b"secret", "b") == token
        assert guess.cancel()
        await asyncio.wait([guess])
    finally:
        release.set()
    monkeypatch.setattr(logins, "LOGIN_S", 0)
    assert await outcome(known, "ann", b"secret") == 429


async def test_a_repeated_mistake_is_no_guess(file, monkeypatch):
    known = Logins(file, "--http")
    for name in ("ann", "removed"):
        monkeypatch.setattr(logins, "PAUSE_S", 0)
        workers = [outcome(known, name, b"old") for _ in range(16)]
        first = asyncio.create_task(workers.pop())
        first.add_done_callback(lambda _: monkeypatch.setattr(logins, "PAUSE_S", 3600))
        assert await asyncio.gather(first, *workers) == [401] * 16
    assert await outcome(known, "ann", b"secret") == users.read_users(file)["ann"].password.token
    assert await outcome(known, "ann", b"guess") == 401
    monkeypatch.setattr(logins, "LOGIN_S", 0)
    assert await outcome(known, "ann", b"old") == 401, "also during the pause"
    assert await outcome(known, "ann", b"another guess") == 429
    monkeypatch.setattr(logins, "LOGIN_S", 60)
    trex_user(file, "add ann", "old")
    assert known.bearer(await outcome(known, "ann", b"old", "b")) == ANN


async def test_a_password_of_many_machines_is_hashed_once_and_few_are_kept(file, monkeypatch):
    known, hashes = Logins(file, "--http"), Mock(wraps=users.hashed)
    monkeypatch.setattr(logins, "hashed", hashes)
    logins_at_once = [
        outcome(known, "ann", password, str(address))
        for address in range(20)
        for password in (b"old", b"secret")
    ]
    assert (await asyncio.gather(*logins_at_once)).count(401) == 20
    assert hashes.call_count == 2
    known = Logins(file, "--http")
    monkeypatch.setattr(logins, "WRONG_KEPT", 4)
    for guess in (b"1", b"2", b"3", b"1"):
        assert await outcome(known, "ann", guess) == 401
    assert hashes.call_count == 6


def test_the_same_password_again_keeps_the_token(file):
    text = file.read_text()
    for again in ("secret", "\N{BYTE ORDER MARK}secret\r\n"):
        assert (trex_user(file, "add ann", again).exit_code, file.read_text()) == (0, text)


async def test_a_password_may_be_sent_as_latin_1_or_with_the_mark_of_its_file(file):
    trex_user(file, "add ann", "\N{BYTE ORDER MARK}grün")
    known, marked = Logins(file, "--http"), codecs.BOM_UTF8 + "grün".encode()
    for sent in ("grün".encode(), "grün".encode("latin-1"), marked):
        assert known.bearer(await outcome(known, "ann", sent)) == ANN
    assert await outcome(known, "ann", "grän".encode("latin-1")) == 401
    as_0_2_0 = users.User("writer", ("app/",), password=users.hashed(marked, bytes(16)))
    file.write_bytes(users.encode_users({"ann": as_0_2_0}))
    known = Logins(file, "--http")
    assert known.bearer(await outcome(known, "ann", marked)) == ANN


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1"])
async def test_a_name_may_be_sent_as_latin_1(file, encoding):
    trex_user(file, "add jürgen --role reader", "grün")
    guard = replace(GUARD, users=Logins(file, "--http"))
    login = base64.b64encode("jürgen:grün".encode(encoding)).decode()
    shown = await guard.with_token(Presented(None, None, None, authorization=f"Basic {login}"))
    assert guard.admit(shown).grant == Grant("jürgen", "reader")


def test_the_command_keeps_the_file_secret_and_changes_nothing_if_it_refuses(file):
    text = file.read_text()
    assert (file.stat().st_mode & 0o777, "secret" in text) == (0o600, False)
    for words, password, code in (
        ("add bob --role voter", None, 2),
        ("add bob --role reader --prefix a", None, 1),
        ("add bob --role reader", "\n", 2),
        ("remove bob", None, 1),
        ("add bob", "new", 2),
        ("add a:b --role reader", "new", 2),
        ("add ann --role writer", "new", 1),
    ):
        assert (trex_user(file, words, password).exit_code, file.read_text()) == (code, text)
    rights = {"role": "writer", "prefixes": ["app/"], "read_prefixes": []}
    assert trex_user(file, "add ann", "new").exit_code == 0 and file.read_text() != text
    listed = json.loads(trex_user(file, "list --json").stdout)
    assert listed == [{"name": "ann", **rights, "has_password": True}]
    copied = json.loads(text)
    copied["users"]["bob"] = copied["users"]["ann"]
    file.write_text(json.dumps(copied))
    assert "was copied" in trex_user(file, "add eve --role admin").stderr
