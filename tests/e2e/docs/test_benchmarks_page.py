"""benchmarks/README.md names every benchmark, and its links lead somewhere."""

from __future__ import annotations

import re

from tests.e2e.docs.manual import anchors
from tests.helpers.readme import README

FOLDER = README.parent / "benchmarks"
PAGE = FOLDER / "README.md"
STARTED_BY_OTHERS = {
    "crowd.real",
    "fanout.lean",
    "fanout.real",
    "fleet.plain_server",
    "links.disks",
    "peers.followers",
    "peers.load",
    "voters.probed",
}


def test_the_table_has_every_program_and_no_other():
    programs = {
        ".".join(path.relative_to(FOLDER).with_suffix("").parts).removesuffix(".__main__")
        for path in FOLDER.rglob("*.py")
        if 'if __name__ == "__main__":' in path.read_text()
    }
    table = PAGE.read_text().split("## The programs")[1].split("\n## ")[0]
    assert set(re.findall(r"^\| `([\w.]+)` \|", table, re.MULTILINE)) == (
        programs - STARTED_BY_OTHERS
    )


def test_links_lead_to_files_and_headings_that_exist():
    for target, anchor in re.findall(r"\]\(([^)#:]*)#?([^):]*)\)", PAGE.read_text()):
        text = (FOLDER / target if target else PAGE).read_text()
        assert not anchor or anchor in anchors(text), f"{target}#{anchor}"
