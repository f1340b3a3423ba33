"""The rings that the manual creates for fleets have tokens for all their machines."""

import re
from pathlib import Path

import pytest

from trex_paxos.core.metadata.commands import TOKENS_MAX
from trex_paxos.core.metadata.rings.specs import NAMED_SETTINGS

DOCS = Path(__file__).parents[3] / "docs"
FLEET = 5_000
PAGES = ["agent.md", "coming-from.md", "kubernetes.md", "../deploy/fleet.md", "proxies.md"]


@pytest.mark.parametrize("page", PAGES)
def test_the_ring_of_a_guide_takes_a_whole_fleet(page):
    commands = re.findall(r"trex ring create web [^`\n]*", (DOCS / page).read_text())
    assert commands
    for command in commands:
        given = re.search(r"--tokens-per-weight (\d+)", command)
        assert FLEET * (int(given[1]) if given else NAMED_SETTINGS.tokens_per_weight) <= TOKENS_MAX


def test_the_table_of_tokens_fits_the_limit():
    rows = re.findall(
        r"^\| (\d+).*\| ([\d,]+) members of weight 1", (DOCS / "ring.md").read_text(), re.MULTILINE
    )
    assert [int(tokens) for tokens, _ in rows] == [64, 128, NAMED_SETTINGS.tokens_per_weight]
    assert all(members == f"{TOKENS_MAX // int(tokens):,}" for tokens, members in rows)
