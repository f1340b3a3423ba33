"""The commands of ``trex ring`` that are only for the nodes of a store."""
