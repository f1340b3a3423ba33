"""Overload: voters or engines with their real timeouts, under load on links of limited bandwidth.

A seed draws a ``scene``. The ``trial`` plays it and judges the cluster, which is one of simulated
``voters``, or the engines of ``tests.core.engine.simulation.loaded``. ``lasting`` is a
trial of its own, in which writes have deadlines.
"""
