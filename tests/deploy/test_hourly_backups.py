"""The newest backup is the one with the highest slot, whatever date its name has.

The real scripts run with a stand-in for ``trex``, and files that have only a real header.
"""

from __future__ import annotations

import re

import pytest

from tests.machines.folders import ROOT, Folders
from trex_paxos.core.chain import chain_start
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import HEADER_BYTES, NOT_FORMED, encode_snapshot, read_header

OURS, STAGING = "a" * 32, "c" * 32
TREX = """#!/bin/bash
for word; do [[ $word == --json ]] || file=$word; done
[[ $2 != save ]] || exec cp "$PLACE/new" "$file"
grep -ao '\\[{.*' "$file" || exit 3
"""
KUBECTL = """#!/bin/bash
[[ $4 != pvc ]] || echo trex-backup
[[ $3 != exec ]] || { shift 5; cd "$PLACE/hourly" && exec "$@"; }
"""


def write(path, slot, origin=OURS):
    """Without an ``origin``, the file is corrupt."""
    whole = b"".join(encode_snapshot(slot, chain_start(bytes(16)), NOT_FORMED, NO_SESSIONS, []))
    summary = f'\n[{{"cluster_id": "{origin}", "slot": {slot}}}]\n' if origin else ""
    path.write_bytes(whole[:HEADER_BYTES] + summary.encode())


def slot_of(path):
    return read_header(path.read_bytes()[:HEADER_BYTES])[0]


def name(year):
    return f"trex-{year}0101T000000Z.backup"


@pytest.fixture
def folders(tmp_path):
    made = Folders(tmp_path)
    made.program("trex", TREX)
    made.program("kubectl", KUBECTL)
    made.server("app1")
    made.cluster.mkdir()
    (made.cluster / "cluster.toml").write_text(f'cluster_id = "{OURS}"\n')
    made.variables["PATH"] += f":{ROOT}/deploy/kubernetes:{ROOT}/deploy/backup"
    return made


@pytest.mark.full
@pytest.mark.parametrize("command", ["APP=app1 fetch_backup", "trex-recover trex/cluster fetch"])
def test_the_intact_backup_with_the_highest_slot_is_fetched(folders, tmp_path, command):
    backups = {2099: (99, OURS), 2020: (256, OURS), 2021: (300, None), 2022: (400, STAGING)}
    for year, content in backups.items():
        write(tmp_path / "hourly" / name(year), *content)

    def fetched(word):
        ran = folders.run(f"{command} {word}")
        found = re.findall(r"(?:^|restore_backup )(/\S+\.backup)(?:$|`)", ran.stdout, re.MULTILINE)
        assert bool(found) == (ran.returncode == 0), ran.stdout
        return [slot_of(tmp_path / path) for path in found]

    assert fetched("") == [256]
    assert fetched(name(2099)) == [99]
    assert fetched(name(2021)) == []


@pytest.mark.parametrize(
    ("slots", "left"),
    [
        ({2099: 99, 2001: 256, 2002: 300}, [256, 300, 500]),
        ({2001: 900, 2002: 800, 2003: 10, 2004: 20, 2005: 30}, [20, 30, 500, 800, 900]),
    ],
    ids=["a date in the future", "data that the cluster lacks"],
)
def test_the_backups_with_the_lowest_slots_are_deleted(folders, tmp_path, slots, left):
    for year, slot in slots.items():
        write(tmp_path / "hourly" / name(year), slot)
    write(tmp_path / "new", 500)
    ran = folders.run("trex-backup hourly 3")
    assert ran.returncode == 0, ran.stdout
    assert sorted(map(slot_of, (tmp_path / "hourly").iterdir())) == left


@pytest.mark.parametrize(("count", "left"), [(1, [500]), (2, [20, 500]), (168, [10, 20, 500])])
def test_old_backups_are_deleted_without_a_temporary_directory(folders, tmp_path, count, left):
    """The CronJob's pod can write only to the volume. Not even root can create a file in /proc."""
    write(tmp_path / "hourly" / name(2001), 10)
    write(tmp_path / "hourly" / name(2002), 20)
    write(tmp_path / "new", 500)
    ran = folders.run(f"TMPDIR=/proc trex-backup hourly {count}")
    assert ran.returncode == 0, ran.stdout
    assert sorted(map(slot_of, (tmp_path / "hourly").iterdir())) == left
