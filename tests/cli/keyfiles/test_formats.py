"""Files of configuration keys: what is written is read back unchanged, in every format."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from trex_paxos.cli.keyfiles import consul_etcd, formats
from trex_paxos.cli.keyfiles.formats import FileFaultError
from trex_paxos.core.metadata.commands import text_or_bytes
from trex_paxos.runtime.system.files import text_of

EXPORTS = Path(__file__).parent / "exports"
"""What ``etcdctl get --prefix "" -w json`` wrote; its version is in the name of the file."""

TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=20) | st.text(
    "ab'\"\\\n\t\r :#-~/.\x85\u2028\ufeff\x1b\0", max_size=20
)
LAUGHS = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 9}]\n" for n in range(7))


def read(text, format_="toml"):
    return formats.read(text, format_, "the file")


@settings(max_examples=60, database=None, deadline=None, derandomize=True)
@given(st.dictionaries(TEXTS.filter(bool), TEXTS | st.binary(max_size=9).map(text_or_bytes)))
@example({"/": "", "a": "", "a/b": "no", "a.b": "0755", "a//b/": "null", " ": "1e3", "~": "~"})
@example({"k" * 1024: b"\xff" * 5000, "a/value": b"\xff", "a/value_base64": "/w=="})
@example({"k" * 1024: "line\nline\n", "x" * 2: "x: |\n  y", "'''": "a\n'''b", "é" * 512: "a\n\n"})
def test_what_is_written_reads_as_it_was_however_it_is_saved(values):
    for format_ in formats.FORMATS:
        text = "".join(formats.written(values, format_))
        windows = text.replace("\n", "\r\n")
        for saved in (
            text.encode(),
            text.removesuffix("\n").encode(),
            windows.encode("utf-8-sig"),
        ):
            assert read(text_of(saved), format_) == values, (format_, saved)


def test_an_editor_that_removes_blanks_at_the_end_of_lines_changes_no_value():
    values = {"a": "x \ny\n", "b": "x\n\n", "c": "x\ny", "d": "x\n \ny\n", "e": "x\t\ny"}
    for format_ in formats.FORMATS:
        text = "".join(formats.written(values, format_))
        trimmed = "\n".join(line.rstrip() for line in text.rstrip().split("\n"))
        assert read(trimmed, format_) == values


def test_an_export_is_easy_to_read():
    values = {"a/b": '{"x": 1}', "c": "one\n  two\n"}
    toml = """"a/b" = '{"x": 1}'\n"c" = '''\none\n  two\n'''\n"""
    yaml = """"a/b": '{"x": 1}'\n"c": |\n  one\n    two\n"""
    assert "".join(formats.written(values, "toml")) == toml
    assert "".join(formats.written(values, "yaml")) == yaml


def test_what_steers_a_terminal_is_spelled_out():
    for format_ in formats.FORMATS:
        text = "".join(formats.written({"a\x1b[2J": "b\x9b\u202e\n\x07"}, format_))
        assert text.replace("\n", "").isprintable()


@pytest.mark.parametrize(
    ("format_", "text"),
    [
        ("toml", 'a.b = 80\na."c.d" = 1.50\n[x.y]\non = true\n"/z/" = "no"\n'),
        ("json", '{"a": {"b": 80, "c.d": 1.50}, "x/y": {"on": true, "/z/": "no"}}'),
        ("yaml", "a: {b: 80, c.d: 1.50}\n---\nx:\n  y:\n    'on': true\n    /z/: no\n"),
    ],
)
def test_tables_are_the_beginnings_of_keys_and_values_stay_as_they_are_spelled(format_, text):
    wanted = {"a/b": "80", "a/c.d": "1.50", "x/y/on": "true", "x/y//z/": "no"}
    assert read(text, format_) == wanted


@pytest.mark.parametrize(
    ("format_", "text"),
    [
        ("toml", 'a = { value = [], value_base64 = """\n/w\n==\n""" }\nb.value_base64 = "/w=="\n'),
        ("json", '{"a": {"value_base64": "/w==", "value": null}, "b": {"value_base64": "/w=="}}'),
        ("yaml", "a:\n  value:\n  value_base64: |\n    /w\n    ==\nb:\n  value_base64: /w==\n"),
    ],
)
def test_bytes_are_a_table_without_a_value_and_any_other_is_the_beginning_of_keys(format_, text):
    assert read(text, format_) == {"a": b"\xff", "b/value_base64": "/w=="}


@pytest.mark.parametrize(
    ("format_", "text", "words"),
    [
        (
            "json",
            '{"a": {"value": null, "value_base64": "?"}}',
            "value_base64 of 'a' is not valid base64",
        ),
        (
            "json",
            '{"a": {"value": null, "value_base64": {}}}',
            "value_base64 of 'a' is not valid base64",
        ),
        (
            "json",
            '{"a": {"value": null, "value_base64": "", "value": null}}',
            "'a/value' has no value",
        ),
        ("json", '{"a": {"value": null}}', "'a/value' has no value"),
        ("json", '{"a": {"b": 1, "b": 2}}', "'a/b' appears twice"),
        ("json", '{"a": {"b": 1}, "a": {"c": 2}}', "'a' appears twice"),
        ("yaml", "a: 1\nb: 2\na: 3\n", "'a' appears twice"),
        ("toml", '"a/b" = 1\na.b = 2', "'a/b' appears twice"),
        ("toml", "a = 1\na = 2\nb = 3", "line 2, column 6"),
        ("yaml", "a:\nb: 1", "'a' has no value"),
        ("json", '{"a": null}', "'a' has no value"),
        ("json", '{"a": [{"b": 1, "b": 2}]}', "a name appears twice in a table of 'a'"),
        ("yaml", "kind: a\n---\nkind: b", "document 2 gives the key 'kind' a different value"),
        ("yaml", "a: !Ref [b]", "line 1: the type after `!` is not known"),
        ("yaml", "a: {<<: 1}", "<< must be followed by a table"),
        ("yaml", "a: &x 1\nb: &x [*x]", "line 2: the name after `*` does not refer to an"),
        ("yaml", LAUGHS, "aliases expand to too much"),
        ("toml", "a" + ".a" * 200 + " = 1", "too deeply"),
        ("toml", f"[{'k' * 1025}]\na = 1", "is too long"),
        ("env", "A=1\n\nB", "line 3: it is not NAME=VALUE"),
        ("env", "A=${HOME}/x", "line 1: a $ begins a variable"),
        ("env", 'A="pa$word"', "single quotes"),
        ("env", 'A="x" y', "the quotes do not enclose"),
        ("env", 'A="x\nB=1', "the quotes do not enclose"),
        ("yaml", "a:\n\tb: 1", "line 2"),
        ("toml", "a\xa0= 1", "line 1, column 2"),
        ("env", "A=1\nA=2", "'A' appears twice"),
        ("env", "A=xxxxxxxx\n" + "A=${A}${A}${A}${A}\n" * 13, "variables expand to too much"),
        ("properties", "a=C:\\users", "line 1: \\u needs four"),
        ("properties", "[db]\nport=1", "no sections"),
        (None, "phone=+4930123456", "TOML reads 'phone' differently"),
        (None, "db.port=1", "TOML reads 'db.port' differently"),
        (None, "[db]\nmask = 0x1F", "TOML reads '0x1F' differently"),
        (None, "host=db.example.org", "it is not TOML"),
        ("toml", "a = 2026-12-22", "'a' is a date"),
        ("json", '{"": 1}', "a key in it is empty"),
        ("json", '{"a": "\\ud800"}', "half a character"),
        ("json", '{"a": "//,]" "b": 1}', "Expecting ',' delimiter"),
        ("json", "[]", "trex config import"),
        ("json", '{"header": {}, "kvs": []}', "trex config import"),
        ("yaml", "just text", "one table"),
        ("yaml", "a: !!python/object:os.system 1", "line 1: the type"),
        ("yaml", "a: 1\n? [b]\n: 2", "list or table"),
        ("yaml", "a: 'b", "line 2"),
        ("yaml", "a: \0", "the file: "),
        ("json", '{"a":' * 100_000, "too deeply"),
        ("yaml", "[" * 101 + "]" * 101, "too deeply"),
    ],
    ids=lambda each: str(each)[:40],
)
def test_what_cannot_be_meant_is_refused_by_name(format_, text, words):
    with pytest.raises(FileFaultError) as refused:
        read(text, format_)
    assert str(refused.value).startswith("the file: ") and words in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize(
    ("format_", "text"),
    [*(("yaml", f"password: {first}secret") for first in "*!@%`"), ("env", "PASSWORD=a${secret}")],
)
def test_an_error_shows_no_password_that_is_taken_for_syntax(format_, text):
    with pytest.raises(FileFaultError, match="line 1") as refused:
        read(text, format_)
    assert "secret" not in str(refused.value)


@pytest.mark.parametrize(
    ("format_", "text"),
    [
        ("toml", 'a = [80, "80", 1.50, true, "0755", {b = ["é"]}, []]'),
        ("json", '{"a": [80, "80", 1.50, true, "0755", {"b": ["é"]}, []]}'),
        ("yaml", "a: [80, '80', 1.50, True, 0755, {b: [é]}, []]"),
    ],
)
def test_a_list_is_json_text(format_, text):
    assert read(text, format_) == {"a": '[80,"80",1.50,true,"0755",{"b":["é"]},[]]'}


def test_aliases_and_merge_keys_are_expanded():
    text = "a: &a {x: 1, y: &y 2}\nb: &b {x: 3, z: 4}\nc: {y: 5, <<: [*a, *b]}\nd: {'<<': *y}"
    found = {key: value for key, value in read(text, "yaml").items() if key > "c"}
    assert found == {"c/x": "1", "c/y": "5", "c/z": "4", "d/<<": "2"}


def test_documents_are_joined_or_chosen():
    text = "a: {b: 1, c: 2}\n---\na: {b: 1, d: 3}\n---\n"
    assert read(text, "yaml") == {"a/b": "1", "a/c": "2", "a/d": "3"}
    assert formats.read(text, "yaml", "x", document=2) == {"a/b": "1", "a/d": "3"}
    with pytest.raises(FileFaultError, match="no document 4"):
        formats.read(text, "yaml", "x", document=4)


def test_an_empty_table_is_named():
    said = []
    assert formats.read("a: {b: {}}\nc: 1", "yaml", "x", remark=said.append) == {"c": "1"}
    assert len(said) == 1 and "'a/b'" in said[0]


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_env(end):
    text = r"""# comment
