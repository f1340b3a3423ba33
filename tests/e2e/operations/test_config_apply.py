"""``trex config apply`` before real voters: interrupted on the way, then completed."""

from __future__ import annotations

import functools
import json
import os
import signal

from tests.helpers.command import Ran
from trex_paxos import connect_blocking
from trex_paxos.cli.commands.config import config_app
from trex_paxos.cli.common import INTERRUPTED
from trex_paxos.cli.keyfiles import bulk
from trex_paxos.dashboard.local import LocalCluster

KEYS = 5000
WRITTEN = 2048
"""Ctrl-C comes after this number of keys, which is one transaction."""


def test_an_interrupted_apply_is_completed_by_the_same_command(tmp_path, monkeypatch):
    wanted = {f"bulk/{number:04}": f"value {number}" for number in range(KEYS)}
    (tmp_path / "keys.json").write_text(json.dumps(wanted))
    apply = functools.partial(
        Ran, "apply", str(tmp_path / "keys.json"), "--json", "--deadline", "60", app=config_app
    )
    write = bulk.write

    def interrupted(client, planned, slots, _):
        def count(written):
            if written == WRITTEN:
                os.kill(os.getpid(), signal.SIGINT)

        return write(client, planned, slots, count)

    with LocalCluster(tmp_path / "cluster", voters=3) as cluster:
        cluster.start_voters()
        with connect_blocking(cluster.config_path, cluster.credentials()) as client:
            client.get("ready", deadline_s=60)  # the command does not wait for a slow start
        for name, value in cluster.environment.items():
            monkeypatch.setenv(name, value)
        with monkeypatch.context() as patch:
            patch.setattr(bulk, "write", interrupted)
            first = apply()
        assert first.code == INTERRUPTED, first.err
        assert f"of {KEYS} keys are written. Run the same command again to finish" in first.err
        slots = {row["key"]: row["slot"] for row in json.loads(first.out) if row["slot"]}
        assert WRITTEN <= len(slots) < KEYS

        assert len(apply().rows) <= KEYS - len(slots)
        entries = Ran("list", "bulk/", "--json", app=config_app).rows
        gone = Ran("delete", "--prefix", "bulk/0", "--force", "--json", app=config_app).rows
    assert {entry["key"]: entry["value"] for entry in entries} == wanted
    found = {entry["key"]: entry["slot"] for entry in entries}
    assert slots == {key: found[key] for key in slots}, "what was written is written once"
    assert len(gone) == 1000 and len({row["slot"] for row in gone}) == 1, "in one transaction"
