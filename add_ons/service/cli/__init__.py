"""The commands of ``trex`` for services: ``call``, ``service`` and ``shards``, and ``--group``.

Start with ``call``. ``service`` has dumps and the ``rehearsal``, and ``shards`` moves buckets.
``groups``, ``backups`` and ``upgrade`` run commands of the backbone for each group.

``trex --help`` imports the three commands and ``groups``, so these modules import anything slow
inside their functions.
"""
