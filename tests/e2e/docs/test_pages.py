"""No page has a dead link. The index lists the whole manual, which cites no source or commit."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.e2e.docs.manual import anchors, prose
from tests.helpers import product
from tests.helpers.readme import README
from tests.tooling.parts import TABLE_OF_FORMATS

ROOT = README.parent
MANUAL = sorted(ROOT.glob("docs/**/*.md"))
FOLDERS = ("benchmarks", "deploy", "docs", "examples", "sdk", "tests")
PAGES = sorted([*ROOT.glob("*.md"), *(p for each in FOLDERS for p in ROOT.glob(f"{each}/**/*.md"))])
INDEX = ROOT / "docs" / "README.md"
CELL_WORDS_MAX = 30


def links(page: Path) -> list[tuple[Path, str]]:
    """The file and the anchor of each link of ``page`` within the repository."""
    found = re.findall(r"\]\(([^)#:]*)(?:#([^)]*))?\)", prose(page.read_text()))
    return [((page.parent / target).resolve() if target else page, at) for target, at in found]


def dead(found: list[tuple[Path, str]]) -> list[str]:
    """Those of the links whose file or heading does not exist."""
    return [
        f"{file.name}#{anchor}"
        for file, anchor in found
        if not file.exists() or (anchor and anchor not in anchors(file.read_text()))
    ]


def test_a_missing_file_or_heading_is_noticed(tmp_path):
    page = tmp_path / "a.md"
    page.write_text("# A `b`\n[](#a-b) [](a.md#a-b) [](https://x/#y) [](#c) [](a.md#d) [](e.md)")
    assert dead(links(page)) == ["a.md#c", "a.md#d", "e.md#"]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_to_files_and_headings_that_exist(page):
    assert dead(links(page)) == []


def long_cells(text: str) -> list[str]:
    """The cells of the tables in ``text`` that have too many words."""
    rows = re.findall(r"^ *\|.*", prose(text), re.MULTILINE)
    cells = [cell.strip() for row in rows for cell in re.split(r"(?<!\\)\|", row)]
    return [cell for cell in cells if len(cell.split()) > CELL_WORDS_MAX]


def test_a_long_cell_is_noticed_also_if_it_has_a_bar():
    longest = " ".join(["word"] * CELL_WORDS_MAX)
    too_long = longest.replace(" ", r" \| ", 1)
    assert long_cells(f"{too_long}\n\n| {longest} | {too_long} |") == [too_long]


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_no_table_cell_is_a_paragraph(page):
    assert long_cells(page.read_text()) == [], "explain it in prose below the table"


def test_the_pages_that_the_product_cites_exist():
    folders = (*product.FOLDERS, "deploy")
    files = (file for each in folders for file in (ROOT / each).rglob("*"))
    kinds = {".py", ".yml", ".yaml", ".service", ".timer"}
    text = "".join(file.read_text() for file in files if file.suffix in kinds)
    cited = re.findall(r"(docs/[\w/-]+\.md)(?:#([\w-]+))?", text)
    assert cited and dead([(ROOT / page, anchor) for page, anchor in cited]) == []


def test_every_picture_is_on_a_page():
    shown = {file for page in PAGES for file, _ in links(page)}
    pictures = [each for each in ROOT.glob("docs/**/*.*") if each.suffix != ".md"]
    assert pictures and [each.name for each in pictures if each.resolve() not in shown] == []


def test_the_index_lists_every_page():
    indexes = INDEX, *ROOT.glob("docs/*/README.md")
    listed = {file for index in indexes for file, _ in links(index)}
    missing = [page.name for page in MANUAL if page != INDEX and page.resolve() not in listed]
    assert missing == [], "list them in docs/README.md"


@pytest.mark.parametrize("page", MANUAL, ids=lambda page: page.name)
def test_no_source_file_or_commit_is_cited(page):
    text = page.read_text()
    sources = r"(?<![\w/])(?:trex_core|voters|listeners|dashboard|src|tests)/[\w/]+\.py"
    commits = r"\b(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7}\b"
    assert re.findall(sources, text) == []
    assert page == ROOT / TABLE_OF_FORMATS or re.findall(commits, text) == []
