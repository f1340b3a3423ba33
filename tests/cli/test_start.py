"""What makes ``trex`` start quickly: modules loaded on demand, and values without pydantic."""

from __future__ import annotations

# ruff: noqa: ARG001, F811 - fixtures
import os
import subprocess
import sys
from importlib import import_module
from pkgutil import iter_modules

import pytest
import typer.main
from typer.testing import CliRunner

from tests.cli.clusters import fake, portal  # noqa: F401 - fixtures
from tests.helpers.command import Ran
from tests.tooling.versions import REQUIRED
from trex_paxos.cli import __main__ as cli
from trex_paxos.cli import commands, tables
from trex_paxos.cli.commands import voters
from trex_paxos.cli.conversion import convert_without_pydantic
from trex_paxos.client.change_voters import CHANGE_S
from trex_paxos.commands import trex
from trex_paxos.service import cli as service_commands

PROGRAM = """
import atexit, sys
from trex_paxos.commands import trex
atexit.register(lambda: print(*sys.modules, file=sys.stderr))
trex()
"""
NEVER = {
    "pydantic", "duckdb", "textual", "uvloop", "yaml", "starlette", "prometheus_client",
    "trex_paxos.core.paxos", "trex_paxos.voters.server", "trex_paxos.listeners",
    "trex_paxos.admin", "trex_paxos.runtime.processes.process",
}  # fmt: skip


def loaded(*words: str, code: int = 0, first: str = "") -> set[str]:
    """The modules that ``trex`` has imported when it ends."""
    ran = subprocess.run(
        [sys.executable, "-P", "-c", first + PROGRAM, *words],
        capture_output=True, text=True, timeout=120, env={**os.environ, "TREX_DEADLINE": "60"},
    )  # fmt: skip
    assert ran.returncode == code, ran.stderr
    return set(ran.stderr.split())


def test_a_get_loads_only_its_own_command_and_the_client(fake):
    assert Ran("config", "put", "a", "b").code == 0
    modules = loaded("config", "get", "a")
    assert not modules & {*NEVER, "rich", "nacl", "opentelemetry"}
    assert {each for each in modules if ".health." in each} <= {"trex_paxos.health.fmt"}
    assert not modules & {f"trex_paxos.core.metadata.{each}" for each in ("nodes", "transitions")}
    prefix = f"{commands.__name__}."
    assert {each for each in modules if each.startswith(prefix)} == {f"{prefix}config"}


@pytest.mark.parametrize("words", ["config get a", "config watch", "lock a", "--help"])
def test_only_short_commands_make_the_libraries_imports_lazy(words, monkeypatch):
    modes = []
    monkeypatch.setattr(sys, "set_lazy_imports", modes.append)
    monkeypatch.setattr(sys, "argv", ["trex", *words.split()])
    monkeypatch.setattr("trex_paxos.commands._run", lambda _: None)
    trex()
    assert modes == (["all"] if words == "config get a" else [])


@pytest.mark.parametrize(
    ("words", "code"),
    [
        ("get a", 0),
        ("get a --json", 0),
        ("get missing", 1),
        ("list", 0),
        ("cas a c --slot 0", 1),
        ("delete missing", 1),
        ("put a b --lease 12345", 1),
        ("get a --jsno", 2),
        ("get a --credentials missing", 1),
        ("put --help", 0),
    ],
)
def test_lazy_imports_change_no_output(fake, words, code):
    def output(first):
        program = f"import sys\n{first}\nfrom trex_paxos.commands import trex\ntrex()"
        command = [sys.executable, "-P", "-c", program, "config", *words.split()]
        ran = subprocess.run(command, capture_output=True, text=True, timeout=120)
        return ran.returncode, ran.stdout, ran.stderr

    assert Ran("config", "put", "a", "b").code == 0
    eager = output("sys.set_lazy_imports = lambda _: None")
    assert output("") == eager and eager[0] == code


def test_a_missing_library_is_not_reported_as_a_missing_key(fake):
    program = "import sys\nsys.modules['msgspec'] = None\nfrom trex_paxos.commands import trex\n"
    command = [sys.executable, "-P", "-c", f"{program}trex()", "config", "get", "a"]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert ran.returncode == 70 and "msgspec" in ran.stderr


