"""The manual's routine work, with the dashboard open. At the end all tools say the same."""

from __future__ import annotations

from contextlib import closing

import pytest

from tests.dashboard.pictures import screen_text
from tests.e2e.runbooks import by_hand
from tests.e2e.runbooks.operating import (
    DOCS,
    SOON_S,
    operating,
    opinion_of,
    quoted_in,
)
from tests.helpers.waiting import until_async
from trex_paxos.admin.ports import PortBlock

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]


async def test_the_voters_are_restarted_one_by_one(tmp_path):
    async with operating(tmp_path) as operator:
        await operator.restart_voters()
        await operator.all_agree()
        assert [len(each.boots_ms) for each in operator.dashboard.view.voters] == [1, 1, 1]


@pytest.mark.parametrize("restarts", [0, 1], ids=["same boot number", "lower boot number"])
async def test_a_voter_is_replaced(tmp_path, restarts):
    format_disk, run, replace = by_hand.REPLACE.splitlines()
    async with operating(tmp_path) as operator:
        for _ in range(restarts):
            await operator.restart("voter3")
            await operator.until_shown(lambda view: view.voter(3).boots_ms)
        await operator.kill("voter3")
        await operator.type("rm -r old/voter-3")
        await operator.type(f"{format_disk}\n{run}")
        await operator.all_agree(problems={("voter 3", "voter_learns")})
        await operator.type(replace)
        await operator.all_agree()
        said = [line.words for line in operator.dashboard.view.log if line.subject == "voter 3"]
        assert said.count("runs on another disk") == 1

        counters = operator.dashboard.feed.listener.counters
        ignored = counters["earlier_boot"]
        await operator.type(f"trex leader handover --to 3 --deadline {SOON_S}")
        await operator.all_agree()
        assert counters["earlier_boot"] == ignored, "listeners heed the new disk's heartbeats"
        assert not [line for line in operator.dashboard.view.log if "older copy" in line.words]


async def test_a_journal_that_was_put_back_is_reported_until_the_voter_is_replaced(tmp_path):
    async with operating(tmp_path) as operator:
        await operator.stop("voter3")
        await operator.type("cp -a old/voter-3 copy")
        copied = operator.dashboard.view.voter(3).boot
        for boot in (copied + 1, copied + 2):
            await operator.start("voter3")
            await operator.wait_for_no_problem()
            await operator.until_shown(lambda view, boot=boot: view.voter(3).boot == boot)
            await operator.stop("voter3")
        await operator.until_shown(lambda view: view.voter(3).silent)
        # The other voters would halt the old disk at once, maybe before its first heartbeat.
        await operator.type("kill -STOP $voter1 $voter2; rm -r old/voter-3; mv copy old/voter-3")
        await operator.start("voter3")
        await operator.until_shown(lambda view: view.voter(3).rolled_ms)
        await operator.type("kill -CONT $voter1 $voter2; wait $voter3 || true")
        assert "the disk was rolled back" in operator.shell.log
        assert ("voter 3", "rolled_back") in opinion_of(operator.dashboard).problems
        await operator.type(f"rm -r old/voter-3\n{by_hand.REPLACE}")
        await operator.all_agree()


async def test_a_voter_is_added_and_removed(tmp_path):
    with closing(PortBlock()) as block:
        table, add = by_hand.adding(block.ports)
        # Only the new machine's cluster file has the new table.
        typed = (
            f"cat old/cluster.toml - > old/fourth.toml <<'END'\n\n{table}END\n"
            f"export TREX_CONFIG=old/fourth.toml\n{add}voter4=$!\n"
            "export TREX_CONFIG=old/cluster.toml"
        )
        async with operating(tmp_path) as operator:
            await operator.type(f"{by_hand.ISSUE}\n{typed}")
            await operator.all_agree(voters=(1, 2, 3, 4))
            await operator.type(
                f"trex leader handover --to 4 --deadline {SOON_S}\n{by_hand.REMOVE}"
            )
            await operator.all_agree()
            await operator.stop("voter4")
            await operator.all_agree()


async def test_all_certificates_are_renewed(tmp_path):
    renew = "trex cert renew --all"
    assert renew in quoted_in((DOCS / "security.md").read_text())
    async with operating(tmp_path) as operator:
        before = {
            each.voter: each.digest.certificate_until_s for each in operator.dashboard.view.voters
        }
        await operator.type(renew)
        await operator.until_shown(
            lambda view: all(
                each.digest.certificate_until_s != before[each.voter] for each in view.voters
            )
        )
        await operator.all_agree()
        assert not any(each.boots_ms for each in operator.dashboard.view.voters)


async def test_a_backup_is_restored(tmp_path):
    async with operating(tmp_path, voters=5) as operator:
        await operator.type(by_hand.BACKUP)
        for job in operator.jobs:
            await operator.kill(job)
        await operator.type("rm -r old/voter-? web")
        old = operator.dashboard
        await operator.until_shown(lambda view: view.is_in_gap)
        assert not old.view.trouble, "voters that are down are no other cluster"

        assert "green" in await operator.type(by_hand.RESTORE)
        await until_async(lambda: "another cluster now" in screen_text(old), SOON_S, every_s=0.2)
        assert "start trex-dash with the new cluster file" in old.view.trouble
        assert not opinion_of(old).may_stop

        operator.config = tmp_path / "new" / "cluster.toml"
        await operator.start("listener")
        async with operator.open_dashboard() as operator.dashboard:
            await operator.all_agree(voters=(1, 2, 3, 4, 5))
