"""``trex partitions``: what an operator does to a group (``groups``), what is shown of it
(``views``, ``advice``), and a worker that runs a command (``run``)."""

from __future__ import annotations

from trex_paxos.dashboard.cli.commands.partitions import run
from trex_paxos.dashboard.cli.commands.partitions.groups import partitions_app

partitions_app.registered_commands[:0] = run.app.registered_commands
