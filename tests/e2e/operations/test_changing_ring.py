"""Hand-run plans, with the commands and the program of docs/add-ons/hand-run-plans.md."""

from __future__ import annotations

import re
import sys
from pathlib import Path

from tests.helpers.readme import README, blocks, run_block

PAGE = README.parent / "docs" / "add-ons" / "hand-run-plans.md"

BEGIN = """
trex init rex --voters 1 --format
trex-voter run --id 1 &
trex-listener run --name here --dir rex/here &
for name in server-1 server-4; do python member.py $name & done
trex config put ring/replication_factor 1 --deadline 60
trex members join server-1
"""
GO_ON = """
trex ring leave server-1 --json
until trex sql --listener here "QUERY"; do sleep 0.2; done
trex ring run server-1 --json
trex members
kill $(jobs -p); wait
"""


def test_the_commands_of_the_page_move_the_data_first(tmp_path):
    (program,) = blocks("python", PAGE)
    (commands,) = blocks("sh", PAGE)
    (query,) = re.findall(r"`(SELECT [^`]*)`", PAGE.read_text())
    (tmp_path / "member.py").write_text(program)
    said = run_block(
        "\n".join([BEGIN, commands, GO_ON.replace("QUERY", query)]),
        tmp_path,
        PATH=f"{Path(sys.executable).parent}:/usr/bin:/bin",
        TREX_CONFIG="rex/cluster.toml",
    )
    joined, left = re.split(r"\bfinished\b", said, maxsplit=1)  # a log line may say "unfinished"
    fetched = r"server-4 fetches \d+ to \d+ from one of \('server-1',\)"
    assert re.search(fetched, joined) and re.search(fetched, left), said
    assert re.search(r"ring-plans/server-1 +prepared", left)
    assert "server-1" not in left.rpartition('"finished"')[2], "it has left"
