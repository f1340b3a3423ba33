"""A call on a disk that hangs until the test lets it go."""

from __future__ import annotations

import asyncio
import threading

from tests.voters.here import SOON_S


class Hang:
    """Within the block, ``owner.name`` hangs if ``when`` is true of its arguments. A call from the
    test's own thread, which runs the event loop, fails the test instead of stopping it."""

    def __init__(self, monkeypatch, owner, name, when=lambda *_: True):
        self.calls = 0
        self._begun, self._over = threading.Event(), threading.Event()
        self._in_the_loop = False
        real, own = getattr(owner, name), threading.current_thread()

        def hang(*arguments, **options):
            if not self._over.is_set() and when(*arguments):
                self.calls += 1
                self._in_the_loop |= threading.current_thread() is own
                self._begun.set()
                if not self._in_the_loop:
                    self._over.wait(2 * SOON_S)
            return real(*arguments, **options)

        monkeypatch.setattr(owner, name, hang)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._over.set()
        assert not self._in_the_loop, "the event loop has waited for the disk"

    async def begun(self):
        assert await asyncio.to_thread(self._begun.wait, SOON_S)
