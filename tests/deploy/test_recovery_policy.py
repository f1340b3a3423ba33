"""One table of scenes for the recovery over ssh and the one in Kubernetes.

Both must refuse for the same reasons, and give the same data to ``trex init``. The real commands
run against stand-ins, for which a backup or a journal is the JSON that describes it.
"""

from __future__ import annotations

import json
import os
import re
import shutil
from dataclasses import dataclass

import pytest

from tests.machines.folders import ROOT, Folders

OURS, EARLIER, STAGING = "a" * 32, "b" * 32, "c" * 32
LIFE = 1 << 32
CORRUPT = 0

TREX = """#!/bin/bash
case "$1 $2" in
  "snapshot verify") for word; do [[ $word == --json ]] || file=$word; done
    grep slot "$file" || exit 3 ;;
  "snapshot save") echo [] ;;
  "status "*) echo []; [ -e "$PLACE/works" ] ;;
  "init --scripted") ;;
  "init "*) while (($#)); do [[ $1 != --seed ]] || cat "$2"; shift; done > "$PLACE/seeds"; exit 1 ;;
  *) exit 2 ;;
esac
"""
TREX_VOTER = """#!/bin/bash
[[ $1 == salvage ]] || { echo 1.0; exit; }
while [[ $1 != --id ]]; do shift; done
grep slot "$PLACE/data/voter-$2/journal/1.journal" || exit 3
"""
KUBECTL = """#!/bin/bash
shift 2
case "$*" in
  "get configmap trex-cluster"*) cat ~/trex/cluster/cluster.toml ;;
  "get configmap trex-hold"*) cat "$PLACE/hold" 2> /dev/null || : ;;
  "get statefulset"*readyReplicas*) [ ! -e "$PLACE/works" ] || echo 3 ;;
  "get statefulset"*) echo hold ;;
  "get pvc"*) echo trex-backup ;;
  "apply -f -") cat > /dev/null; echo yes > "$PLACE/hold" ;;
  "delete configmap"*) rm -f "$PLACE/hold" ;;
  "rollout status"*) [ -d "$PLACE/hourly" ] ;;
  *"test -e /etc/trex/hold/hold") ;;
  exec*) cd "$PLACE/hourly" 2> /dev/null
    while [[ $1 != -- ]]; do shift; done; shift; TREX_DATA=$PLACE/data "$@" ;;
esac
"""


@dataclass(frozen=True)
class Scene:
    """``disks`` has a word for each voter: its journal's slot, "lost", "new", or "snapshot:SLOT"
    for a corrupt journal. ``hourly`` has the slots of the backups, oldest first, and is None if
    their volume is unreachable. With a ``backup``, the command is a restore.

    The command either refuses for the reasons ``refused``, or uses the data with slots ``seeds``.
    """

    disks: str
    backup: int | None = None
    origin: str = OURS
    hourly: tuple[int, ...] | None = ()
    hourly_origin: str = OURS
    works: bool = False
    is_full: bool = False
    anyway: str = ""
    refused: str = ""
    seeds: tuple[int, ...] = ()


SCENES = {
    "all disks are lost": Scene("lost new lost", 50, hourly=(40, 50), seeds=(50,)),
    "restore over a working cluster": Scene("60 60 60", 50, works=True, refused="undo"),
    "the same, confirmed": Scene("60 60 60", 50, works=True, anyway="undo", seeds=(50,)),
    "salvage of a working cluster": Scene("60 60 60", works=True, refused="works"),
    "restore over a stopped majority": Scene("60 60 lost", 50, refused="majority"),
    "salvage of a stopped majority": Scene("60 60 lost", refused="majority"),
    "a confirmation of another kind": Scene("60 lost lost", 50, anyway="undo", refused="survivors"),
    "a newer snapshot": Scene("snapshot:51 lost lost", 50, refused="snapshot"),
    "a newer backup": Scene("lost lost lost", 50, hourly=(55, CORRUPT), refused="hourly"),
    "staging's backup": Scene("lost lost lost", 50, STAGING, refused="datacccccccc"),
    "a predecessor's backup": Scene("lost lost lost", 50, EARLIER, hourly=None, seeds=(50,)),
    "a full disk": Scene("60 lost lost", is_full=True, refused="space"),
    "a full disk, confirmed": Scene("60 lost lost", is_full=True, anyway="space", seeds=(60,)),
    "a current survivor": Scene("60 new snapshot:30", hourly=(55,), seeds=(60,)),
    "a stale survivor": Scene("20 snapshot:30 lost", hourly=(40, 55, CORRUPT), seeds=(20, 55)),
    "no backup volume": Scene("20 snapshot:30 lost", hourly=None, seeds=(20, 30)),
    "staging's hourly backup": Scene(
        "20 lost lost", hourly=(55,), hourly_origin=STAGING, seeds=(20,)
    ),
    "no survivor": Scene("new lost lost", hourly=(55,)),
}


def write(path, slot, origin=OURS):
    path.parent.mkdir(parents=True, exist_ok=True)
    row = {"cluster_id": origin, "slot": slot, "accepted": 0}
    path.write_text("corrupt\n" if slot == CORRUPT else f"{json.dumps([row])}\n")


