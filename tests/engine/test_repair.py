"""The guide's repair of voters that differ."""

import re
from contextlib import ExitStack

import pytest

from tests.core.engine.group import CLUSTER, founded_from
from tests.core.engine.test_marks import Noisy, diverged
from tests.engine.test_guide import GUIDE
from tests.engine.test_open_engine import Storage
from tests.helpers.waiting import SOON_S, until
from trex_paxos.core.engine.records import read_records
from trex_paxos.engine import MemoryNetwork, first_records, open_engine_blocking

ALL = (1, 2, 3)
HEADING = "Repair voters that differ"


def steps_of_the_guide():
    section = GUIDE.read_text().partition(f"## {HEADING}\n")[2].partition("\n## ")[0]
    return re.findall(r"^\d\. (.+)", section, re.MULTILINE)


def test_each_start_logs_the_divergence_again_and_names_the_repair(caplog):
    storage = Storage()
    storage.records = diverged(Noisy).disks[3]
    machine = Noisy()
    machine.is_wrong = True
    with open_engine_blocking(machine, storage, MemoryNetwork().endpoint(3), tick_s=0.003):
        until(lambda: re.search(f"engine.divergence.found.*{HEADING}", caplog.text))


@pytest.mark.parametrize("right", ALL)
def test_the_repair_works_under_load_with_each_voter_as_the_only_right_one(right, caplog):
    network, voters, storages = MemoryNetwork(), {}, {}
    with ExitStack() as stack:

        def start(voter, *, is_wrong=False):
            machine = Noisy()
            machine.is_wrong = is_wrong
            endpoint = network.endpoint(voter)
            opened = open_engine_blocking(machine, storages[voter], endpoint, tick_s=0.01)
            voters[voter] = stack.enter_context(opened)

        def format_and_start(voter, *, joining):
            storages[voter] = Storage()
            records = first_records(CLUSTER, voter=voter, voters=ALL, joining=joining)
            storages[voter].records = records
            start(voter, is_wrong=voter != right and not joining)

        def load(voter, snapshots=1):
            """Commit padding until ``voter`` has stored that many snapshots."""
            # While the wrong voters are the majority, only they take commands.
            others = voters[voter].status().differs_from
            is_outvoted = len(others) == 2 and voters[voter].status().voters == ALL
            serving = voters[others[0] if is_outvoted else voter]
            for _ in range(snapshots):
                before = read_records(storages[voter].records).snapshot
                for _ in range(100):
                    serving.submit(b" " * 1_000_000, SOON_S)
                    if read_records(storages[voter].records).snapshot != before:
                        break
                else:
                    pytest.fail("the load has forced no snapshot")

        for voter in ALL:
            format_and_start(voter, joining=False)
        voters[1].submit(b"x", SOON_S)
        until(lambda: len(voters[right].status().differs_from) == 2)
        until(lambda: re.search(f"engine.divergence.found.*{HEADING}", caplog.text))
        wrong = voters[right].status().differs_from
        names = {"wrong": wrong}

        for step in steps_of_the_guide():
            if call := re.search(r"`([^`]*voter\.[^`]*)`", step):
                names["voter"] = voters[right]
                exec(call[1], names)
            elif step.startswith("Stop"):
                for voter in wrong:
                    voters.pop(voter).close()
            elif step.startswith("[Deploy"):
                voters.pop(right).close()
                if voters:  # in a wrong order of the steps, these commit without the right voter
                    load(wrong[0], snapshots=3)
                start(right)
            else:
                assert "format" in step.lower()
                for voter in wrong:
                    format_and_start(voter, joining=True)
            load(right)

        assert [voters[voter].query(b"", SOON_S) for voter in ALL] == 3 * [b"x"]
        until(lambda: not any(voters[voter].status().differs_from for voter in ALL))
        assert not any(voters[voter].status().warnings for voter in ALL)
    assert founded_from(names["backup"]).read(1).endswith(b"x")
