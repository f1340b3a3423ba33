"""What ``trex dev --service`` adds to a cluster for development.

Start with ``run``. The cluster's voters run ``voter``, which checks the state after each command
with ``state_check`` and ``copy_check``. The test clusters use these checks too.
"""
