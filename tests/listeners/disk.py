"""A simulated full disk for this process, using the limit on file sizes. It needs no privileges.

Writes fail with "File too large" instead of "No space left on device". Unlike most full disks, the
limit also refuses to overwrite what a file has beyond it. So a limit in the middle of a store tears
the block that a checkpoint overwrites there: use 0, or at least the size of the file.
"""

from __future__ import annotations

import resource
from collections.abc import Iterator
from contextlib import contextmanager


def full_from(size_bytes: int) -> None:
    """From now on no file grows beyond ``size_bytes``."""
    _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, hard))


def with_room() -> None:
    """From now on files may grow again."""
    _, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (hard, hard))


@contextmanager
def full_disk(size_bytes: int = 0) -> Iterator[None]:
    """A block in which no file grows beyond ``size_bytes``."""
    full_from(size_bytes)
    try:
        yield
    finally:
        with_room()
