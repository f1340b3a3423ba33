"""What ``trex-dash`` shows of a service. Start with ``figures``.

The dashboard has the empty Service tab, and loads this package when a voter reports a service.
"""
