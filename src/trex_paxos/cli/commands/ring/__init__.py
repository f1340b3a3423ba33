"""The ``trex ring`` commands, which show and change consistent hash rings.

Start reading at ``rings``, which shows, creates and deletes rings. ``owner`` shows the owners of a
key.

A *plan* changes a ring in steps, so that data can be copied before its owners change. ``steps`` has
a command for each step, ``run`` waits for a plan to finish, and ``progress`` has their shared
helpers.

``hold-out`` and ``let-in``, which keep a storage node down and allow it back, are in
``holds``.
"""

from __future__ import annotations

from trex_paxos.cli.commands.ring import holds, owner, run, steps
from trex_paxos.cli.commands.ring.rings import ring_app

ring_app.registered_commands += owner.app.registered_commands
for module in (steps, run, holds):
    for command in module.app.registered_commands:
        command.rich_help_panel = "Plans and data stores (only for members that store data)"
        ring_app.registered_commands.append(command)
