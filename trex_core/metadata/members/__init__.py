"""Health, grace periods and routing for members that are ordinary servers, as opposed to the nodes
of a store.

The state machine knows nothing about these features. Lease holders, operators and the leader record
them in ordinary member attributes, called *marks* (see ``marks``), so that 0.5.0 listeners can
follow the log unchanged.
"""
