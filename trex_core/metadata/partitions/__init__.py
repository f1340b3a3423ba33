"""The state machine's support for *groups of workers*, an add-on that divides partitions of work
among processes.

``layout`` defines the keys in which a group is stored, and ``guard`` keeps a group from being
deleted by accident. The numbered rules that these modules cite are listed in ``partitions.core``.
"""
