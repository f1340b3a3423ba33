"""The parts of the documentation that are generated from the code. ``just docs`` writes them."""

from __future__ import annotations

import re
from pathlib import Path

import msgspec

from tests.command_pages import commands
from tests.core.monitoring.metric_tables import tables
from tests.reference import reference
from trex_paxos.dashboard.admin.cluster_init import KNOBS, TABLES, VOTER_KNOBS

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
