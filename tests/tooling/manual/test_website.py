"""The manual's site is built, has a search, loads nothing from other hosts, and is strict."""

from __future__ import annotations

import re

import pytest

from tests.tooling.manual.website import ROOT, build

LOADED_FROM_ELSEWHERE = re.compile(
    r"""(?:<(?:script|img|link|iframe)\b[^>]*\b(?:src|href)=|url\(|@import )["']?(?:https?:)?//"""
)


def test_the_site_has_every_page_and_needs_no_other_host(tmp_path):
    built = build(place=tmp_path / "manual")
    assert built.returncode == 0, built.stdout + built.stderr
    site = tmp_path / "manual" / "site"
    searched = (site / "search.json").read_text()
    for page in ROOT.glob("docs/**/*.md"):
        name = str(page.relative_to(ROOT).with_suffix(".html")).replace("README", "index")
        assert (site / name).exists() and name in searched
    reference = (site / "docs" / "reference.html").read_text()
    assert re.findall(r"^ *- <code>.*|.*</code>\\$", reference, re.MULTILINE) == [], "a broken list"
    for file in site.rglob("*"):
        if file.suffix in (".html", ".css", ".svg"):
            assert not LOADED_FROM_ELSEWHERE.search(file.read_text()), file


def with_index(tmp_path, link):
    """A repository whose manual has one more page, and ``link``."""
    docs = tmp_path / "repository" / "docs"
    docs.mkdir(parents=True)
    (docs / "README.md").write_text(f"# Manual\n\n[link]({link})\n\n## Start\n- [A](a.md)\n")
    (docs / "a.md").write_text("# A\n")
    return docs.parent


def test_a_dead_anchor_fails_the_build(tmp_path):
    built = build(with_index(tmp_path, "a.md#gone"), tmp_path / "manual")
    assert built.returncode != 0 and "anchor does not exist" in built.stdout + built.stderr


@pytest.mark.parametrize("link", ["gone.md", "gone.svg", "../examples/gone.py"])
def test_a_dead_link_fails_the_build(tmp_path, link):
    with pytest.raises(FileNotFoundError, match=link):
        build(with_index(tmp_path, link), tmp_path / "manual")
