"""Which listeners ``recover_majority`` and ``restore_backup`` take as seeds, and what they say.

The steps on the server are real, and run in this process. The stand-in for ``runuser`` prints a
listener's "store", which holds a finished backup.
"""

from __future__ import annotations

import importlib
import json
import os
import re
import sys
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.core.test_recovery import CLUSTER, seed
from tests.machines.folders import ROOT
from trex_paxos.core.seed import SeedError, decode_seed, encode_seed, merge
from trex_paxos.core.snapshot import encode_snapshot

RUNUSER = """#!/bin/sh
for word; do store=${word#*=}/store.duckdb; done
[ -s "$store" ] && cat "$store"
"""


def encoded(backup):
    it = backup.snapshot
    pieces = encode_snapshot(it.slot, it.chain, it.genesis, it.sessions, [it.machine], it.eras)
    return b"".join(encode_seed(pieces, backup.tail))


def of_another_history(data):
    """The backup ``data``, as if all voters had been formatted again before it."""
    backup = decode_seed("", data)
    genesis = backup.snapshot.genesis
    genesis = replace(genesis, incarnations=tuple(each ^ 1 for each in genesis.incarnations))
    return encoded(replace(backup, snapshot=replace(backup.snapshot, genesis=genesis)))


@pytest.fixture
def site(tmp_path, monkeypatch, capsys):
    monkeypatch.syspath_prepend(ROOT / "deploy/install")
    backups = importlib.import_module("repair.backups")
    hosts, asked = ["app1"], set()

    def exchange(host, step, arguments, **_):
        asked.add(host)
        try:
            result = step(**arguments)
            return json.dumps(result).encode() if isinstance(result, dict) else b"".join(result)
        except SystemExit:
            raise backups.RepairError("The step failed.") from None

    def verify(path):
        found = decode_seed("", path.read_bytes())
        return backups.trex.Snapshot(path, found.tail.cluster_id.hex(), found.slot)

    def listener(name, data, **status):
        (directory := tmp_path / f"listener-{name}").mkdir()
        (directory / "store.duckdb").write_bytes(data)
        (directory / "status.json").write_text(json.dumps(status))
        return directory

    def slots():
        """The slots of the listeners that are taken beside a backup, and what is said."""
        (hourly := tmp_path / "hourly").write_bytes(encoded(seed(0, 50)))
        (out := tmp_path / "out").mkdir()
        taken = backups.of_listeners(out, [verify(hourly)])
        return [each.slot for each in taken], capsys.readouterr().out

    (tmp_path / "runuser").write_text(RUNUSER)
    (tmp_path / "runuser").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.defpath}")
    monkeypatch.setenv("APP", "app1")
    monkeypatch.setattr("repair.on_server.followers.DATA", tmp_path)
    monkeypatch.setattr(backups.ssh, "exchange", exchange)
    monkeypatch.setattr(backups.ssh, "is_reachable", lambda _: True)
    monkeypatch.setattr(backups.trex, "verify", verify)
    monkeypatch.setattr(backups.files, "cluster_id", CLUSTER.hex)
    delivery = backups.machines.Delivery
    monkeypatch.setattr(backups.machines, "read", lambda: [delivery(at, "", "") for at in hosts])
    yield SimpleNamespace(listener=listener, slots=slots, hosts=hosts, asked=asked)
    for name in [each for each in sys.modules if each.partition(".")[0] == "repair"]:
        del sys.modules[name]


def test_each_listener_on_the_backup_machine_is_taken_and_no_other_machine_is_asked(site):
    site.hosts.append("app2")
    site.listener("a", encoded(seed(0, 60)), differs_since=None)
    (site.listener("b", encoded(seed(0, 70))) / "status.json").write_text("")
    assert site.slots()[0] == [70, 60] and site.asked == {"app1"}


def test_a_machine_that_was_taken_off_the_list_is_not_asked(site):
    site.hosts[:] = ["app2"]
    site.listener("a", encoded(seed(0, 60)))
    slots, said = site.slots()
    assert not slots and not site.asked and "Continuing without a listener" in said


def test_a_listener_that_cannot_be_saved_is_named_and_the_others_are_taken(site):
    site.listener("a", b"")
    site.listener("b", encoded(seed(0, 70)))
    slots, said = site.slots()
    assert slots == [70] and "Continuing without the listener a" in said


def test_a_listener_with_other_results_is_left_out(site):
    site.listener("a", encoded(seed(0, 60)), differs_since=55, other_history=False)
    slots, said = site.slots()
    assert not slots and "Leaving out the listener a, which reports other results" in said


def test_a_listener_whose_voters_were_rebuilt_is_taken(site):
    directory = site.listener("a", encoded(seed(0, 60)), differs_since=60, other_history=True)
    (directory / "contradiction.json").write_text("{}")
    site.listener("of-0.15.0", encoded(seed(0, 70)), differs_since=70)
    assert site.slots()[0] == [70, 60]


def test_a_listener_that_cannot_be_merged_is_left_out(site):
    site.listener("a", of_another_history(encoded(seed(0, 80))))
    site.listener("b", encoded(seed(0, 70)))
    slots, said = site.slots()
    assert slots == [70] and re.search(r"Leaving out \S+-1.backup.* different clusters.$", said)


def test_the_script_for_kubernetes_recognizes_each_rejection_of_a_merge():
    script = (ROOT / "deploy/kubernetes/trex-recover").read_text()
    (pattern,) = re.findall("^NOT_MERGED='(.*)'", script, re.MULTILINE)
    ours = replace(seed(0), name="sent/listener.seed")
    for other in (
        decode_seed("other", of_another_history(encoded(ours))),
        seed(0, 90, machine="machine"),
        replace(seed(0), snapshot=replace(ours.snapshot, chain=b"x" * 32)),
    ):
        with pytest.raises(SeedError, match=f"{ours.name}.*({pattern})"):
            merge([other, ours])