def test_an_agent_with_its_default_folder_loads_only_what_its_file_needs(tmp_path):
    no_alarm = (  # the default folder may be that of a real agent
        "from trex_paxos.agent import failed_start\n"
        "failed_start.report_failed_start = lambda *_, **__: None"
    )
    modules = loaded("agent", "run", str(tmp_path / "missing.toml"), code=1, first=no_alarm)
    assert "trex_paxos.agent.life" in modules
    assert not modules & {"pydantic", "rich", "duckdb", "jinja2", "starlette"}


@pytest.mark.parametrize("words", [("--help",), ("config", "get", "--help"), ("--version",)])
def test_help_loads_no_client(words):
    client = {"asyncio", "anyio", "ssl", "msgspec", "cryptography", "trex_paxos.core"}
    assert not loaded(*words) & (NEVER | client)


def test_the_tables_name_every_command_of_every_module():
    singles, groups = {}, {"partitions": "partitions.cli"}
    for package, prefix in ((commands, ""), (service_commands, "service.cli.")):
        for module in iter_modules(package.__path__):
            entry = prefix + module.name
            for name, app in vars(import_module(f"{package.__name__}.{module.name}")).items():
                if name == "app":
                    singles |= dict.fromkeys(typer.main.get_group(app).commands, entry)
                elif isinstance(app, typer.Typer):
                    groups[name.removesuffix("_app")] = entry
    assert (singles, groups) == (commands.COMMANDS, commands.GROUPS)


def test_a_command_is_built_once_and_only_when_it_is_looked_up():
    built = []
    lazy = commands.LazyCommands({name: lambda name=name: built.append(name) for name in "ab"})
    assert (list(lazy), len(lazy), built) == (["a", "b"], 2, [])
    assert (lazy["b"], lazy["b"], lazy.get("c", 7), built) == (None, None, 7, ["b"])
    lazy["c"] = 3
    del lazy["b"]
    assert dict(lazy) == {"a": None, "c": 3}


def test_the_deadline_of_a_change_of_voters_is_that_of_the_client():
    assert voters.CHANGE_S == CHANGE_S


def test_the_status_is_the_same_with_and_without_rich(fake, monkeypatch):
    for name in ("COLUMNS", *tables.RICH_VARIABLES):
        monkeypatch.delenv(name, raising=False)
    show_status, calls = tables.show_status, []
    monkeypatch.setattr(tables, "show_status", lambda *arguments: calls.append(arguments))
    assert Ran("status").code == 0
    app = typer.Typer()
    app.command()(lambda: show_status(*calls[0]))
    with monkeypatch.context() as patch:
        patch.setattr(tables, "_console", None)
        plain = CliRunner().invoke(app).stdout
    monkeypatch.setattr(tables, "_plain_width", lambda: 0)
    assert "leader" in plain and plain == CliRunner().invoke(app).stdout


def parameters(command):
    yield from command.params
    for inner in getattr(command, "commands", {}).values():
        yield from parameters(inner)


def test_no_later_typer_is_allowed_than_the_one_whose_internals_are_tested():
    """``conversion``, ``suggestions`` and ``commands`` override parts that typer may change. Raise
    the bound in pyproject.toml when the tests of this folder pass with the new version."""
    assert typer.__version__ in REQUIRED["typer"].specifier
    assert "0.37" not in REQUIRED["typer"].specifier


def test_every_parameter_takes_and_refuses_what_it_does_in_typer(tmp_path):
    (tmp_path / "closed").touch(0)
    texts = [
        *("", " ", "0", "1", "-1", "-0", "007", "+1", " 1", "1_0", "1.0", "1.5", "1.", ".5", "1e3"),
        *("0.001", "0.0009", "65535", "65536", "9" * 20, "9" * 30, "inf", "nan", "\u0661", "1\n"),
        *("true", "false", "yes", "True", "auto", "local", "LOCAL", "é", "\udcff", "a=b", "-"),
        *(
            f"{tmp_path}{each}"
            for each in ("", "/", "/closed", "/closed/", "/none", "/" + "x" * 300)
        ),
    ]
    root = typer.main.get_command(cli.app)
    context = typer.Context(root)

    def outcome(parameter, value):
        try:
            return repr(parameter.process_value(context, value))
        except typer.BadParameter as error:
            return type(error), error.message

    for parameter in parameters(root):
        parameter.callback = None
        values = [None, parameter.default, *texts]
        if parameter.multiple or parameter.nargs == -1:
            values = [None, (), ("1", "2"), *([each] for each in texts)]
        wanted = [outcome(parameter, value) for value in values]
        convert_without_pydantic([parameter])
        assert [outcome(parameter, value) for value in values] == wanted, parameter.name
