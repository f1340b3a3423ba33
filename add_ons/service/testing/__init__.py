"""Tools for the tests of a service. Users import them from ``trex_paxos.testing``.

Start with ``cluster``, which adds a service or shards to the test cluster. ``moment`` is for unit
tests. ``determinism`` checks that replicas stay equal: the check runs ``replay`` in several
processes, each in different ``surroundings``.
"""