def build(place, scene):
    folders = Folders(place)
    for name, text in (("trex", TREX), ("trex-voter", TREX_VOTER), ("kubectl", KUBECTL)):
        folders.program(name, text)
    text = f'cluster_id = "{OURS}"\n'
    for number, disk in enumerate(scene.disks.split(), 1):
        home = place / f"data/voter-{number}"
        text += f'[[voters]]\nid = {number}\nhost = "trex{number}"\ndirectory = "{home}"\n'
        folders.server(f"trex{number}")
        if snapshot := disk.partition(":")[2]:
            write(home / f"snapshots/{int(snapshot):016d}.snapshot", int(snapshot), None)
            write(home / "journal/1.journal", CORRUPT)
        elif disk != "lost":
            write(home / "journal/1.journal", LIFE if disk == "new" else int(disk))
    (folders.cluster / "authority").mkdir(parents=True)
    (folders.cluster / "cluster.toml").write_text(text)
    (folders.cluster / "predecessors").write_text(f"{EARLIER}\n")
    (place / "trex/machines").write_text("app1 trex-backup backup\n")
    if scene.hourly is None:
        (place / "hourly").rmdir()
    else:
        folders.server("app1")
    for hour, slot in enumerate(scene.hourly or ()):
        write(place / f"hourly/trex-20270101T{hour:02d}0000Z.backup", slot, scene.hourly_origin)
    if scene.backup:
        write(place / "given.backup", scene.backup, scene.origin)
    if scene.works:
        (place / "works").touch()
    if scene.is_full:  # the new voter would need room for a state of this size
        write(sparse := place / f"data/voter-1/snapshots/{1:016d}.snapshot", 1)
        os.truncate(sparse, 2 * shutil.disk_usage(place).free)
    return folders


def over_ssh(scene):
    return f"APP=app1 {'restore_backup given.backup' if scene.backup else 'recover_majority'} --yes"


def in_kubernetes(scene):
    words = "backup given.backup" if scene.backup else "survivors"
    return f"CONFIRM={OURS} {ROOT}/deploy/kubernetes/trex-recover trex/cluster {words}"


@pytest.mark.parametrize("command", [over_ssh, in_kubernetes])
@pytest.mark.parametrize("name", SCENES)
def test_both_recoveries_refuse_and_choose_data_alike(tmp_path, name, command):
    scene = SCENES[name]
    anyway = f"ANYWAY={OURS[:8]}_{scene.anyway} " if scene.anyway else ""
    ran = build(tmp_path, scene).run(anyway + command(scene))
    assert ran.returncode == 1 and "Traceback" not in ran.stdout, ran.stdout
    offered = "".join(re.findall(r"ANYWAY=a{8}_(\w+)", ran.stdout))
    assert offered == "_".join(filter(None, (scene.refused and scene.anyway, scene.refused)))
    seeds = tmp_path / "seeds"
    rows = seeds.read_text().splitlines() if seeds.exists() else ()
    assert tuple(sorted(json.loads(row)[0]["slot"] for row in rows)) == scene.seeds, ran.stdout
    if not scene.seeds:
        assert not (tmp_path / "hold").exists(), "a refusal leaves no voter stopped"
    if scene.refused:
        calls = tmp_path / "systemctl"
        assert not calls.exists() or "stop" not in calls.read_text()
    elif not scene.seeds:
        assert re.search(r"(restore_backup|Restore) \S+\.backup", ran.stdout), ran.stdout


@pytest.mark.parametrize("command", ["APP=app1 fetch_backup", "trex-recover trex/cluster fetch"])
def test_both_fetch_the_newest_intact_backup_unless_one_is_named(tmp_path, command):
    folders = build(tmp_path, Scene("lost", hourly=(40, 55, CORRUPT)))
    folders.variables["PATH"] += f":{ROOT}/deploy/kubernetes"

    def fetched(name):
        ran = folders.run(f"{command} {name}")
        found = re.findall(r"(?:^|restore_backup )(/\S+\.backup)$", ran.stdout, re.MULTILINE)
        assert bool(found) == (ran.returncode == 0), ran.stdout
        return [json.loads((tmp_path / path).read_text())[0]["slot"] for path in found]

    assert fetched("") == [55]
    assert fetched("trex-20270101T000000Z.backup") == [40]
    assert fetched("trex-20270101T020000Z.backup") == []


@pytest.mark.parametrize("was_recovered", [False, True])
def test_cancelling_a_killed_salvage_starts_the_voters_again(tmp_path, was_recovered):
    folders = build(tmp_path, Scene("60 lost lost"))
    (tmp_path / "servers/trex1/etc/cluster.toml").write_text(f'cluster_id = "{OURS}"\n')
    (plans := folders.cluster / "plans").mkdir()
    (plans / "salvage.json").write_text('{"learners": []}')
    if was_recovered:  # and a machine of the cluster before has never come back
        plan = {"request": "", "command": "", "to_retire": {"3": ["gone"]}, "to_switch": []}
        (plans / "recovery.json").write_text(json.dumps(plan | {"is_running": True}))
    ran = folders.run("cancel_recovery")
    assert ran.returncode == 0, ran.stdout
    assert "start trex-voter@1" in (tmp_path / "systemctl").read_text()
