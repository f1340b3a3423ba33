"""The layout of ``--help`` and of usage errors in all four programs.

The help is plain text. In 80 columns, typer's own boxes cut the names of flags and variables, and
show the Python type of each parameter, such as ``<bool>`` for a flag that takes no value.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, Final

import typer
from typer.core import TyperCommand, TyperGroup

from trex_paxos.runtime.output.durations import accept_units
from trex_paxos.runtime.output.log_priority import printed_as_error

UsageError: Final[Any] = typer.BadParameter.__mro__[1]
"""The base class of all usage errors. typer has no public name for this class, nor for the context
type that typer's own classes take.
"""
_VALUES: Final = {"str": "TEXT", "int": "INTEGER", "float": "NUMBER"}
_TYPE: Final = r"<(?:list\[)?(\w+)(?: range)?\]?>"
"""How typer shows the type of a value, except for a choice: ``<int range>``, ``<list[Path]>``."""


class _PlainHelp:
    """Overrides the methods with which a command or a group of typer writes help, and makes its
    durations accept units."""

    def __init__(self, **settings: Any) -> None:  # noqa: ANN401 - those of typer's command
        super().__init__(**settings | {"rich_markup_mode": None})
        for parameter in settings.get("params") or ():
            accept_units(parameter, typer.BadParameter)

    def collect_usage_pieces(self, ctx: Any) -> list[str]:  # noqa: ANN401
        if isinstance(self, TyperGroup):
            return ["[OPTIONS]", "[COMMAND]" if self.invoke_without_command else "COMMAND", "..."]
        return ["[OPTIONS]", *map(_argument, _parameters(ctx, "argument"))]

    def format_options(self, ctx: Any, formatter: Any) -> None:  # noqa: ANN401
        sections = self.command_rows() if isinstance(self, PlainGroup) else {}
        sections["Arguments"] = [
            (_argument(each), each.help) for each in _parameters(ctx, "argument") if each.help
        ]
        sections["Options"] = []  # before the options that have a heading of their own
        for each in _parameters(ctx, "option"):
            if record := each.get_help_record(ctx):
                heading = getattr(each, "rich_help_panel", None) or "Options"
                sections.setdefault(heading, []).append(_option(*record))
        for title, rows in sections.items():
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows, col_max=24)


class PlainCommand(_PlainHelp, TyperCommand):
    """A command with plain help."""


class PlainGroup(_PlainHelp, TyperGroup):
    """A group of commands with plain help."""

    sections: Mapping[str, Sequence[str]] = {}
    """The names of the commands under each heading. Empty: each command stands under its
    ``rich_help_panel``, or else under "Commands"."""

    def make_context(self, *arguments: Any, **settings: Any) -> Any:  # noqa: ANN401
        """Parse the options that come before the command."""
        with _usage_as_error():
            return super().make_context(*arguments, **settings)

    def invoke(self, ctx: Any) -> Any:  # noqa: ANN401
        """Parse the rest of the command line, and run the command."""
        with _usage_as_error():
            return super().invoke(ctx)

    def command_rows(self) -> dict[str, list[tuple[str, str]]]:
        """For each heading, the commands with the first sentence of their help."""
        sections = self.sections or self._panels()
        width = max(len(name) for names in sections.values() for name in names)
        return {
            title: [(name.ljust(width), _summary(self.commands[name].help)) for name in names]
            for title, names in sections.items()
        }

    def _panels(self) -> dict[str, list[str]]:
        panels: dict[str, list[str]] = {"Commands": []}
        for name, command in self.commands.items():
            if not command.hidden:
                title = getattr(command, "rich_help_panel", None) or "Commands"
                panels.setdefault(title, []).append(name)
        return panels


@contextmanager
def _usage_as_error() -> Iterator[None]:
    """Let systemd's journal file a usage error as an error, when typer prints the error later."""
    try:
        yield
    except UsageError as error:
        error.show = printed_as_error()(error.show)
        raise


def _parameters(ctx: Any, kind: str) -> list[Any]:  # noqa: ANN401
    return [each for each in ctx.command.get_params(ctx) if each.param_type_name == kind]


def _argument(argument: Any) -> str:  # noqa: ANN401
    """``NAME``, in brackets if the argument is optional, and with dots if the argument may be
    repeated."""
    name: str = argument.metavar or argument.name.upper()
    if "[" in name or name.endswith("..."):
        return name
    return (name if argument.required else f"[{name}]") + ("" if argument.nargs == 1 else "...")


def _option(flags: str, text: str) -> tuple[str, str]:
    """The (flags, description) of an option in the help, made the same whichever version of typer
    has written ``flags`` and ``text``."""
    flags = re.sub(_TYPE, _value, flags)
    flags = re.sub(r" FLOAT\b", " NUMBER", flags.removesuffix(" RANGE"))  # click's names of types
    return flags, text.replace("\\[", "[")  # typer 0.20.0 and older escape "[" for Rich


def _value(kind: re.Match[str]) -> str:
    return _VALUES.get(kind[1], kind[1].upper())


def _summary(text: str | None) -> str:
    return re.split(r"(?<=\.) ", " ".join((text or "").split()))[0]
