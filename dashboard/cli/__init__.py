"""The command ``trex``."""
