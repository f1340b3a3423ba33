"""The strict check of the ring's page tells a dead Redis from a replica."""

import os
import re

import pytest

from tests.helpers.readme import README
from trex_paxos.client.holding.checks import Checker
from trex_paxos.client.holding.health import Outcome
from trex_paxos.client.holding.probes import Command


@pytest.mark.parametrize(
    ("redis_cli", "outcome"),
    [
        ("echo master; echo 0", Outcome.PASSED),
        ("echo slave", Outcome.NO),
        ("exit 1", Outcome.ERROR),
    ],
)
async def test_the_command_has_three_outcomes(tmp_path, monkeypatch, redis_cli, outcome):
    page = (README.parent / "docs/ring.md").read_text()
    (command,) = re.findall(r"--check-command '(.*redis-cli.*)'", page)
    program = tmp_path / "redis-cli"
    program.write_text(f"#!/bin/sh\n{redis_cli}\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    assert (await Checker(Command(command), 60).result()).outcome is outcome
