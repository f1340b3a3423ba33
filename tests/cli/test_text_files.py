"""Every kind of text file that users write gives the same result when it was saved on Windows, and
the same advice when it is not UTF-8."""

import json
from pathlib import Path

import pytest

from tests.helpers.command import Ran
from trex_paxos.admin.cluster_init import cluster_file
from trex_paxos.agent.render.compiling import Compiled, read_source
from trex_paxos.agent.render.options import RenderError
from trex_paxos.cli.importers import conftool, machine_events
from trex_paxos.cli.importers.common import ImportRefusedError
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.http.credentials import Tokens
from trex_paxos.runtime.identity.cluster_file import read_cluster

ADVICE = "it is not UTF-8 text. Save it as UTF-8 (PowerShell 5's `>` writes UTF-16)"
VALUE = "café\nau lait"
AGENT = """name = "café"
[members.web]
id = "web"
check_command = '''
test -e a \\
  -a -e b'''
"""
CONSUL = [{"key": "a", "value": "Y2Fmw6kKYXUgbGFpdA=="}]
ETCD = {"header": {}, "kvs": [{"key": "YQ==", "value": CONSUL[0]["value"]}]}
TXN = {"then": [{"put": {"key": "a", "value": VALUE}}]}
EVENT = {"commit": "c1", "op": "config_put", "key": "a", "value": VALUE}


class CommandError(Exception):
    pass


def output(*words: str, stdin: bytes | None = None) -> str:
    ran = Ran(*words, stdin=stdin)
    if ran.code:
        raise CommandError(ran.err)
    return ran.out


def agent(path: Path) -> str:
    return output("agent", "check", str(path))


def template(path: Path) -> str:
    return Compiled(read_source(path), path.name).template.render(a=1)


def trace(path: Path) -> list[tuple[int, bytes]]:
    return list(machine_events.commands(machine_events.examine(path), 1))


def logs_in(path: Path) -> bool:
    """True if the password in ``path`` replaces the user's password with an equal one."""
    users = path.with_name("users.json")
    add = ("user", "add", "ann", "--role", "reader", "--users", str(users), "--password-stdin")
    output(*add, stdin="café".encode())
    before = users.read_bytes()
    output(*add, stdin=path.read_bytes())
    return users.read_bytes() == before


READERS = {
    "cluster.toml": (cluster_file("books", ["10.0.0.1"], range(7000, 7005)), read_cluster),
    "agent.toml": (AGENT, agent),
    "template.j2": ("café {{ a }}\n{% if a %}\nyes\n{% endif %}\n", template),
    "tokens": (f"{'a' * 64}\n{'b' * 64}\n", lambda path: Tokens(path).current()),
    "password": ("café\n", logs_in),
    "trace.csv": ("0,1,0,café,1,1\n\n1,1,1,café,1,1\n", trace),
    "history.jsonl": (f"{json.dumps(EVENT)}\n", conftool.examine),
    "blank-first.jsonl": (f"\n{json.dumps(EVENT)}\n", conftool.examine),
}
"""For each file name, a clean text and the function that reads the file."""
APPLY, IMPORT = ("config", "apply"), ("config", "import", "--format")
WRITERS = {
    "keys.toml": (f"a = '''\n{VALUE}'''\n", APPLY),
    "keys.json": (json.dumps({"a": VALUE}, indent=2), APPLY),
    "keys-without-suffix": (json.dumps({"a": VALUE}, indent=2), APPLY),
    "keys.yaml": ("a: |-\n  café\n  au lait\n", APPLY),
    "keys.env": (f"a='{VALUE}'\n", APPLY),
    "keys.properties": ("a = café\\nau \\\n  lait\n", APPLY),
    "consul.json": (json.dumps(CONSUL, indent=2), (*IMPORT, "consul")),
    "etcd.json": (json.dumps(ETCD, indent=2), (*IMPORT, "etcd")),
    "txn.json": (json.dumps(TXN, indent=2), ("txn",)),
    "txn.toml": (f"[[then]]\nput.key = 'a'\nput.value = '''\n{VALUE}'''\n", ("txn",)),
}
"""For each file name, a clean text and the command with which the file sets the key a to VALUE."""


def windows_forms(text: str) -> list[bytes]:
    crlf = text.replace("\n", "\r\n")
    return [crlf.encode(), text.encode("utf-8-sig"), crlf.encode("utf-8-sig")]


def other_encodings(text: str) -> list[bytes]:
    return [text.encode("utf-16"), text.encode("utf-16-le"), f"é{text}".encode("cp1252")]


def saved(path: Path, data: bytes) -> Path:
    path.touch(0o600)
    path.write_bytes(data)
    return path


@pytest.mark.parametrize("name", READERS)
def test_a_file_saved_on_windows_reads_like_a_clean_one(name, tmp_path):
    text, read = READERS[name]
    clean = read(saved(tmp_path / name, text.encode()))
    assert clean
    for data in windows_forms(text):
        assert read(saved(tmp_path / name, data)) == clean, data


def test_a_file_saved_on_windows_writes_the_same_value(trex_client, tmp_path):
    for name, (text, command) in WRITERS.items():
        for data in (text.encode(), *windows_forms(text)):
            trex_client.put("a", "old")
            output(*command, str(saved(tmp_path / name, data)))
            assert trex_client.get("a").value == VALUE, (name, data)


@pytest.mark.parametrize("name", READERS)
def test_a_file_that_is_not_utf_8_is_rejected_with_advice(name, tmp_path):
    text, read = READERS[name]
    for data in other_encodings(text):
        with pytest.raises((CommandError, ConfigError, ImportRefusedError, RenderError)) as error:
            read(saved(tmp_path / name, data))
        assert ADVICE in str(error.value), data


def test_a_file_that_is_not_utf_8_writes_nothing(trex_client, tmp_path):
    for name, (text, command) in WRITERS.items():
        for data in other_encodings(text):
            ran = Ran(*command, str(saved(tmp_path / name, data)))
            assert ran.code and f"{name}: {ADVICE}" in ran.err, (name, data)
    assert trex_client.get("a") is None
