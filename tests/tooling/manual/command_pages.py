"""The text of docs/cli.md, made from the help of the programs. Each option is explained once."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any, NamedTuple

from typer.main import get_command

COMMON = (
    "--config",
    "--credentials",
    "--deadline",
    "--json",
    "--group",
    "--local",
    "--ring",
    "--id",
)
"""The flags that the page explains at its top, in the meaning that most commands give them."""
USUAL_PREFIX = "TREX_"


class Option(NamedTuple):
    """An option of a command, with its environment variables."""

    flags: tuple[str, ...]
    variables: tuple[str, ...]
    meaning: str

    @property
    def label(self) -> str:
        """The option's name on the page."""
        is_per_group = self.flags == ("--credentials",) and "--group" in self.meaning
        return _quoted(self.flags) + (" per group" if is_per_group else "")

    @property
    def ending(self) -> str:
        """The end of the option's variable by the rule: ``DRY_RUN`` for ``--dry-run``."""
        return self.flags[0].removeprefix("--").replace("-", "_").upper()


def commands() -> str:
    """The common options, and then all commands with their own options."""
    programs = {name: dict(_leaves(name, get_command(app))) for name, app in _programs().items()}
    common = _common([each for program in programs.values() for each in program.values()])
    rows = [f"| {each.label} | {_quoted(each.variables)} | {each.meaning} |" for each in common]
    table = "\n".join(["| option | variable | meaning |", "| --- | --- | --- |", *rows])
    parts = ["## Common options", table]
    explained_at: dict[tuple[str, str], str] = {}
    for name, program in programs.items():
        parts.append(f"## {name}")
        for path, command in program.items():
            parts += _command(path, command, common, explained_at)
    return "\n\n".join(parts) + "\n"


def _programs() -> dict[str, Any]:
    from trex_paxos.cli.__main__ import app as trex
    from trex_paxos.dashboard.main import app as dash
    from trex_paxos.listeners.__main__ import app as listener
    from trex_paxos.voters.__main__ import app as voter

    return {"trex": trex, "trex-voter": voter, "trex-listener": listener, "trex-dash": dash}


def _leaves(path: str, command: Any) -> Iterator[tuple[str, Any]]:
    """The subcommands of the typer command ``command``, each with its command line."""
    if not hasattr(command, "commands"):
        yield path, command
        return
    if command.invoke_without_command:
        yield path, command
    for name, each in sorted(command.commands.items()):
        if not each.hidden:
            yield from _leaves(f"{path} {name}", each)


def _options(command: Any) -> Iterator[Option]:
    for each in command.params:
        if each.param_type_name == "option" and not each.hidden:
            variables = [each.envvar] if isinstance(each.envvar, str) else each.envvar or ()
            flags = (*each.opts, *each.secondary_opts)
            yield Option(flags, tuple(variables), _line(each.help or ""))


def _common(all_commands: list[Any]) -> list[Option]:
    """For each label of the flags in ``COMMON``, the option that most commands have."""
    counts = Counter(each for command in all_commands for each in _options(command))
    by_label: dict[str, Option] = {}
    for flag in COMMON:
        for option, _ in counts.most_common():
            if option.flags == (flag,):
                by_label.setdefault(option.label, option)
    return list(by_label.values())


def _command(
    path: str, command: Any, common: list[Option], explained_at: dict[tuple[str, str], str]
) -> list[str]:
    """The paragraphs of a command. Adds the options that they explain to ``explained_at``."""
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    heading = " ".join([path, *(each.metavar or each.name.upper() for each in arguments)])
    options = list(_options(command))
    own = [each for each in options if each not in common]
    prefix = _prefix(own)

    items = []
    repeated: dict[str, list[str]] = {}
    for each in own:
        name = each.label + _exception(each, prefix)
        place = explained_at.setdefault((each.label, each.meaning), path)
        if place == path:
            items.append(f"- {name}: {each.meaning}")
        else:
            repeated.setdefault(place, []).append(name)
    items += [f"- As in `{place}`: {', '.join(names)}." for place, names in repeated.items()]

    notes = []
    if labels := [each.label for each in common if each in options]:
        notes.append(f"Takes {', '.join(labels)}.")
    if prefix != USUAL_PREFIX:
        notes.append(f"Variables: `{prefix}*`.")
    paragraphs = [f"### {heading}\n{_line(command.help or '')}", "\n".join(items), " ".join(notes)]
    return [each for each in paragraphs if each]


def _prefix(options: list[Option]) -> str:
    """The prefix with which the rule gives the variables of most of ``options``."""
    counts = Counter(
        variable.removesuffix(each.ending)
        for each in options
        for variable in each.variables
        if variable.startswith(USUAL_PREFIX) and variable.endswith(f"_{each.ending}")
    )
    return max(counts, key=lambda prefix: counts[prefix], default=USUAL_PREFIX)


def _exception(option: Option, prefix: str) -> str:
    """The variables of ``option`` in brackets, or nothing if they follow the rule."""
    if option.variables == (prefix + option.ending,):
        return ""
    return f" ({_quoted(option.variables) or 'no variable'})"


def _quoted(names: tuple[str, ...]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def _line(text: str) -> str:
    return " ".join(text.split())
