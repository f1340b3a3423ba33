"""Backup and recovery with real processes, by the commands of docs/recovery.md."""

from __future__ import annotations

import json
import os
import pty
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import anyio
import pytest

from tests.e2e.harness import Ledger, config_of, kill_all, missing, write_for_ever
from tests.e2e.runbooks import by_hand
from tests.e2e.runbooks.by_hand import BACKUP, RESTORE
from tests.helpers.readme import run_block
from tests.listeners.test_real_voters import meanwhile
from trex_paxos.admin.backup import take_stored
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.seed import LIFE_SLOTS, decode_seed
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners.sql.unix_socket import query_socket_async

SOON_S = 60
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
AFTER = """
trex config put late yes --deadline 30
trex snapshot save after.backup
{more}
kill $(jobs -p); wait
"""
"""Typed behind the blocks that start a cluster."""
LISTENED = """
seen="SELECT value FROM config WHERE key = 'late'"
until trex sql --listener here "$seen" | grep yes; do sleep 0.2; done
trex sql --listener here --json "SELECT key, value, slot FROM config" > listened.json
"""
PUT_RAW = "printf '\\377\\000' | trex config put raw - --deadline 30\n"
GET_RAW = "trex config get --raw raw > raw\n"


def rows_of(backup: Path) -> dict[str, tuple[str, int]]:
    """The configuration in a backup."""
    state = state_from(decode_seed(backup.name, backup.read_bytes()).snapshot.machine)
    return {key: (entry.value, entry.slot) for key, entry in state.config.items()}


async def written(cluster: LocalCluster, during) -> Ledger:
    """Write from several clients while ``during`` takes place; what was acknowledged."""
    ledger = Ledger()
    driver = Driver(config_of(cluster), cluster.credentials(), SOON_S)
    writing = [partial(write_for_ever, driver, ledger, f"w{number}") for number in range(4)]
    async with driver.opened(), meanwhile(*writing):
        await ledger.more(100, SOON_S)
        await during(ledger)
    return ledger


async def test_all_five_voters_are_lost_and_a_backup_brings_them_back(tmp_path: Path):
    before: dict[str, tuple[str, int]] = {}

    async def save(ledger: Ledger) -> None:
        before.update(ledger.acknowledged)
        run = partial(run_block, PUT_RAW + BACKUP, tmp_path, PATH=PATH, **cluster.environment)
        await anyio.to_thread.run_sync(run)
        await ledger.more(20, SOON_S)

    with LocalCluster(tmp_path / "old", 5) as cluster:
        cluster.start_voters()
        cluster.start_listener("here")
        await written(cluster, save)
        saved = decode_seed("", (tmp_path / "trex.backup").read_bytes()).snapshot.slot
        answer = await query_socket_async(
            cluster.directory / "here" / "sql.sock",
            f"SELECT key, value, slot FROM config_at({saved})",
            at_least_slot=saved,
            deadline_ms=SOON_S * 1000,
        )
        kill_all(list(cluster.children.values()))
        stored = take_stored(config_of(cluster), cluster.directory / "here", "here")
    (tmp_path / "stored.backup").write_bytes(stored)
    for each in (tmp_path / "old").iterdir():
        if each.is_dir() and each.name != "authority":
            shutil.rmtree(each)
    rows = {key: (value, slot) for key, value, slot in answer.rows}
    assert rows == rows_of(tmp_path / "trex.backup")
    assert before.items() <= rows.items(), "all that was acknowledged before is in it"
    assert rows.items() <= rows_of(tmp_path / "stored.backup").items(), "a listener has it, too"

    run_block(RESTORE + AFTER.format(more=LISTENED + GET_RAW), tmp_path, PATH=PATH)
    assert (tmp_path / "raw").read_bytes() == b"\xff\0", "a value need not be text"
    restored = rows_of(tmp_path / "after.backup")
    assert restored.pop("late")[1] > LIFE_SLOTS
    assert restored == rows
    listened = json.loads((tmp_path / "listened.json").read_text())
    assert {
        row["key"]: (row["value"], row["slot"]) for row in listened if row["key"] != "late"
    } == rows


