"""The widgets of ``trex-dash``. They draw a view and never change it."""
