"""What the routes answer, and what the manual says of that."""

from __future__ import annotations

import re
from pathlib import Path

INVALID, FORBIDDEN = (400, "invalid"), (403, "forbidden")


def has_copies(answer):
    return answer["copies"]


def is_current(answer):
    return answer["status"] == "current"


def prefixes_of(ring):
    """As docs/security.md gives them."""
    return tuple(sorted(f"{start}{ring}/" for start in ("", "ring-plans/", "ring-fetched/")))


def table_of(page):
    text = (Path(__file__).parents[3] / "docs" / page).read_text()
    lines = re.search(r"### When a write fails.*?((\n\|[^\n]*)+)", text, re.DOTALL)[1]
    return [[cell.strip() for cell in row.split("|")[1:-1]] for row in lines.split("\n")[3:]]