def test_a_backup_is_restored_without_the_old_authority(tmp_path: Path):
    with LocalCluster(tmp_path / "old", 1) as cluster:
        cluster.start_voters()
        run_block(PUT_RAW + BACKUP, tmp_path, PATH=PATH, **cluster.environment)
    shutil.rmtree(tmp_path / "old")

    restore = f"{by_hand.TEST_COPY}\n{by_hand.start('copy')}"
    run_block(restore + AFTER.format(more=LISTENED + GET_RAW), tmp_path, PATH=PATH)
    assert (tmp_path / "raw").read_bytes() == b"\xff\0"


def typed(command: str, answer: str, folder: Path) -> str:
    """Run ``command`` in a terminal where a person types ``answer``; its output."""
    ours, theirs = pty.openpty()
    try:
        os.write(ours, f"{answer}\n".encode())
        ended = subprocess.run(
            ["bash", "-euc", command],
            cwd=folder,
            env={**os.environ, "PATH": PATH},
            stdin=theirs,
            capture_output=True,
            text=True,
            timeout=SOON_S,
        )
    finally:
        os.close(ours)
        os.close(theirs)
    assert ended.returncode == (0 if answer == "LOST" else 1), ended.stderr
    return ended.stderr


async def test_two_survivors_of_five_are_put_together(tmp_path: Path):
    """Voters 3 and 5 die before the first write. So each write is acknowledged once 1, 2 and 4 have
    accepted it, and the two that are left know all of them, committed or not."""

    async def lose(_: Ledger) -> None:
        kill_all([cluster.voter(voter) for voter in (1, 2, 4)])

    with LocalCluster(tmp_path / "old", 5) as cluster:
        cluster.start_voters()
        await Driver(config_of(cluster), cluster.credentials()).find_leader(SOON_S)
        kill_all([cluster.voter(voter) for voter in (3, 5)])
        ledger = await written(cluster, lose)
        for voter in (1, 3, 5):
            shutil.rmtree(tmp_path / "old" / f"voter-{voter}")
        run_block(by_hand.salvage(2, 4), tmp_path, PATH=PATH, **cluster.environment)
    merge = by_hand.INIT.replace("--seed trex.backup", "--seed 2.seed --seed 4.seed")
    assert "Nothing was written" in typed(merge, "yes", tmp_path)
    assert "only the other 3 held ARE LOST" in typed(merge, "LOST", tmp_path)
    run_block(by_hand.FORMAT_AND_START + AFTER.format(more=""), tmp_path, PATH=PATH)
    kept = rows_of(tmp_path / "after.backup")
    assert kept["late"][1] > LIFE_SLOTS
    assert len(ledger.acknowledged) >= 100
    assert missing(ledger, kept) == {}


def test_a_cluster_that_has_never_revoked_anything_is_recovered_from_a_backup(tmp_path: Path):
    with LocalCluster(tmp_path, 1) as cluster:
        run = partial(run_block, cwd=tmp_path, PATH=PATH, **cluster.environment)
        cluster.start_voters()
        run(f"trex config put colour green --deadline {SOON_S}\n{BACKUP}")
        kill_all([cluster.voter(1)])
        assert "Voter 1 is dormant" in run(f"rm -r voter-1\n{by_hand.RECOVER_FROM_BACKUP}")


@pytest.mark.full
def test_a_lost_majority_is_recovered_by_hand(tmp_path: Path):
    with LocalCluster(tmp_path, 3) as cluster:
        run = partial(run_block, cwd=tmp_path, PATH=PATH, **cluster.environment)
        cluster.start_voters()
        run(f"trex config put colour green --deadline {SOON_S}")
        kill_all([cluster.voter(2)])  # so that voter 1 must store the next write
        run(f"trex config put size 1 --deadline {SOON_S}")
        kill_all([cluster.voter(1), cluster.voter(3)])
        run("rm -r voter-2 voter-3")
        add = by_hand.ADD_MAJORITY
        for voter, printed in ((2, "10.0.0.12:7404"), (3, "10.0.0.13:7407")):
            entry = config_of(cluster).voter(voter)
            add = add.replace(printed, f"{entry.host}:{entry.client_port}")
        run(f"{by_hand.RECOVER}trex-voter format --id 2; trex-voter format --id 3")
        cluster.start_voters()
        run(f"export TREX_DEADLINE={SOON_S}; {add}trex snapshot save after.backup")
    rows = rows_of(tmp_path / "after.backup")
    assert (rows["colour"][0], rows["size"][0]) == ("green", "1") and rows["size"][1] > LIFE_SLOTS
