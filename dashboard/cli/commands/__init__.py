"""The verbs of ``trex``, by subject."""
