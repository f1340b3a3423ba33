"""Benchmarks run today's code on the package of an earlier release."""

import os
import subprocess
import sys

import pytest

from tests.helpers.releases import VERSIONS, check_out, environment_of

PROGRAM = """
import trex_paxos
from trex_paxos.admin.ports import PortBlock
from trex_paxos.client import Client, do
from trex_paxos.client.driver.driver import Driver
from trex_paxos.runtime.system import durable

assert Client is trex_paxos.voters.Client and Driver is trex_paxos.voters.Driver
print(PortBlock.__module__, do.__name__, durable.__name__)
"""


@pytest.mark.full
def test_todays_names_lead_to_the_modules_of_0_14_0(tmp_path):
    environment = os.environ | environment_of(check_out(VERSIONS["0.14.0"], tmp_path))
    names = subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True)
    assert names.replace("trex_paxos.", "") == "dashboard.admin.ports voters.do runtime.durable\n"
