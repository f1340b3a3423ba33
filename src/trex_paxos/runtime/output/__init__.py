"""What programs print: logs and ``--help``. Start with ``logs``."""
