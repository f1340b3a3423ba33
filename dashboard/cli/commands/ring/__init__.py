"""``trex ring``: rings themselves (``rings``), the owners of a key (``owner``), the steps of
plans (``steps``), waiting for their end (``run``), and holding a node out (``holds``).
``progress`` has what ``steps`` and ``run`` share."""

from __future__ import annotations

from trex_paxos.dashboard.cli.commands.ring import holds, owner, run, steps
from trex_paxos.dashboard.cli.commands.ring.rings import ring_app

ring_app.registered_commands += owner.app.registered_commands
ring_app.registered_commands += steps.app.registered_commands
ring_app.registered_commands += run.app.registered_commands
ring_app.registered_commands += holds.app.registered_commands