export A=+49 # comment
B = x#y z
C=
D='$A \n'
E="one\ntwo \"${A}\" \$ \d" # comment
F="one
two"
G=${A}/C:\new
H=''
I= # comment"""
    assert read(text_of(text.replace("\n", end).encode()), "env") == {
        "A": "+49", "B": "x#y z", "C": "", "D": r"$A \n", "E": 'one\ntwo "+49" $ \\d',
        "F": "one\ntwo", "G": r"+49/C:\new", "H": "", "I": "",
    }  # fmt: skip


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_properties(end):
    text = r"""# comment \
  a.b = 0x1F # no comment
! comment
c:"${x}"
d one, \
    two\\
e\ f\=g==\u00e9\ud83e\udd96\t
alone"""
    assert read(text_of(text.replace("\n", end).encode()), "properties") == {
        "a.b": "0x1F # no comment", "c": '"${x}"', "d": "one, two\\", "e f=g": "=é🦖\t",
        "alone": "",
    }  # fmt: skip


def test_a_file_without_a_known_name_is_toml_if_it_can_mean_nothing_else():
    assert read('a = 1\nb = "x"\nc = [1, 2]', None) == {"a": "1", "b": "x", "c": "[1,2]"}
    assert read('"a.b" = "=+1"\n[c]\nd = +1.5', None) == {"a.b": "=+1", "c/d": "+1.5"}


