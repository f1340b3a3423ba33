"""A node of a user's data store as a state machine without I/O. ``core.metadata.nodes`` lists the
cited rules.

The machine gets a *view* (the ring as of some slot), the time and the outcomes of earlier actions,
and returns the next actions. Event loops, threads, the HTTP service and the simulation only carry
out the actions. The *program* is the user's code that stores the data. Start reading with
``process``, then ``machine``.

- ``process`` is what one process knows about itself, and how the process answers other nodes.
- ``writing`` and ``reading`` are one write and one read, made of ``calls``. A gateway has only
  these. ``read_pace`` is what the reads of a process share.
- The background work is in parts, which run side by side, each with one action at a time:
  ``holding`` (the lease and the disk's label), ``fitness`` (stepping down), ``transfers`` (copying
  and deleting), ``reporting`` and ``lapsing`` (complaints about failing nodes), ``runner`` (plans),
  ``showing`` (notes for operators) and ``asking`` (whether the view is stale, which ``freshness``
  decides). ``holding_states`` has the states of ``holding``, and their diagram.
- ``stamps``, ``versions`` and ``labels`` are the three texts that a program carries or stores.
"""
