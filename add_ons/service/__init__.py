"""Replicate a class of your own: mark its methods with :func:`command` and :func:`query`.

The state is the annotated attributes of the class, or all attributes with
``state_form = "objects"``. In a command, :data:`current` has the time and the random numbers that
are equal at every replica. See docs/add-ons/replicating-services.md. To read the code, start with
``machine`` (a replica) and ``proxies`` (a client).
"""

from typing import TYPE_CHECKING

from trex_paxos.lazy import lazily

if TYPE_CHECKING:
    from trex_paxos.service.definition.context import current
    from trex_paxos.service.definition.keys import bucket_of
    from trex_paxos.service.definition.marks import ServiceError, command, query
    from trex_paxos.service.definition.migration import StoredObject, migration

__all__ = ["ServiceError", "StoredObject", "bucket_of", "command", "current", "migration", "query"]

if not TYPE_CHECKING:  # `trex --help` loads this package, and needs none of these
    __getattr__ = lazily(
        __name__,
        __all__,
        (
            "service.definition.marks",
            "service.definition.context",
            "service.definition.keys",
            "service.definition.migration",
        ),
    )
