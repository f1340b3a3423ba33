"""``trex partitions``: the commands for groups of workers.

Start reading at ``groups``, which has the commands that show and change a group. ``views`` and
``advice`` build their output. ``run`` is a worker that runs a command for each partition. Its
process is ``partition_keeper``, and ``trees`` has the commands' processes.
"""

from __future__ import annotations

from trex_paxos.partitions.cli import run
from trex_paxos.partitions.cli.groups import partitions_app

partitions_app.registered_commands[:0] = run.app.registered_commands
