"""``trex ring``: the commands for rings.

Start reading at ``rings``, which has the commands for the rings themselves. ``owner`` shows the
owners of a key, ``steps`` takes the steps of plans (changes of a ring), ``run`` waits for plans to
end, and ``node.cli.holds`` holds a node out. ``progress`` has what ``steps`` and ``run`` share.
"""

from __future__ import annotations

from trex_paxos.dashboard.cli.commands.ring import owner, run, steps
from trex_paxos.dashboard.cli.commands.ring.rings import ring_app
from trex_paxos.node.cli import holds

ring_app.registered_commands += owner.app.registered_commands
ring_app.registered_commands += steps.app.registered_commands
ring_app.registered_commands += run.app.registered_commands
ring_app.registered_commands += holds.app.registered_commands
