"""The programs on clusters of a service or a user's ``Machine``."""

from __future__ import annotations

import anyio
import pytest
from typer.testing import CliRunner

from tests.e2e.harness import DEADLINE_S, trex
from tests.helpers.releases import ROOT, SECOND, check_out, environment_of
from trex_paxos import open_driver
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters.__main__ import app
from trex_paxos.voters.storage.machine_file import read_machine

pytestmark = pytest.mark.e2e
OWN_PROGRAM = "your program, which calls `open_voter(voter_id={}, machine=...)`"
SHOP = """
from trex_paxos.service import command

class Shop:
    sold: int

    def __init__(self) -> None:
        self.sold = 0

    @command
    def sell(self) -> None:
        self.sold += 1

class Unmarked:
    pass
"""


def start_own(cluster, voter, release=None):
    path = {"PYTHONPATH": f"{(release or {}).get('PYTHONPATH', ROOT / 'src')}:{ROOT}/tests/voters"}
    child = cluster.start(f"voter-{voter}", "adder", str(voter), extra=path)
    child.wait_for_line(r"voter\.ready", DEADLINE_S)


def add(cluster, command):
    """The total after ``command``, once voter 1 has it."""

    async def submit():
        async with open_driver(cluster.config_path, deadline_s=DEADLINE_S) as driver:
            outcome = await driver.submit(command)
            with anyio.fail_after(DEADLINE_S):
                while (await driver.status(1)).fixed < outcome.slot:
                    pass
            return int(outcome.body)

    return anyio.run(submit)


def refuses_plain(cluster, voter, advice=OWN_PROGRAM):
    """Check that the plain voter that was just started ends, and leaves no name on its disk."""
    child = cluster.voter(voter)
    child.wait_for_line(r"voter\.run\.ended", DEADLINE_S)
    assert child.wait(DEADLINE_S) == 1 and advice.format(voter) in child.output
    assert read_machine(cluster.directory / f"voter-{voter}") == ""


@pytest.mark.full
def test_a_cluster_learns_its_machine_from_files_that_do_not_name_it(tmp_path):
    old = environment_of(check_out(SECOND, tmp_path / "release"))
    with LocalCluster(tmp_path, voters=3) as cluster:
        for voter in cluster.voter_ids:
            start_own(cluster, voter, old)
        assert add(cluster, b"one") == 3
        for voter in cluster.voter_ids:
            cluster.voter(voter).terminate(DEADLINE_S)
        cluster.start_voter(1)
        refuses_plain(cluster, 1)  # by its own journal
        start_own(cluster, 1)
        start_own(cluster, 2)
        assert add(cluster, b"two") == 6
        assert read_machine(tmp_path / "voter-1") == OWN_MACHINE
        code, said = trex(cluster, "config", "put", "a", "b", "--deadline", str(DEADLINE_S))
        assert code == 1 and "runs a state machine of your own" in said
        _, said = trex(cluster, "status", "--deadline", str(DEADLINE_S))
        assert "runs a state machine of your own" in said and OWN_PROGRAM.format(3) in said
        cluster.stop()
        _, said = trex(cluster, "doctor", "--seconds", "1.2")
        assert OWN_PROGRAM.format(1) in said and "trex-voter run" not in said


def test_a_service_is_found_in_the_current_folder_and_no_plain_voter_joins_it(
    tmp_path, monkeypatch
):
    (tmp_path / "shop.py").write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    with LocalCluster(tmp_path, voters=1) as cluster:
        words = ("trex_paxos.voters", "run", "--id", "1")
        cluster.start("voter-1", *words, extra={"TREX_SERVICE": "shop:Shop"})
        assert trex(cluster, "config", "put", "a", "b", "--deadline", str(DEADLINE_S))[0] == 0
        assert "runs the service Shop." in trex(cluster, "status", "--deadline", str(DEADLINE_S))[1]
        advice = "`trex-voter run --id {} --service MODULE:Shop`"
        refuses_plain(cluster, cluster.add_voter(), advice)


@pytest.mark.parametrize(
    ("service", "why"),
    [
        ("shop_here", "MODULE:CLASS"),
        ("no_shop:Shop", "there is no module no_shop"),
        ("shop_here:Store", "has no class Store"),
        ("shop_here:Unmarked", "Unmarked has no method to call"),
        ("shop_broken:Shop", "importing shop_broken raised ZeroDivisionError"),
    ],
)
def test_a_service_that_cannot_be_loaded_is_refused(tmp_path, monkeypatch, service, why):
    (tmp_path / "shop_here.py").write_text(SHOP)
    (tmp_path / "shop_broken.py").write_text("1 / 0")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    ran = CliRunner().invoke(app, ["run", "--id", "1", "--service", service])
    assert ran.exit_code == 1 and why in ran.output
