"""The guide's repair of voters that differ."""

import re
from contextlib import ExitStack

import pytest

from tests.core.engine.group import CLUSTER, founded_from
from tests.core.engine.test_marks import Noisy, diverged
from tests.engine.test_guide import GUIDE
from tests.engine.test_open_engine import Storage
from tests.waiting import SOON_S, until
from trex_paxos.engine import MemoryNetwork, first_records, open_engine_blocking

ALL = (1, 2, 3)
HEADING = "Repair voters that differ"


def calls_of_the_guide():
    section = GUIDE.read_text().partition(f"## {HEADING}\n")[2].partition("\n## ")[0]
    return [code for code in re.findall("`(.+?)`", section) if "voter." in code]


def test_each_start_logs_the_divergence_again_and_names_the_repair(caplog):
    storage = Storage()
    storage.records = diverged(Noisy).disks[3]
    with open_engine_blocking(Noisy(), storage, MemoryNetwork().endpoint(3), tick_s=0.003):
        until(lambda: re.search(f"engine.divergence.found.*{HEADING}", caplog.text))


@pytest.mark.parametrize("right", ALL)
def test_the_repair_works_with_each_voter_as_the_only_right_one(right, caplog):
    back_up, remove, add = calls_of_the_guide()
    network, voters = MemoryNetwork(), {}
    with ExitStack() as stack:

        def start(voter, *, joining):
            storage, machine = Storage(), Noisy()
            storage.records = first_records(CLUSTER, voter=voter, voters=ALL, joining=joining)
            machine.is_wrong = voter != right and not joining
            opened = open_engine_blocking(machine, storage, network.endpoint(voter), tick_s=0.003)
            voters[voter] = stack.enter_context(opened)

        for voter in ALL:
            start(voter, joining=False)
        voters[1].submit(b"x", SOON_S)
        until(lambda: len(voters[right].status().differs_from) == 2)
        until(lambda: re.search(f"engine.divergence.found.*{HEADING}", caplog.text))

        names = {"voter": voters[right], "wrong": voters[right].status().differs_from}
        exec(back_up, names)
        exec(remove, names)
        for voter in names["wrong"]:
            voters[voter].close()
        voters[right].submit(b"a", SOON_S)
        for voter in names["wrong"]:
            start(voter, joining=True)
        exec(add, names)

        assert [voters[voter].query(b"", SOON_S) for voter in ALL] == 3 * [b"xa"]
        until(lambda: not any(voters[voter].status().differs_from for voter in ALL))
    assert founded_from(names["backup"]).read(1).endswith(b"x")