@pytest.mark.parametrize(
    ("name", "text", "format_"),
    [
        ("a.YML", "", "yaml"),
        ("a.json", "", "json"),
        ("-", " {}", "json"),
        ("a.conf", "a=1", None),
        ("app/.env", "", "env"),
        (".env.production", "", "env"),
        ("prod.env", "", "env"),
        ("a.properties", "", "properties"),
    ],
)
def test_the_format_is_known_by_the_name_or_the_first_brace(name, text, format_):
    assert formats.format_of(name, text) == format_


# --- what other systems exported ----------------------------------------------------------------


def test_what_etcdctl_wrote():
    exported = consul_etcd.read((EXPORTS / "etcdctl-3.4.23.json").read_text(), "etcd", "the file")
    assert exported.values == {
        "/app/binary": b"\xff\xfe\x00binary",
        "/app/colour": "green",
        "/app/empty": "",
        "/app/file": "first line\nsecond line\n",
        "grüße/ünï": "naïve 🙂",
    }
    assert exported.unnamed == ()
    assert ["'/locks/worker-1'" in remark for remark in exported.remarks] == [True]


def test_what_consul_writes():
    """As documented for ``consul kv export``; a folder is a key that ends with a slash."""
    text = """[
	{"key": "app/", "flags": 0, "value": ""},
	{"key": "app/colour", "flags": 42, "value": "Z3JlZW4="},
	{"key": "app/key", "flags": 0, "value": "//4=", "namespace": "default"}
]"""
    exported = consul_etcd.read(text, "consul", "the file")
    assert exported.values == {"app/": "", "app/colour": "green", "app/key": b"\xff\xfe"}
    assert ["'app/colour'" in remark for remark in exported.remarks] == [True]


