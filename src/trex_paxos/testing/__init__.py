"""Helpers for testing programs that use TRex. See docs/keys.md.

:func:`open_cluster` and :func:`open_cluster_blocking` run a cluster inside the test's process, and
``plugin`` provides such a cluster as a pytest fixture. :func:`open_shards` runs the groups of a
sharded service. :func:`set_current` is for unit tests of a service, and :func:`check_deterministic`
checks that the service's replicas stay equal. :func:`check_storage` tests an engine's storage, and
:func:`check_machine` tests a state machine. Start reading at ``cluster.py``.
"""

lazy from trex_paxos.service.testing.blocking import open_shards_blocking
lazy from trex_paxos.service.testing.cluster import open_shards
lazy from trex_paxos.service.testing.determinism import NotDeterministic, check_deterministic
lazy from trex_paxos.service.testing.moment import set_current
lazy from trex_paxos.testing.blocking import BlockingCluster, open_cluster_blocking
lazy from trex_paxos.testing.cluster import InProcessCluster, NotRestorable, open_cluster
lazy from trex_paxos.testing.machine import WrongMachine, check_machine
lazy from trex_paxos.testing.storage import WrongStorage, check_storage

__all__ = [
    "BlockingCluster",
    "InProcessCluster",
    "NotDeterministic",
    "NotRestorable",
    "WrongMachine",
    "WrongStorage",
    "check_deterministic",
    "check_machine",
    "check_storage",
    "open_cluster",
    "open_cluster_blocking",
    "open_shards",
    "open_shards_blocking",
    "set_current",
]
