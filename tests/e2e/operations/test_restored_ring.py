"""After a restore, with real processes: the tools warn of rings, and a proxy's file stays."""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.helpers.command import TREX, Ran, said, trex
from tests.helpers.waiting import until
from trex_paxos.dashboard.local import LocalCluster

HOLD = "trex members join --keep --address 127.0.0.1:1 --check-command true --check-timeout 60s"
RENDER = ("render", "t", "--to", "out", "--once", "--allow-empty")


def states():
    return {each["id"]: each["state"] for each in Ran("members", "--json").rows}


def warned():
    findings = json.loads(trex("doctor", "--json").stdout)
    return [each["subject"] for each in findings if "none serves since" in each["words"]]


@pytest.mark.full
def test_rings_are_missed_until_their_members_are_back_or_removed(tmp_path, monkeypatch):
    def start(command):
        program, *words = command.split()
        process = stack.enter_context(subprocess.Popen([TREX.with_name(program), *words]))
        stack.callback(process.kill)
        return process

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TREX_DEADLINE", "60")
    Path("t").write_text("servers: {{ serving('web') | join(' ', 'id') }}")
    with LocalCluster(tmp_path / "old", 1) as old:  # it also reserves the ports
        with ExitStack() as stack:
            monkeypatch.setenv("TREX_CONFIG", str(old.config_path))
            start("trex-voter run --id 1")
            for ring in ("api", "web"):
                said("ring", "create", ring, "--prefix", f"{ring}/")
            for member in ("api/1 --strict", "web/1", "web/2 --grace 1s"):
                start(f"{HOLD} {member} --ttl 60")
            until(lambda: list(states().values()) == ["up"] * 3)
            leases = {each["lease"] for each in Ran("members", "--json").rows if each["lease"]}
            assert trex(*RENDER).returncode == 0
            said("snapshot", "save", "backup")
        said("init", "new", "--like", "old", "--seed", "backup", "--format")
        with ExitStack() as stack:
            monkeypatch.setenv("TREX_CONFIG", str(tmp_path / "new/cluster.toml"))
            voter = start("trex-voter run --id 1")
            for lease in leases:
                said("lease", "revoke", str(lease))
            voter.terminate()
            voter.wait()
            start("trex-voter run --id 1")
            assert list(states().values()) == ["down"] * 3
            assert warned() == ["ring api", "ring web"]
            assert said("status").count("restored from a backup") == 2
            ran = trex(*RENDER)
            assert (ran.returncode, Path("out").read_text()) == (0, "servers: web/1 web/2")
            assert "Warning: the file was left unchanged" in ran.stderr

            said("members", "leave", "api/1")
            holder = start(f"{HOLD} web/1 --ttl 60 --linger 0s")
            until(lambda: states()["web/1"] == "up")
            until(lambda: not warned())
            holder.terminate()
            holder.wait()
            assert states() == {"web/2": "down"}
            until(lambda: trex(*RENDER).returncode == 0 and Path("out").read_text() == "servers: ")
            assert not warned()
