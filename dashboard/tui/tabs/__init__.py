"""The tabs of ``trex-dash``, one module each."""
