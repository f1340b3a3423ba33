"""``trex config`` and ``trex watch`` with the keys that etcd's commands write."""

# ruff: noqa: F811 - fixtures are imported
from __future__ import annotations

import base64
import json

import pytest

from tests.cli.clusters import fake, portal  # noqa: F401
from tests.cli.keyfiles.keys import config, put, raised_to, stored
from trex_paxos.cli.common import REFUSED
from trex_paxos.cli.keyfiles import bulk
from trex_paxos.core.metadata.commands import AliasedLease, Lease, encode_command, entry_of
from trex_paxos.core.metadata.kv.commands import KvDelete, KvPut
from trex_paxos.health.fmt import plain

LARGE = 3 << 19
KEYS = {b"a\0b": b"\0", b"\xff" * 1024: b"text", b"\xfe": b"\xfe", b"large": b"\xff" * LARGE}


def run(fake, *commands):
    for command in commands:
        fake.slot += 1
        fake.machine.apply(fake.slot, encode_command(command))


def exported_by_etcd(key):
    pair = {"key": base64.b64encode(key).decode(), "value": "YQ=="}
    return json.dumps({"header": {}, "kvs": [pair]}).encode()


@pytest.mark.parametrize("format_", ["toml", "json", "yaml"])
def test_an_export_restores_every_key(fake, monkeypatch, format_):
    raised_to(4, fake, monkeypatch)
    run(fake, *(KvPut(*pair) for pair in 2 * [*KEYS.items()]))
    before = stored(fake)
    assert len(before) == len(KEYS)
    text = config("export", "--format", format_).out
    run(fake, KvDelete(b"\0", b"\0"), KvPut(b"\xfe", b"changed"), KvPut(b"\xfd", b"added"))
    ran = config("apply", "-", "--prune", "--force", "--format", format_, stdin=text.encode())
    assert ran.code == 0 and stored(fake) == before, ran.err


def test_a_key_that_was_changed_meanwhile_stays(fake, monkeypatch):
    raised_to(4, fake, monkeypatch)
    write = bulk.write

    def late(*arguments):
        run(fake, KvPut(b"\xff", b"theirs"))
        return write(*arguments)

    monkeypatch.setattr(bulk, "write", late)
    ran = config("import", "-", "--format", "etcd", stdin=exported_by_etcd(b"\xff"))
    assert ran.code == REFUSED and "changed these keys meanwhile" in ran.err
    assert stored(fake) == {"trex/bytes/ff": "theirs"}


def test_a_key_that_is_not_text_is_imported_from_level_4_on(fake, monkeypatch):
    raised_to(3, fake, monkeypatch)
    words, file = ("import", "-", "--format", "etcd"), exported_by_etcd(b"\xff")
    ran = config(*words, stdin=file)
    assert ran.code == REFUSED and "need feature level 4" in ran.err and "--skip-binary" in ran.err
    raised_to(4, fake, monkeypatch)
    assert config(*words, "--skip-binary", stdin=file).code == 0 and not stored(fake)
    assert config(*words, stdin=file).code == 0 and stored(fake) == {"trex/bytes/ff": "a"}


@pytest.mark.parametrize(
    ("key", "size", "words"),
    [
        ("trex/bytes/61", 1, "is not a valid encoded etcd key"),
        ("trex/bytes/" + "ff" * 1025, 1, "has 1025 bytes. The limit is 1024"),
        ("large", 2 << 20, "The limit is 1677721"),
        ("trex/own", LARGE, "The limit is 1048576"),
    ],
    ids=["text", "long key", "large value", "the cluster's key"],
)
def test_what_no_command_can_write_is_refused_before_any_write(fake, monkeypatch, key, size, words):
    raised_to(4, fake, monkeypatch)
    put(fake, a="old")
    file = json.dumps({"a": "new", key: "x" * size}).encode()
    ran = config("apply", "-", "--format", "json", stdin=file)
    assert ran.code == REFUSED and words in ran.err and stored(fake) == {"a": "old"}


@pytest.mark.parametrize("lease", [0, 3])
@pytest.mark.parametrize("value", ["text", b"\xff"])
def test_counts_and_aliases_add_no_json_keys(value, lease):
    assert plain(entry_of("k", value, 9, lease, 5, 2)) == plain(entry_of("k", value, 9, lease))
    assert plain(AliasedLease(1, 2, 3)) == plain(Lease(1, 2)) == {"ttl_ms": 1, "granted_slot": 2}
