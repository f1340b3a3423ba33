"""What ``recover_majority`` does while its question waits, and what it says at the end."""

from __future__ import annotations

import shutil
from contextlib import closing

from tests.deploy.test_recovery_tools import HOSTS, NEW_HOST, START, Site
from tests.deploy.test_repair_steps import python, succeed
from trex_paxos.admin.ports import PortBlock

ANSWERED = f"""{START}import os
trex.STATUS_DEADLINE_S = 1
recovery._ask = lambda: os.system("systemctl asked")
recovery._Recovery._add = lambda *_: None
sys.exit(__main__.main("recover_majority", "--yes", "3={NEW_HOST}"))
"""


async def test_the_survivor_runs_during_the_question_and_a_dead_machine_fails_nothing(tmp_path):
    with closing(PortBlock()) as block:
        site = Site(tmp_path, block.ports)
        async with site.working():
            pass
        shutil.rmtree(tmp_path / "data/voter-3")
        (site.server(NEW_HOST).parent / "login").write_text("script=${script//shutil.chown/print}")
        shown = succeed(site, python(ANSWERED))
    calls = (tmp_path / "systemctl").read_text().splitlines()
    at = calls.index("asked")
    assert (calls[at - 1], calls[at + 1]) == ("start trex-voter@1", "stop trex-voter@1")
    _, success, rest = shown.partition("\nRecovered.\n")
    assert success and f"These machines were missed: {HOSTS[1]}" in rest, shown
    assert "run: send_all" in rest and "Update your offline copy" in rest
