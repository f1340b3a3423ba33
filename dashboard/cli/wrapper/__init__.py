"""Runs a command while holding a lock, for ``trex lock`` and ``trex elect``.

Start reading at ``front``, then ``keeper``. These processes take part::

    front          the process that the caller started, which stands in for the command
      witness      distinguishes a signal to the process group from a signal to the front alone
      keeper       holds the lock, in a separate session, and adopts the command's orphans
        command    in the caller's process group, with the caller's files and terminal

Signals sent to the shell job never reach the keeper, so the lock stays held while any of the
command's processes exists, even a stopped one. If the front or the keeper is killed, the other
terminates the command.

``trex partitions run`` runs a command once for each partition. It uses the same front, but has its
own keeper in ``partitions.cli``.
"""
