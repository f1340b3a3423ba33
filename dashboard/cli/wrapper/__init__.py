"""Running a command under a lock, for ``trex lock`` and ``trex elect``, or once for each partition.

Start reading at ``front``, then ``keeper``. These processes take part::

    front          the process that the caller started, which stands in for the command
      witness      distinguishes a signal to the process group from a signal to the front alone
      keeper       holds the lock, in a separate session, and adopts the command's orphans
        command    in the caller's process group, with the caller's files and terminal

No signal to the job reaches the keeper, so the lock is held while any process of the command
exists, stopped or running. If the front or the keeper is killed, the other ends the command.

``trex partitions run`` has the same front, and its own keeper in ``partitions.cli``.
"""
