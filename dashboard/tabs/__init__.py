"""The tabs of ``trex-dash``, one module each, and their helpers. Start with ``overview``."""
