"""A failed pipe, a forgotten option or pasted text neither loses values nor leaks them."""

# ruff: noqa: F811, ARG001 - fixtures are imported, and asking for one starts a cluster
from __future__ import annotations

import json
import os
import subprocess

import pytest

from tests.cli.clusters import fake, portal  # noqa: F401
from tests.cli.keyfiles.keys import config, file, put, stored  # noqa: F401
from tests.helpers.command import Ran, trex
from trex_paxos.cli.common import REFUSED, USAGE
from trex_paxos.cli.keyfiles import formats
from trex_paxos.cli.keyfiles.formats import FileFaultError


@pytest.mark.parametrize("piped", [b"", b"\n", b"\r\n"])
@pytest.mark.parametrize("words", ["put a -", "put a --file -", "cas a - --slot 1"])
def test_an_empty_pipe_erases_nothing(fake, words, piped):
    put(fake, a="1")
    ran = config(*words.split(), stdin=piped)
    assert (ran.code, stored(fake)) == (USAGE, {"a": "1"})
    assert "pass it as an argument" in ran.err


def test_every_kind_of_empty_pipe_is_rejected(fake):
    put(fake, a="1")
    reading, writing = os.pipe()
    os.close(writing)
    with os.fdopen(reading):
        substituted = config("put", "a", "--file", f"/dev/fd/{reading}")
    assert substituted.code == USAGE
    assert trex("config", "put", "a", "--file", "/dev/stdin", input="").returncode == USAGE
    assert trex("config", "put", "a", "-", stdin=subprocess.DEVNULL).returncode == USAGE
    assert stored(fake) == {"a": "1"}


@pytest.mark.parametrize(
    "words",
    ["config apply -", "config apply - --dry-run", "config import - --format consul", "txn -"],
)
def test_an_empty_pipe_is_not_a_file_without_keys(fake, words):
    ran = Ran(*words.split(), stdin=b"")
    assert ran.code != 0 and "standard input cannot be read: it is empty" in ran.err


def test_an_empty_value_can_be_stored_on_purpose(fake, file):
    empty = file("")
    assert config("put", "a", "").code == config("put", "b", "--file", empty).code == 0
    assert config("put", "c", "--file", os.devnull).code == 0
    assert config("put", "d", "-", stdin=b" ").code == 0
    with open(empty) as redirected:  # noqa: PTH123
        assert trex("config", "put", "e", "-", stdin=redirected).returncode == 0
    assert stored(fake) == {"a": "", "b": "", "c": "", "d": " ", "e": ""}


@pytest.mark.parametrize("format_", formats.FORMATS)
def test_an_export_without_keys_can_be_piped(fake, format_):
    exported = config("export", "--format", format_).bytes
    assert config("apply", "-", stdin=exported).code == 0


def test_pruning_the_whole_cluster_needs_force(fake, file):
    before = {"app/a": "1", "other/a": "2"}
    put(fake, **before)
    prune = ("apply", file("app.a = 2"), "--prune")
    ran = config(*prune)
    assert (ran.code, stored(fake)) == (REFUSED, before) and "--prefix or --force" in ran.err
    ran = config(*prune, "--dry-run")
    assert ran.code == 1 and 'removed "other/a"' in ran.out and "--prefix or --force" in ran.err
    assert not config(*prune, "--dry-run", "--force").err
    assert (config(*prune, "--force").code, stored(fake)) == (0, {"app/a": "2"})


def test_a_log_gets_keys_and_no_values(fake):
    put(fake, **{"app/a": "secret", "app/b": "secret"})
    piped = b"app.a = 'new secret'\napp.c = 'secret'"
    applied = config("apply", "-", "--prune", "--prefix", "app/", "--format", "toml", stdin=piped)
    assert applied.out == 'changed "app/a"\nadded "app/c"\nremoved "app/b"\n'
    export = b'[{"key": "app/a", "value": "c2VjcmV0"}]'
    imported = config("import", "-", "--format", "consul", stdin=export)
    for ran in (applied, imported, config("delete", "--prefix", "app/")):
        assert ran.code == 0 and "app/a" in ran.out and "secret" not in ran.out + ran.err


