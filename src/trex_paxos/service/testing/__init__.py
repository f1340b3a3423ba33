"""Tools for the tests of a service. Users import them from ``trex_paxos.testing``.

Start with ``cluster``, which adds a service or shards to the test cluster. ``moment`` is for unit
tests. ``determinism`` checks that replicas stay equal: it runs ``replay`` in other processes, each
in other ``surroundings``.
"""
