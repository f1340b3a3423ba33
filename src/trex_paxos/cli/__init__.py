"""The command ``trex``.

Start reading at ``__main__``, the entry point. The subcommands are in ``commands``, and ``common``
has what they share.
"""
