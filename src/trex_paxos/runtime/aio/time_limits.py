"""A time limit that also works while a cancelled task cleans up.

Before Python 3.11.3, ``asyncio.timeout`` raises ``CancelledError`` in place of ``TimeoutError`` if
its task had been cancelled before the block began. Debian 12 has Python 3.11.2. That error would
skip the rest of a clean-up, and so leave a port bound or a journal locked.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager


def time_limit(limit_s: float | None) -> AbstractAsyncContextManager[asyncio.Timeout]:
    """Like ``asyncio.timeout``, but raises ``TimeoutError`` in a cancelled task too."""
    task = asyncio.current_task()
    if task is not None and task.cancelling():
        return _in_cancelled_task(task, limit_s)
    # Requests take this way, and so do not pay for a generator.
    return asyncio.timeout(limit_s)


@asynccontextmanager
async def _in_cancelled_task(
    task: asyncio.Task[object], limit_s: float | None
) -> AsyncIterator[asyncio.Timeout]:
    cancellations = task.cancelling()
    limit = asyncio.timeout(limit_s)
    try:
        async with limit:
            yield limit
    except asyncio.CancelledError as error:
        # The limit has taken back its own cancellation. So a higher count means that somebody
        # else has cancelled the task again, which must be passed on.
        if limit.expired() and task.cancelling() <= cancellations:
            raise TimeoutError from error
        raise
