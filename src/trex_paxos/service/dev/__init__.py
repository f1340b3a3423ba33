"""What ``trex dev --service`` adds to a cluster for development.

Start with ``run``. Its voters run ``voter``, which checks the state after each command with
``state_check`` and ``copy_check``. The test clusters use these checks too.
"""
