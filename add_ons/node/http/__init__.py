"""The nodes of a data store over HTTP, for programs in any language. Start with ``routes``.

Being a node needs ``--http-write``. ``routes`` lists a node's requests, ``hold``, ``work`` and
``answers`` carry them out, and ``caller`` has what these three share.

Every HTTP service lets a program write and read a data store: ``ring_steps`` takes the steps of one
write or read.

The service keeps nothing between requests. The program carries the state in a ticket: see
``tickets`` and ``node_tickets``.
"""
