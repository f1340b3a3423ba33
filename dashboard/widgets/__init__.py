"""The widgets of ``trex-dash``, which draw a view and never change the view.

Start with ``lines``, on which most widgets are built, and ``pane``, the base class of the tabs.
"""
