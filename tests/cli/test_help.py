"""The help of all four programs, in 80 columns."""

from __future__ import annotations

import re

import pytest
from typer.main import get_command
from typer.testing import CliRunner

from trex_paxos.cli.__main__ import app as trex
from trex_paxos.cli.commands import COMMANDS, GROUPS
from trex_paxos.core.metadata.commands import MEMBER_STATES
from trex_paxos.dashboard.main import app as dash
from trex_paxos.listeners.__main__ import app as listener
from trex_paxos.voters.__main__ import app as voter

PROGRAMS = {"trex": trex, "trex-voter": voter, "trex-listener": listener, "trex-dash": dash}


def help_of(line: str) -> str:
    program, *words = line.split()
    ran = CliRunner().invoke(
        PROGRAMS[program], [*words, "--help"], prog_name=program, terminal_width=78
    )
    assert ran.exit_code == 0, ran.output
    return ran.stdout


def walk(line: str, command):
    yield line, command
    for name, inner in getattr(command, "commands", {}).items():
        yield from walk(f"{line} {name}", inner)


@pytest.mark.parametrize("program", PROGRAMS)
def test_every_help_fits_shows_no_python_type_and_cuts_no_name(program):
    for line, command in walk(program, get_command(PROGRAMS[program])):
        text = help_of(line)
        assert max(map(len, text.splitlines())) <= 80, line
        assert not re.search(r"<[\w \[\]]+>|…|\\\[|\[\[[A-Z]", text), text
        words = set(re.findall(r"[\w-]+", text))
        for each in command.params:
            if each.param_type_name == "option" and not each.hidden:
                variables = [each.envvar] if isinstance(each.envvar, str) else each.envvar or ()
                assert {*each.opts, *each.secondary_opts, *variables} <= words, line
        for name, inner in getattr(command, "commands", {}).items():
            assert inner.hidden or re.search(rf"^  {name}  +[A-Z]", text, re.MULTILINE), line


def test_the_commands_stand_in_groups_with_the_add_ons_last():
    text = help_of("trex").partition("Options:")[0]
    names = re.findall(r"^  ([a-z-]+)  ", text, re.MULTILINE)
    assert sorted(names) == sorted([*COMMANDS, *GROUPS])
    assert "\nGet started:\n  demo " in text
    last = re.findall(r"^  ([a-z-]+)  ", text.partition("\nAdd-ons:\n")[2], re.MULTILINE)
    assert set(last) == {name for name, module in (COMMANDS | GROUPS).items() if "." in module}
    assert names[-len(last) :] == last
    assert "use `trex config import`" in " ".join(text.split())


@pytest.mark.parametrize("more", [(), ("--format", "consul")])
def test_an_import_of_keys_is_sent_to_config_import(more):
    ran = CliRunner().invoke(trex, ["import", "keys.json", *more])
    assert ran.exit_code == 2 and "`trex config import`" in ran.stderr


@pytest.mark.parametrize(
    "usage",
    [
        "trex config [OPTIONS] COMMAND ...",
        "trex ring [OPTIONS] [COMMAND] ...",
        "trex config put [OPTIONS] KEY [VALUE]",
        "trex call [OPTIONS] [METHOD] [ARGUMENT]...",
        "trex lock [OPTIONS] NAME -- COMMAND [ARGUMENT]...",
        "trex lease renew [OPTIONS] LEASE...",
    ],
)
def test_the_usage_shows_what_may_be_left_out_or_repeated(usage):
    assert help_of(usage.partition(" [")[0]).startswith(f"Usage: {usage}\n")


def test_a_flag_has_no_value_and_an_option_names_its_kind():
    text = help_of("trex config get")
    assert re.search(r"^  --json  +Print", text, re.MULTILINE)
    assert "  --deadline TIME  " in text and "  --config PATH  " in text


def test_the_commands_for_plans_and_stores_have_their_own_heading():
    commands = help_of("trex ring").partition("\nOptions:")[0].partition("\nCommands:")[2]
    usual, others = (
        re.findall(r"^  (\S+)", part, re.MULTILINE)
        for part in commands.split("\nPlans and data stores")
    )
    assert usual == ["health", "may-stop", "create", "list", "delete", "owner"]
    assert len(others) == 13 and {"join", "leave", "run", "hold-out"} <= set(others)
    for verb in ("join", "leave"):
        assert f"`trex members {verb}`" in " ".join(help_of(f"trex ring {verb}").split())


def test_the_options_of_a_listener_stand_under_headings():
    sections = re.findall(r"^(\S.*):\n((?:  .*\n)+)", help_of("trex-listener run"), re.MULTILINE)
    flags = {title: re.findall(r"^  (--[\w-]+)", rows, re.MULTILINE) for title, rows in sections}
    assert next(iter(flags)) == "Options" and flags["Options"][:2] == ["--name", "--dir"]
    assert flags["The store"] == ["--no-store", "--history", "--memory"]
    assert max(map(len, flags.values())) <= 10


@pytest.mark.parametrize("verb", ["join", "update"])
def test_the_help_explains_each_state_of_a_member(verb):
    text = " ".join(help_of(f"trex members {verb}").split())
    assert all(f" {state}: " in text for state in MEMBER_STATES)
    assert "draining: gives its ranges away at once" in text
