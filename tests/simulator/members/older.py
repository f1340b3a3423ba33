"""The client, the leader's controller and the routing of 0.6.0, loaded beside those of today."""

from __future__ import annotations

from contextlib import contextmanager
from importlib import import_module
from types import SimpleNamespace

from tests.partitions.simulation.older import older_packages
from tests.releases import SEVENTH, check_out

PACKAGES = {
    "older_members": ("trex_core/metadata/members", "trex_paxos.core.metadata.members"),
    "older_rings": ("trex_core/metadata/rings", "trex_paxos.core.metadata.rings"),
    "older_client": ("voters/client", "trex_paxos.voters.client"),
}


@contextmanager
def older_release(folder):
    """The classes of 0.6.0. Their files are written to ``folder``."""
    with older_packages(check_out(SEVENTH, folder / "release"), folder / "modules", PACKAGES):
        yield SimpleNamespace(
            Client=import_module("older_client.api").Client,
            LeaseKeeper=import_module("older_client.leases").LeaseKeeper,
            MarkMemory=import_module("older_members.memory").MarkMemory,
            MemberController=import_module("older_members.controller").MemberController,
            Routing=import_module("older_members.routing").Routing,
            ring_of=import_module("older_rings.specs").ring_of,
        )
