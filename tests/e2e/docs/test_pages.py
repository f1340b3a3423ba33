"""The pages of the manual link to headings that exist, and cite no source files or commits."""

from __future__ import annotations

import re

import pytest

from tests.readme import README

ROOT = README.parent
MANUAL = sorted(ROOT.glob("docs/**/*.md"))


def anchors(text: str) -> set[str]:
    """The anchors that GitHub makes of the headings in ``text``."""
    prose = re.sub(r"^```.*?^```", "", text, flags=re.MULTILINE | re.DOTALL)
    headings = re.findall(r"^#+ (.*)", prose, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings}


@pytest.mark.parametrize("page", [*sorted(ROOT.glob("*.md")), *MANUAL], ids=lambda page: page.name)
def test_links_lead_to_headings_that_exist(page):
    for target, anchor in re.findall(r"\]\(([^)#:]*)#([^)]+)\)", page.read_text()):
        linked = page.parent / target if target else page
        assert anchor in anchors(linked.read_text()), f"{target}#{anchor}"


@pytest.mark.parametrize("page", MANUAL, ids=lambda page: page.name)
def test_no_source_file_or_commit_is_cited(page):
    text = page.read_text().split("## Formats of files")[0]
    sources = r"(?<![\w/])(?:trex_core|voters|listeners|dashboard|src|tests)/[\w/]+\.py"
    commits = r"\b(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7}\b"
    assert re.findall(f"{sources}|{commits}", text) == []
