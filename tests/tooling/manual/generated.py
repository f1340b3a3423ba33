"""The parts of the documentation that are generated from the code. ``just docs`` writes them."""

from __future__ import annotations

from pathlib import Path

from tests.core.monitoring.metric_tables import add_on_tables, tables
from tests.tooling.manual import agent_keys, cluster_keys, rules, sql_tables
from tests.tooling.manual.command_pages import commands
from tests.tooling.manual.reference import reference

DOCS = Path(__file__).parents[3] / "docs"
PARTS = {
    "monitoring.md": tables,
    "add-ons/metrics.md": add_on_tables,
    "configuration.md": cluster_keys.keys,
    "agent.md": agent_keys.keys,
    "sql.md": sql_tables.tables,
    "cli.md": commands,
    "reference.md": reference,
    "internals/rules.md": rules.listing,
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
