"""Where the product's files are. Every test that reads the sources takes them from here."""

from __future__ import annotations

from pathlib import Path

ROOT = Path(__file__).parents[2]
FOLDERS = ("trex_core", "voters", "listeners", "dashboard", "add_ons", "src")
LINKS = {
    link.name: link.resolve().relative_to(ROOT.resolve()).as_posix()
    for link in sorted(ROOT.glob("src/trex_paxos/*"))
    if link.is_symlink()
}
"""The packages of ``trex_paxos`` that are links, with their folders."""


def sources(*folders: str, root: Path = ROOT) -> list[Path]:
    """The Python files of ``folders``, by default those of the product. No link is followed, so
    each file appears once."""
    return sorted(path for each in folders or FOLDERS for path in (root / each).rglob("*.py"))
