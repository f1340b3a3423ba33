"""When the add-on's modules are loaded: never without a service, and else before the first fork."""

from __future__ import annotations

import subprocess
import sys

import pytest

WITHOUT_A_SERVICE = """
import sys
import trex_paxos.listeners.__main__, trex_paxos.listeners.writes.routes, trex_paxos.voters.__main__
from trex_paxos import connect, open_listener, open_node, open_voter, open_voter_blocking
from trex_paxos.listeners import StoreError
from trex_paxos.voters import BlockingVoter, format_voter

add_ons = ("trex_paxos.service", "trex_paxos.etcd")
print([name for name in sys.modules if name.startswith(add_ons)])
"""

WITH_A_SERVICE = """
import os, sys
from trex_paxos import open_voter_blocking
from trex_paxos.service import command
from trex_paxos.voters import format_voter

class Counter:
    state_form = "{form}"
    count: int

    def __init__(self):
        self.count = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count

class LateImports:
    '''Prints what is imported after the first fork, by the voter's process or by any fork.'''

    def find_spec(self, name, path, target=None):
        is_client = name.startswith(("trex_paxos.service.proxies", "trex_paxos.service.shards"))
        in_voter = name.startswith("trex_paxos.service") and not is_client
        in_fork = name.startswith("trex_paxos") and os.getpid() != voter_pid
        if in_voter or in_fork:
            os.write(1, f"late: {{name}}\\n".encode())

voter_pid, finder = os.getpid(), LateImports()
os.register_at_fork(before=lambda: finder in sys.meta_path or sys.meta_path.insert(0, finder))
format_voter(sys.argv[1], 1)
with open_voter_blocking(sys.argv[1], 1, service=Counter) as voter:
    print(voter.connect_service(deadline_s=60).add(), flush=True)
print("forked:", finder in sys.meta_path)
"""


def output_of(*arguments):
    ran = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, timeout=120)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.splitlines()


def test_voters_listeners_and_clients_load_no_add_on():
    assert output_of("-c", WITHOUT_A_SERVICE) == ["[]"]


@pytest.mark.parametrize("form", ["typed", "objects"])
def test_a_voter_has_the_code_of_services_before_it_forks_its_template(tmp_path, form):
    """The voter's stop writes a snapshot, which is captured and verified in forks."""
    output_of("-m", "trex_paxos.dashboard.cli", "init", tmp_path / "rex", "--voters", "1")
    program = tmp_path / "program.py"
    program.write_text(WITH_A_SERVICE.format(form=form))
    assert output_of(program, tmp_path / "rex" / "cluster.toml") == ["1", "forked: True"]
    assert list((tmp_path / "rex").glob("**/snapshots/*"))
