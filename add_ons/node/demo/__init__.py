"""The store of ``trex demo``."""
