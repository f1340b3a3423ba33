"""Runs a command while holding a lock, for ``trex lock`` and ``trex elect``.

Start reading at ``front``, then ``keeper``. The process tree looks like this::

    front          started by the caller; forwards signals, and exits with the command's exit code
      witness      tells the front whether a signal was sent to the whole process group
      keeper       holds the lock, runs in a separate session, and adopts the command's orphans
        command    runs in the caller's process group, with the caller's files and terminal

Signals sent to the shell job never reach the keeper, so the lock stays held while any of the
command's processes exists, even a stopped one. If the front or the keeper is killed, the other
terminates the command.

``trex partitions run`` runs a command once for each partition. It uses the same front, but has its
own keeper in ``partitions.cli``.
"""