def test_keys_that_are_not_text_are_named():
    pairs = [{"key": "/w==", "value": "YQ=="}, {"key": "YQ==", "value": "/w=="}]
    exported = consul_etcd.read(json.dumps({"header": {}, "kvs": pairs}), "etcd", "the file")
    assert (exported.unnamed, exported.values) == (("\\xff",), {"a": b"\xff"})


@pytest.mark.parametrize(
    ("format_", "text", "words"),
    [
        ("consul", '{"header": {}, "kvs": []}', "`consul kv export` writes: expected `array`"),
        ("consul", '[{"key": "a", "value": "?"}]', "base64"),
        ("consul", '[{"key": "a", "value": ""}, {"key": "a", "value": ""}]', "'a' appears twice"),
        ("etcd", "[]", "`etcdctl get --prefix -w json` writes"),
        ("etcd", '{"header": {}, "kvs": [], "more": true}', "without --limit"),
        ("etcd", "", "truncated"),
        ("etcd", '{"header": {}, "count": 3}', "--count-only"),
        ("etcd", '{"header": {}, "kvs": [{"key": "YQ=="}]}', "--keys-only"),
        ("etcd", '{"header": {}, "members": []}', "unknown field `members`"),
        ("etcd", '{"header": {}, "kvs": [{"key": "YQ==", "Value": ""}]}', "unknown field `Value`"),
        ("etcd", '{"header": {}, "kvs": [{"key": "YQ=="}], "kvs": []}', "appears twice"),
        ("etcd", '{"header": ' + '{"a":' * 100_000, "too deeply"),
    ],
    ids=lambda each: each[:40],
)
def test_an_export_of_another_kind_is_refused(format_, text, words):
    with pytest.raises(FileFaultError) as refused:
        consul_etcd.read(text, format_, "the file")
    assert words in str(refused.value)
