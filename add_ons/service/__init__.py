"""Replicate a class of your own: mark its methods with :func:`command` and :func:`query`.

The state is the annotated attributes of the class, or all attributes with
``state_form = "objects"``. In a command, :data:`current` has the time and the random numbers that
are equal at every replica. See docs/add-ons/replicating-services.md. To read the code, start with
``machine`` (a replica) and ``proxies`` (a client).
"""

lazy from trex_paxos.service.definition.context import current
lazy from trex_paxos.service.definition.keys import bucket_of
lazy from trex_paxos.service.definition.marks import ServiceError, command, query
lazy from trex_paxos.service.definition.migration import StoredObject, migration

__all__ = ["ServiceError", "StoredObject", "bucket_of", "command", "current", "migration", "query"]
