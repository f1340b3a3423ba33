"""Text for and from people: logs, ``--help`` and durations. Start with ``logs``."""
