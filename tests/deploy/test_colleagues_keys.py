"""A command from an older copy of the cluster's directory must not undo a colleague's rotation."""

from __future__ import annotations

import shutil

import pytest

from tests.deploy.test_repair_steps import USER, python, rings_in, rotate, succeed, use
from tests.machines.folders import Folders
from trex_paxos.admin.cluster_init import init_cluster

pytestmark = pytest.mark.full

WORKING = """from repair import __main__, machines, trex
from repair.machines import Delivery
import getpass, os
trex.status = lambda config=None, **_: trex.Status(True, {1: "trex2"}, *[frozenset()] * 3, "")
trex.certificate_states = lambda: {"voter-1": "valid"}
Delivery.of = lambda voter: Delivery(voter.host, getpass.getuser(), voter.name)
"""
"""The voter runs on trex2. The folders have neither a running cluster nor the user trex."""


@pytest.fixture
def folders(tmp_path):
    made = Folders(tmp_path)
    init_cluster(made.cluster, 1, ["trex1"], 7400, "trex", None, None, data=tmp_path / "data")
    return made


def test_repeating_a_colleagues_move_keeps_the_keys_that_it_has_replaced(folders, tmp_path):
    folders.server("trex1")
    held = folders.server("trex2") / "credentials/voter-1"
    earlier = shutil.copytree(folders.cluster, tmp_path / "earlier")
    for _ in range(3):
        rotate(folders.cluster)
    succeed(folders, f"send_credentials trex2 {USER} voter-1")
    current = rings_in(held)
    use(folders, earlier)
    repeat = '__main__.main("recover_majority", "1=trex2", "--yes")'
    assert "The cluster works" in succeed(folders, python(WORKING + repeat))
    assert rings_in(held) == current
