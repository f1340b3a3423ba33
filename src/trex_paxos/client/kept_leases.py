"""A process-wide registry of the leases that this process is renewing.

Clients record their leases here, so that a listener can tell whether its member's lease is held by
the same process. Any thread may call these functions.
"""

from __future__ import annotations

import os
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final


class _Leases:
    """The leases of one process."""

    def __init__(self) -> None:
        self.lock: Final = threading.Lock()
        self.keepers: Final = Counter[tuple[bytes, int]]()
        """The number of open blocks for each cluster id and lease."""


_by_process: Final[dict[int, _Leases]] = {}
"""The leases by process id, so that a forked child has neither the parent's leases nor the parent's
lock."""


@contextmanager
def keeping(cluster_id: bytes, lease: int) -> Iterator[None]:
    """Record, for :func:`is_kept`, that this process keeps ``lease`` of that cluster alive during
    the block. The caller does the renewing."""
    process, key = os.getpid(), (cluster_id, lease)
    leases = _by_process.setdefault(process, _Leases())
    with leases.lock:
        leases.keepers[key] += 1
    try:
        yield
    finally:
        if os.getpid() == process:
            with leases.lock:
                leases.keepers[key] -= 1
                if not leases.keepers[key]:
                    del leases.keepers[key]


def is_kept(cluster_id: bytes, lease: int) -> bool:
    """True if this process keeps ``lease`` of that cluster alive."""
    leases = _by_process.get(os.getpid())
    return leases is not None and (cluster_id, lease) in leases.keepers
