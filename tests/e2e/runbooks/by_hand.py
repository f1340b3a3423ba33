"""The manual's procedures "by hand", as scripts for voters that all run on this machine."""

from __future__ import annotations

import re

from tests.e2e.runbooks.operating import blocks_in, quoted_in, section

(BACKUP,) = blocks_in(section("recovery.md", "Make a backup"))
_RECOVERING = section("recovery.md", "Recover by hand")
RECOVER, RECOVER_FROM_BACKUP, ADD_MAJORITY = blocks_in(_RECOVERING)[:3]
(_SALVAGE,) = re.findall(r"`(trex-voter salvage [^`]+)`", _RECOVERING)
_CREATING = section("recovery.md", "Create a new cluster by hand")
INIT, _FORMAT = blocks_in(_CREATING)
(TEST_COPY,) = (each for each in quoted_in(_CREATING) if each.startswith("trex init copy"))

_CHANGING = section("operations.md", "Change the voters by hand")
REPLACE, _ADD = blocks_in(_CHANGING)
(ISSUE,) = (each for each in quoted_in(_CHANGING) if each.endswith("voter-4"))
(REMOVE,) = (each for each in quoted_in(_CHANGING) if each.startswith("trex voters remove"))


def salvage(*voters: int) -> str:
    """The page's line for voter 2, repeated for each of ``voters``."""
    return "".join(
        f"{_SALVAGE}\n".replace("FILE", "2.seed").replace("2", str(voter)) for voter in voters
    )


def start(directory: str) -> str:
    """Start five formatted voters, and a listener."""
    return f"""export TREX_CONFIG={directory}/cluster.toml
for id in 1 2 3 4 5; do trex-voter run --id $id & done
trex-listener run --name here --dir {directory}/here &
trex config list --deadline 30
"""


FORMAT_AND_START = (
    "export TREX_CONFIG=new/cluster.toml\n"
    + "".join(_FORMAT.replace("--id 2", f"--id {voter}") for voter in range(1, 6))
    + start("new")
)
RESTORE = INIT + FORMAT_AND_START


def adding(ports: list[int]) -> tuple[str, str]:
    """The new voter's table and the block that adds it, for the loopback address and ``ports``."""
    (table,) = blocks_in(_CHANGING, "toml")
    table, block = table.replace("/var/lib/trex/", ""), _ADD
    changes = {"10.0.0.14": "127.0.0.1", "0.0.0.0": "127.0.0.1"}
    for written, free in zip((7401, 7402, 7403), ports, strict=False):
        changes |= {f" {written}": f" {free}", f":{written}": f":{free}"}
    for old, new in changes.items():
        table, block = table.replace(old, new), block.replace(old, new)
    return table, block
