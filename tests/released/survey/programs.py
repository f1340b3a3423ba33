"""The commands of the installed programs, with their arguments, flags and the flags' variables."""

from __future__ import annotations

import pkgutil
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import typer
from typer.main import get_command


class _Called(BaseException):
    """Ends an entry point at the moment when it runs its application."""


def entry_points(checkout: Path) -> dict[str, str]:
    return tomllib.loads((checkout / "pyproject.toml").read_text())["project"]["scripts"]


def application(entry_point: str) -> typer.Typer:
    """The application that ``entry_point`` runs, in whichever module a version keeps it."""

    def called(app: typer.Typer, *_arguments: object, **_options: object) -> None:
        raise _Called(app)

    with mock.patch.object(typer.Typer, "__call__", called):
        try:
            pkgutil.resolve_name(entry_point)()
        except _Called as stopped:
            return stopped.args[0]
    raise LookupError(f"{entry_point} runs no application of typer")


def commands(path: str, command: Any) -> Iterator[tuple[str, Any]]:
    """``command`` and all commands below it, each with the words that run it."""
    yield path, command
    if hasattr(command, "list_commands"):
        context = typer.Context(command)
        for name in command.list_commands(context):
            yield from commands(f"{path} {name}", command.get_command(context, name))


def flags(command: Any) -> set[str]:
    options = [each for each in command.params if each.param_type_name == "option"]
    return {flag for each in options for flag in (*each.opts, *each.secondary_opts)}


def lines(checkout: Path) -> Iterator[str]:
    for program, entry_point in entry_points(checkout).items():
        for path, command in commands(program, get_command(application(entry_point))):
            yield f"command {path}"
            yield from (f"flag {path} {flag}" for flag in flags(command))
            arguments = [each for each in command.params if each.param_type_name == "argument"]
            # A script gives an argument by its position, so its name may change.
            yield from (f"argument {path} {number + 1}" for number in range(len(arguments)))
            for each in command.params:
                names = [each.envvar] if isinstance(each.envvar, str) else each.envvar or ()
                for flag in each.opts:
                    yield from (f"variable {name} {path} {flag}" for name in names)
