"""Health, grace periods and routing for members that are ordinary servers, as opposed to the nodes
of a data store.

The state machine knows nothing about these features. Lease holders, operators and the leader record
a member's status in ordinary member attributes, which the code calls *marks* (see ``marks``). The
features therefore need no new commands, and no new feature level.
"""
