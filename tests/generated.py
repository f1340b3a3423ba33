"""The parts of the documentation that are generated from the code. ``just docs`` writes them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
from typer.main import get_command

from tests.core.monitoring.metric_tables import tables
from tests.reference import reference
from trex_paxos.dashboard.admin.cluster_init import KNOBS, TABLES, VOTER_KNOBS

COMMON = (
    "| --- | --- | --- |",
    "| `--config` | `TREX_CONFIG` | The cluster file (default: cluster.toml). |",
    (
        "| `--credentials` | `TREX_CREDENTIALS` | Folder of your certificate and keys (default: "
        "credentials/admin beside the cluster file). |"
    ),
    "| `--deadline` | `TREX_DEADLINE` | Give up after this many seconds. |",
    "| `--json` | `TREX_JSON` | Print an array of objects. |",
)
"""Options that mean the same in every command."""
EMPTY = '""'
DOCS = Path(__file__).parent.parent / "docs"


def settings() -> str:
    """The settings of the cluster file."""
    parts = []
    for table, kind in TABLES.items():
        defaults = {field.name: field.default for field in msgspec.structs.fields(kind)}
        rows = [
            f"| `{name}` | `{str(defaults[name]) or EMPTY}` | {_line(meaning)} |"
            for name, meaning in KNOBS[table].items()
        ]
        parts.append(
            "\n".join([f"| `[{table}]` | default | meaning |", "| --- | --- | --- |", *rows])
        )
    rows = [f"| `{name}` | {_line(meaning)} |" for name, meaning in VOTER_KNOBS.items()]
    parts.append("\n".join(["| `[[voters]]` | meaning |", "| --- | --- |", *rows]))
    return "\n\n".join(parts) + "\n"


def commands() -> str:
    """All commands with their options."""
    from trex_paxos.dashboard.cli.__main__ import app as trex
    from trex_paxos.dashboard.tui.main import app as dash
    from trex_paxos.listeners.__main__ import app as listener
    from trex_paxos.voters.__main__ import app as voter

    programs = {"trex": trex, "trex-voter": voter, "trex-listener": listener, "trex-dash": dash}
    parts = ["\n".join(["| option of most commands | environment | meaning |", *COMMON, ""])]
    for name, app in programs.items():
        parts.append(f"## {name}\n")
        parts += [_command(path, each) for path, each in _leaves(name, get_command(app))]
    return "\n".join(parts)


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


def _command(path: str, command: Any) -> str:
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    shown = [each.metavar or each.name.upper() for each in arguments]
    rows = [_option(each) for each in command.params if each.param_type_name == "option"]
    rows = [row for row in rows if row not in COMMON]
    table = ["", "| option | environment | meaning |", "| --- | --- | --- |", *rows] if rows else []
    return "\n".join([f"### {' '.join([path, *shown])}", _line(command.help or ""), *table, ""])


def _option(option: Any) -> str:
    flags = ", ".join(f"`{flag}`" for flag in (*option.opts, *option.secondary_opts))
    names = [option.envvar] if isinstance(option.envvar, str) else option.envvar or ()
    variable = ", ".join(f"`{name}`" for name in names)
    return f"| {flags} | {variable} | {_line(option.help or '')} |"


def _line(text: str) -> str:
    """``text`` in one line, as Markdown in a table."""
    return re.sub(r"\s*\n#?\s*", " ", text.strip()).replace("|", "\\|")


PARTS = {
    "monitoring.md": tables,
    "configuration.md": settings,
    "cli.md": commands,
    "reference.md": reference,
}
"""The generated text of each page, which stands between its two markers."""
BEGIN, END = "<!-- made by `just docs` -->\n", "<!-- end -->\n"


def page(name: str) -> str:
    """The expected text of the page ``name``."""
    before, rest = (DOCS / name).read_text().split(BEGIN)
    _, after = rest.split(END)
    return f"{before}{BEGIN}\n{PARTS[name]()}\n{END}{after}"


if __name__ == "__main__":
    for each in PARTS:
        (DOCS / each).write_text(page(each))
