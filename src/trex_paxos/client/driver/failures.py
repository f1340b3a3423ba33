"""Counts the failed requests of all clients in this process, for ``export_metrics``."""

from __future__ import annotations

import os
from typing import Final


class Failures:
    """The number of requests that got no response, or for which the certificate was unusable."""

    def __init__(self) -> None:
        self.count = 0

    def add(self) -> None:
        """Count one failed request."""
        self.count += 1

    def reset(self) -> None:
        """Start again at 0, so that a forked child does not report its parent's failures."""
        self.count = 0


FAILURES: Final = Failures()
os.register_at_fork(after_in_child=FAILURES.reset)