@pytest.mark.parametrize(
    ("words", "piped", "plan"),
    [
        ("apply - --format toml --prune --prefix app/", b"app.b = 'secret'",
         'added "app/b"\nremoved "app/a"\n'),
        ("import - --format consul", b'[{"key": "app/a", "value": "c2VjcmV0"}]',
         'changed "app/a"\n'),
        ("delete --prefix app/", b"", 'removed "app/a"\n'),
        ("delete app/a", b"", 'removed "app/a"\n'),
    ],
    ids=["apply", "import", "delete-prefix", "delete"],
)  # fmt: skip
def test_a_log_gets_no_values_in_a_dry_run(fake, words, piped, plan):
    put(fake, **{"app/a": "old secret"})
    ran = config(*words.split(), "--dry-run", stdin=piped)
    assert (ran.code, ran.out, ran.err) == (1, plan, "")
    assert "old secret" in config(*words.split(), "--dry-run", "--json", stdin=piped).out


@pytest.mark.parametrize(("flags", "code"), [((), 0), (("--dry-run",), 1)])
def test_a_terminal_gets_the_values(fake, flags, code):
    screen, terminal = os.openpty()
    with os.fdopen(screen, "rb", buffering=0) as shown, os.fdopen(terminal, "wb"):
        ran = trex("config", "apply", "-", *flags, input="a = 7", stdout=terminal)
        assert ran.returncode == code
        assert b'+"a" = "7"' in shown.read(1000)


@pytest.mark.parametrize(
    ("format_", "text"),
    [
        ("yaml", "app:\n  host: a\n\xa0\xa0port: 1\n"),
        ("yaml", "app:\n  host: a\n  port\xa0: 1\n"),
        ("yaml", "app:\n  host: a\n\u3000port: 1\n"),
        ("properties", "a=1\n\n\xa0\xa0port=1\n"),
        ("properties", "a=1\n\nport\xa0= 1\n"),
    ],
)
def test_an_unquoted_key_with_white_space_is_rejected(format_, text):
    with pytest.raises(FileFaultError, match=r"^f: line 3: the key .* with white space"):
        formats.read(text, format_, "f")


def test_white_space_is_kept_in_values_and_in_quoted_keys():
    wanted = {"\xa0a ": "\xa0", "b\xa0c": "1"}
    assert formats.read('"\xa0a ": \xa0\nb\xa0c: 1', "yaml", "f") == wanted
    assert formats.read("\\\xa0a\\ =\xa0\nb\xa0c=1", "properties", "f") == wanted


@pytest.mark.parametrize(
    ("words", "name", "text", "line", "shown"),
    [
        ("config apply", "a.yaml", "a:\n\tb: secret\n", 2, r"'\tb:'"),
        ("config apply", "a.yaml", "é: 1\nb: secret\x01\n", 2, "'b:'"),
        ("config apply", "a.json", '{\n  // secret\n"a": 1}', 2, "'  // '"),
        ("config apply", "a.json", "", 1, "is empty"),
        ("config apply", "a.toml", 'a = 1\nb = "secret', 2, "'b ='"),
        ("config import --format consul", "a.json", "[\n// secret\n]", 2, "'// '"),
        ("config import --format etcd", "a.json", "", 1, "is empty"),
        ("txn", "a.json", '{"then": ["éééé",\n[], // secret\n[]]}', 2, "'[], // '"),
    ],
)
def test_a_syntax_error_shows_the_file_and_the_line_but_no_value(
    file, words, name, text, line, shown
):
    error = Ran(*words.split(), file(text, name)).err
    assert name in error and f"line {line}" in error and shown in error and "secret" not in error


def test_consuls_locks_are_skipped_and_named(fake):
    flags = {f"job{n}/.lock": 3304740253564472344 for n in range(6)}
    flags |= {"pool/.lock": 16210313421097356768, "kept": 42}
    export = json.dumps([{"key": key, "flags": n, "value": ""} for key, n in flags.items()])
    ran = config("import", "-", "--format", "consul", stdin=export.encode())
    assert (ran.code, stored(fake)) == (0, {"kept": ""})
    skipped = next(line for line in ran.err.splitlines() if "skipped" in line)
    assert [key for key in flags if key not in skipped] == ["kept"]


def test_a_space_at_either_end_is_shown_in_quotes(fake):
    put(fake, **{"db/host": "a b", "db/host ": " a"})
    plain, spaced = config("list").out.splitlines()[2:]
    assert '"' not in plain and spaced.startswith('"db/host "  " a"')
    assert [row["key"] for row in config("list", "--json").rows] == ["db/host", "db/host "]
    assert config("get", "db/host ", "--raw").out == " a"
