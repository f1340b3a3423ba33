"""Feature levels, which keep voters and listeners of different versions from applying the log
differently.

All replicas apply the same log, and must get the same results. Each change that an older version
would misread or apply differently was therefore introduced at a new level. A cluster moves up to a
level only when all nodes support it. A released level never changes.

Level 9 is the last, so that no later release has to wait for the upgrade of all listeners. New
behaviour is implemented as a *controller*, which achieves its effect by writing existing commands.
CONTRIBUTING.md explains how to add one.

Level 1 has keys, members, the ring and leases. Each later feature has a constant here, and code
compares the cluster's level with that constant. The level of a user's service
(``@command(level=2)``) is a separate number.
"""

from typing import Final

LEVEL: Final = 9
"""The highest feature level this program knows."""

TXN_LEVEL: Final = 2
"""Transactions, locks, elections, and keys on a lease."""
AWAIT_LEVEL: Final = 2
"""Every voter supports waiting for a change."""
ADDRESSES_LEVEL: Final = 2
"""The leader writes the addresses of the voters into the log, even if no voter has moved."""

BYTES_LEVEL: Final = 3
"""Values that are not text in UTF-8."""

ETCD_LEVEL: Final = 4
"""The commands of etcd's API, with revisions, versions of keys, and keys that are not text."""
LEASE_QUERY_LEVEL: Final = 4
"""Every voter can say how long a lease has left."""

RINGS_LEVEL: Final = 5
"""Named rings."""
REVOKE_PREFIXES_LEVEL: Final = 5
"""A writer with prefixes may revoke a lease that holds the writer's own members and locks.

Below this level, the lease may hold only keys.
"""

NAMES_LEVEL: Final = 6
"""A value may name a caller, and listeners show who wrote."""
LARGE_DELETES_LEVEL: Final = 6
"""One request deletes a range of any size."""
SERVICES_LEVEL: Final = 6
"""A service's arguments are decoded without running the user's hooks again, SQLite is rolled back
after a command that raises, and an exception carries the listed base classes and all fields.
"""

NODES_LEVEL: Final = 7
"""Nodes of a data store, their settings of a ring, and the ring's spread ``balanced``."""
MASKED_LEVEL: Final = 7
"""A service's command may be ``is_masked``.

An older voter would ignore the flag, and so keep a different result.
"""
OBJECTS_LEVEL: Final = 7
"""A service's state may be kept as objects.

A state that is encoded by its type annotations keeps time zones, and keeps an ``int`` that is
stored in a ``float`` field.
"""
STORED_FIELDS_LEVEL: Final = 7
"""The descriptor of an argument's field does not run at the voters."""
KEPT_LEVEL: Final = 7
"""A service's state that cannot be written is kept as an earlier state plus the later commands."""
STABLE_SHAPE_LEVEL: Final = 7
"""When a sharded service moves a bucket, the bucket's *shape* (a hash of the state's layout) need
no longer be the one that older voters compute.
"""
BEGINS_AGAIN_LEVEL: Final = 7
"""A service's SQLite connection gets a new transaction if SQL has ended the transaction that Python
assumes to be open. Below this level, such a command fails.
"""

STAMPS_LEVEL: Final = 8
"""Nodes of a data store whose requests carry stamps (which say how new the sender's view of the
ring is), and the ring setting ``report_after_ms``.
"""
PARTITIONS_LEVEL: Final = 8
"""A lease holds more keys, so that one worker can own all partitions of a group of workers."""
ORIGIN_LEVEL: Final = 8
"""A service's snapshot names the versions and the commands of the program that wrote
the snapshot.
"""

QUIET_LEVEL: Final = 9
"""At rest, most listeners get about one tip (heartbeat of the stream) a second. A listener that
lacks this level would take that silence for a missing leader.
"""
GROUP_GUARD_LEVEL: Final = 9
"""The voters refuse to delete a group of partitions by accident."""
CODE_PRINTS_LEVEL: Final = 9
"""A service's snapshot has fingerprints of the code that wrote the snapshot."""
ALWAYS_ASKED_LEVEL: Final = 9
"""A hook that is marked ``@migration(always=True)`` is also called for a service's state that is
encoded by its type annotations.
"""
