"""A node of a store as a machine without I/O. ``metadata.nodes`` lists the rules that it cites.

The machine gets a view of its ring, the time and the outcomes of its earlier actions, and returns
the next actions. Event loops, threads, the HTTP service and the simulation only carry those out.

- ``process`` is what one process knows of itself, and how it answers other nodes.
- ``writing`` and ``reading`` are one write and one read, made of ``calls``. A gateway has only
  these. ``read_pace`` is what the reads of a process share.
- The background work is in parts, which run side by side, each with one action at a time:
  ``holding`` (its lease and its label), ``fitness`` (stepping down), ``transfers`` (copying and
  deleting), ``reporting`` (other nodes that fail), ``runner`` (plans), ``showing`` (notes for
  operators) and ``asking`` (whether the view is stale, which ``freshness`` decides).
  ``holding_states`` has the states of the first, and their diagram.
- ``stamps``, ``versions`` and ``labels`` are the three texts that a program carries or stores.
"""
