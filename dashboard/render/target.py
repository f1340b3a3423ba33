"""The file that ``trex render`` writes, and the commands that run before and after a change."""

from __future__ import annotations

import errno
import fcntl
import os
import signal
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

import anyio

from trex_paxos.dashboard.render.template import RenderError
from trex_paxos.runtime.durable import move_whole, sync_path, write_whole
from trex_paxos.runtime.portable import sync_file

POLL_S: Final = 0.01
STANDARD_ERROR: Final = 2


class TargetFile:
    """The only writer of the file at ``path``, until closed. Each command gets ``deadline_s``.
    Raises ``OSError`` and :class:`RenderError`."""

    def __init__(self, path: Path, check: str | None, then: str | None, deadline_s: float) -> None:
        if path.exists() and not path.is_file():
            raise FileExistsError(errno.EEXIST, "it is no regular file")
        self.path: Final = Path(os.path.realpath(path))  # so a symbolic link stays a link
        self._check = check
        self._then = then
        self._deadline_s = deadline_s
        # The note is the lock. While `then` is owed, the note is not empty, which outlasts a crash.
        self._note = os.open(self._beside("trex"), os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            fcntl.flock(self._note, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self.close()
            raise RenderError(f"another `trex render` writes {path}. Stop that one first") from None

    def close(self) -> None:
        """Let another process write the file."""
        os.close(self._note)

    def _beside(self, suffix: str) -> Path:
        """A path that a proxy's ``include *`` or ``include *.conf`` does not match."""
        return self.path.with_name(f".{self.path.name}.{suffix}")

    async def write(self, text: bytes) -> bool:
        """Replace the file if ``text`` passes the check. False if the text is not new."""
        old = self.path.stat() if self.path.is_file() else None
        if old is not None and self.path.read_bytes() == text:
            return False
        draft = self._beside("new")
        try:
            write_whole(draft, [text], mode=0o600 if old else 0o666, like=old, only_writer=True)
            if self._check:
                await self._run("--check", self._check, draft)
            if self._then:
                os.ftruncate(self._note, 1)
                sync_file(self._note)
                sync_path(self.path.parent)
            move_whole(draft, self.path)
        finally:
            draft.unlink(missing_ok=True)
        return True

    async def reload(self) -> bool:
        """Run ``then`` unless it has succeeded since the last change. True if it has run."""
        if not self._then or not os.fstat(self._note).st_size:
            return False
        await self._run("--then", self._then, self.path)
        os.ftruncate(self._note, 0)
        return True

    async def _run(self, flag: str, command: str, file: Path) -> None:
        # No pipes: a daemon that the command starts would keep them open.
        process = subprocess.Popen(  # noqa: ASYNC220, S602
            command,
            shell=True,
            stdin=subprocess.DEVNULL,
            stdout=STANDARD_ERROR,
            env={**os.environ, "TREX_FILE": str(file)},
            start_new_session=True,
        )
        try:
            with anyio.move_on_after(self._deadline_s):
                while process.poll() is None:
                    await anyio.sleep(POLL_S)
        finally:
            if (code := process.poll()) is None:
                with suppress(ProcessLookupError, PermissionError, subprocess.TimeoutExpired):
                    os.killpg(process.pid, signal.SIGKILL)
                    process.wait(timeout=1)
        if code is None:
            raise RenderError(
                f"{flag} was killed after {self._deadline_s:g} s. For more time, raise --deadline"
            )
        if code != 0:
            raise RenderError(f"{flag} ended with {code}")
