"""``trex call``, with a real voter."""

from __future__ import annotations

import functools
import json
import sys
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime

import anyio.from_thread
import pytest

from tests.add_ons.service.voter.test_proxies import Accounts
from tests.helpers.command import Ran
from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from trex_paxos.cli.commands.voters import tables_of
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.service import query
from trex_paxos.service.cli import call
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.service.values.packing import encode_unsorted
from trex_paxos.voters.server import voter


class Bank(Accounts):
    @query
    def echo(self, text: str, *, dry_run: bool = False, deadline: float = 0.0) -> str:
        return f"{text} {dry_run} {deadline}"

    @query
    def nothing(self) -> None:
        pass

    nothing.__doc__ = "Clears \x1b[2J the screen."


@contextmanager
def cluster_of(machine, directory, monkeypatch):
    monkeypatch.setattr(voter.ArchiveChild, "run", no_archive)
    with some_cluster(1) as cluster, anyio.from_thread.start_blocking_portal() as portal:
        stream = f'group = "{cluster.stream.group}"\nport = {cluster.stream.port}'
        head = f'name = "test"\ncluster_id = "{cluster.cluster_id}"\n[stream]\n{stream}\n'
        (directory / "cluster.toml").write_text(head + tables_of(cluster))
        monkeypatch.setenv("TREX_CONFIG", str(directory / "cluster.toml"))
        monkeypatch.setenv("TREX_CREDENTIALS", str(folder(cluster)))
        monkeypatch.setenv("TREX_DEADLINE", str(SOON_S))
        with portal.wrap_async_context_manager(Here(cluster, directory, machine)) as here:
            portal.call(here.start)
            yield


@pytest.fixture(scope="module")
def bank(tmp_path_factory):
    directory = tmp_path_factory.mktemp("bank")
    machine = functools.partial(ServiceMachine, Bank)
    with pytest.MonkeyPatch.context() as patch, cluster_of(machine, directory, patch):
        yield


@pytest.mark.usefixtures("bank")
@pytest.mark.parametrize(
    ("words", "out"),
    [
        ("deposit a 5 --json", "5\n"),
        ("--json deposit b -5 --deadline 50", "-5\n"),
        ("deposit --amount -7 c", "-7\n"),
        ("deposit --name=007 --amount=100000000000000000000", "100000000000000000000\n"),
        ("echo -hello --dry-run true --arg deadline=-1e3", "-hello True -1000.0\n"),
        ("echo --json a=b", '"a=b False 0.0"\n'),
        ("echo -- --json", "--json False 0.0\n"),
        ("nothing", ""),
        ("nothing --json", "null\n"),
    ],
)
def test_arguments_are_read_by_their_annotations(words, out):
    ran = Ran("call", *words.split())
    assert (ran.code, ran.out, ran.err) == (0, out, "")


@pytest.mark.usefixtures("bank")
@pytest.mark.parametrize(
    ("words", "code", "err"),
    [
        ("balance nobody", 1, "trex: balance raised KeyError: 'nobody'\n"),
        ("spoil raise", 1, "trex: spoil raised UnlistedError: no \\x1b[2Jway\n"),
        ("clear", 1, "An admin can raise it: `trex upgrade raise`"),
        ("deposti a 5", 2, "no method 'deposti'. Did you mean deposit?"),
        ("deposit a five", 2, "'amount' of Bank.deposit must be int"),
        ("deposit", 2, "(name: str, amount: int = 1) -> int: missing a required argument: 'name'"),
        ("deposit a --amont 5", 2, "'amont'"),
        ("deposit a --amount 1 --amount 2", 2, "given twice"),
        ("deposit a --amount --json", 2, "No such option: --amount"),
        ("deposit a --config", 2, "--config needs a value"),
        ("deposit a --arg 5", 2, "NAME=VALUE"),
        ("--amount 5", 2, "name a method first"),
        ("spoil large", 3, "result lost: spoil was applied in slot"),
    ],
)
def test_a_failure_has_its_message_and_exit_code(words, code, err):
    ran = Ran("call", *words.split())
    assert (ran.code, ran.out) == (code, "") and err in ran.err


@pytest.mark.usefixtures("bank")
def test_without_a_method_all_are_listed():
    out = Ran("call").out
    assert "deposit(name: str, amount: int = 1) -> int" in out and "Add to a balance." in out
    assert "\x1b" not in out and "negative" not in out
    assert Ran("call", "--json").rows[0] == {
        "method": "deposit", "signature": "(name: str, amount: int = 1) -> int",
        "kind": "command", "level": 1, "summary": "Add to a balance.",
    }  # fmt: skip


@dataclass(frozen=True)
class Point:
    x: int


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ([float("nan"), float("-inf"), 1.5, True, None], ["NaN", "-Infinity", 1.5, True, None]),
        ({b"\xff": b"\x00", 2**70: [], None: {}}, {"/w==": "AA==", str(2**70): [], "null": {}}),
        ({(1, "a"): 1, Point(2): Point(3)}, {'[1,"a"]': 1, '{"x":2}': {"x": 3}}),
        (dict.fromkeys(range(16), [0] * 16), {str(key): [0] * 16 for key in range(16)}),
        (datetime(2030, 1, 2, tzinfo=UTC), "2030-01-02T00:00:00Z"),
    ],
)
def test_any_result_is_printed_as_json(value, shown, capsys):
    call._print(encode_unsorted(value), as_json=True)
    assert json.loads(capsys.readouterr().out, parse_constant=pytest.fail) == shown


def test_no_result_is_too_long_or_too_deep_to_print(capsys):
    call._print(encode_unsorted(-(10**5000)), as_json=True)
    call._print(b"\x91" * 700 + b"\x90", as_json=True)
    assert capsys.readouterr().out == f"-1{'0' * 5000}\n{'[' * 701}{']' * 701}\n"


@pytest.mark.parametrize(
    ("as_json", "out"), [(False, "\\x1b[2J\\x9b\n"), (True, '"\\u001b[2J\\u009b"\n')]
)
def test_text_cannot_control_a_terminal(as_json, out, capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    call._print(encode_unsorted("\x1b[2J\x9b"), as_json=as_json)
    assert capsys.readouterr().out == out


def test_a_cluster_without_a_service_says_so(tmp_path, monkeypatch):
    with cluster_of(MetadataMachine, tmp_path, monkeypatch):
        ran = Ran("call", "deposit", "ann")
    assert ran.code == 1 and "runs the built-in metadata machine, not a service" in ran.err
