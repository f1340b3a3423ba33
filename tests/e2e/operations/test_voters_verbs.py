"""Changing the voters with the commands of docs/operations.md, as an operator types them."""

from __future__ import annotations

import sys
from pathlib import Path

from tests.e2e.runbooks.by_hand import ISSUE, REMOVE, REPLACE, adding
from tests.helpers.readme import run_block
from trex_paxos.admin.ports import PortBlock

LOSE_A_DISK = """
trex init rex --voters 3 --format
trex-voter run --id 1 & one=$!
trex-voter run --id 2 &
trex-voter run --id 3 & three=$!
trex config put colour green --deadline 60
kill -9 $three; wait $three || true
rm -r rex/voter-3
"""
USE_THE_NEW_DISK = """
kill -9 $one; wait $one || true
trex config put colour red --deadline 60
trex config get colour
trex voters --json
kill -9 $(jobs -p); wait
"""


def test_the_commands_of_the_page_replace_add_and_remove(tmp_path):
    block = PortBlock()  # `trex init` takes another
    table, add = adding(block.ports)
    append = f"cat >> rex/cluster.toml <<'END'\n\n{table}\nEND"
    typed = f"{LOSE_A_DISK}\n{REPLACE}\n{ISSUE}\n{append}\n{add}\n{REMOVE}\n{USE_THE_NEW_DISK}"
    said = run_block(
        typed,
        tmp_path,
        PATH=f"{Path(sys.executable).parent}:/usr/bin:/bin",
        TREX_CONFIG="rex/cluster.toml",
    )
    assert "Voter 3 has a new disk. Copied" in said
    assert "Done: 3 voters, any 1 may fail   (era 1" in said
    assert "Done: 4 voters, any 1 may fail, as with 3   (era 2" in said
    assert "Done: 3 voters, any 1 may fail   (era 3" in said
    assert "colour  red" in said, "voter 2 and the new disk of voter 3 are a majority"
    block.close()
