"""Replaces a rendered file on disk. The user's ``check`` command validates the new text first, and
the user's ``then`` command runs afterwards, for example to reload a proxy.

TRex keeps two hidden files beside the rendered file, and only TRex's user and root can open them:

- ``.FILE.trex`` is a lock that keeps out other writers. It also records whether ``then`` still has
  to run, so that a crash does not lose that step.
- ``.FILE.rings`` records the members from which the file was rendered. A ring that becomes empty
  keeps these members (see ``empty_rings``). It is also written with ``allow_empty``, and for a text
  that lists no ring, because a file without a record is not replaced while a ring is empty.

Both hidden files contain only comments or empty lines, because Apache and Caddy also read hidden
files when they include a directory.

A new version of the file keeps the old version's permissions, so only root can render another
user's file.
"""

from __future__ import annotations

import asyncio
import errno
import math
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import anyio
import msgspec

from trex_paxos.agent.render.commands import OUTPUT_ENDS, run_command
from trex_paxos.agent.render.empty_rings import Rings
from trex_paxos.agent.render.options import BLIND_CHECK, FileOptions, RenderError
from trex_paxos.agent.render.permissions import Permissions, permissions_of, write_draft
from trex_paxos.agent.render.turns import SharedCommand, Turns
from trex_paxos.core.metadata.commands import NodeMember
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.aio.disk_calls import DiskCall
from trex_paxos.runtime.system.durable import move_whole, only_writers_draft, sync_path, write_whole
from trex_paxos.runtime.system.paths import exists, is_file
from trex_paxos.runtime.system.portable import sync_file, try_lock

STOP_S: Final = 3.0
_OWED: Final = b"\n"
_NOT_OWED: Final = b"\n\n"
"""The texts of the note. Only their sizes count. Neither is empty, which Caddy 2.6 would refuse."""
T = TypeVar("T")


async def on_disk(work: Callable[[], T]) -> T:
    """Do ``work`` in a thread. A cancellation waits for it, but at most STOP_S."""
    job = asyncio.ensure_future(call_in_thread(work))
    try:
        return await asyncio.shield(job)
    except asyncio.CancelledError:
        with anyio.CancelScope(shield=True):
            await asyncio.wait([job], timeout=STOP_S)
        if job.done() and anyio.current_effective_deadline() == -math.inf:
            return job.result()  # it may have to be closed, and anyio cancels the next wait too
        raise
    finally:
        job.cancel()


def beside(file: Path, suffix: str) -> Path:
    """A hidden path beside ``file``, which a pattern such as ``*.conf`` does not match."""
    return file.with_name(f".{file.name}.{suffix}")


def recorded_rings(file: Path) -> Rings | None:
    """The rings from which ``file`` was last rendered; None without a record. This blocks."""
    with suppress(OSError, ValueError):
        if is_file(record := beside(file, "rings")):
            json = record.read_bytes().removeprefix(b"#").replace(b"\n#", b"\n")
            return msgspec.json.decode(json, type=dict[str, list[NodeMember]])
    return None


def read_rendered(file: Path) -> bytes | None:
    """The text of ``file``, or None if it cannot be read. This blocks."""
    with suppress(OSError):
        return file.read_bytes() if is_file(file) else None
    return None


class TargetFile:
    """The only writer of the file of ``options``, until closed. Raises ``OSError`` and
    :class:`RenderError`. It takes turns with the files that get the same ``commands``."""

    def __init__(
        self, options: FileOptions, commands: dict[str, SharedCommand] | None = None
    ) -> None:
        self.turns: Final = Turns(options, {} if commands is None else commands)
        self.path: Final = options.to.absolute()
        self.has_check: Final = bool(options.check)
        self._options = options
        self._file = self._find_file()
        """Where the links in ``path`` have led at the last write."""
        self._permissions: Permissions | None = None
        """The permissions of the file before a link was switched, so a secret stays private."""
        # The note is the lock. It also says whether `then` is owed, which so outlasts a crash.
        self._note = self._open_note()
        self._is_tidy = False
        """True once :meth:`_tidy` has run under the lock of this note."""
        self._is_owed = False
        self._rings: Rings | None = None
        self._working = threading.Lock()
        """Held during each write, so that one that hangs does not outlast the note's lock."""
        try:
            self._lock()
        except BaseException:
            self.close()
            raise

    def _find_file(self) -> Path:
        if exists(self.path) and not is_file(self.path):
            raise FileExistsError(errno.EEXIST, "it is not a regular file")
        return Path(os.path.realpath(self.path))  # so a symbolic link stays a link

    def _open_note(self) -> int:
        return os.open(self._beside("trex"), os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)

    def _lock(self) -> None:
        """Take or keep the lock. ``then`` is owed if the note says so, or if it was owed before."""
        if not try_lock(self._note):
            raise RenderError(
                f"another `trex render` or an agent is already writing {self._options.to}. Stop it "
                "first"
            )
        if not self._is_tidy:
            self._set_owed(is_owed=self._is_owed or os.fstat(self._note).st_size == len(_OWED))
            self._tidy()
            self._is_tidy = True

    def _tidy(self) -> None:
        """Remove the drafts that a crash has left, and turn 0.9.0's record into comments. This
        cannot wait for the next write, which may never come."""
        record, drafts = self._beside("rings"), [self._draft, self._beside("try")]
        unwanted = [*drafts, *map(only_writers_draft, [*drafts, record])]
        try:
            if is_file(record) and not (text := record.read_bytes()).startswith(b"#"):
                self._write_record(text)
        except OSError, ValueError:  # it is damaged, or the disk is full
            unwanted.append(record)
        for path in unwanted:
            with suppress(OSError):
                path.unlink()

    def close(self) -> None:
        """Let another process write the file, as soon as no write hangs."""
        DiskCall(partial(self._alone, lambda: os.close(self._note))).wait(STOP_S)

    def _alone(self, work: Callable[[], T]) -> T:
        with self._working:
            return work()

    async def _on_disk(self, work: Callable[[], T]) -> T:
        return await on_disk(partial(self._alone, work))

    def _beside(self, suffix: str) -> Path:
        return beside(self._file, suffix)

    @property
    def _draft(self) -> Path:
        return self._beside("new")

    async def has_moved(self) -> bool:
        """True if a link in the path was switched since the last write, as by a deployment."""
        return await call_in_thread(lambda: os.path.realpath(self.path)) != str(self._file)

    async def write(self, text: bytes, *, has_keys: bool = False) -> bool:
        """Replace the file if ``text`` passes the check. False if the text is not new. With
        ``has_keys``, a new file is hidden from other users."""
        await self._on_disk(self._follow_path)
        try:
            if not await self._on_disk(partial(self._write_draft, text, has_keys=has_keys)):
                return False
            async with self.turns.checking():
                await self._check_draft()
                await self.turns.wait_to_replace()
                await self._on_disk(self._replace)
        finally:
            if not self._working.locked():  # else the next write replaces the draft
                await self._on_disk(partial(self._draft.unlink, missing_ok=True))
        return True

    async def remember(self, rings: Rings, *, is_new: bool) -> None:
        """Note the ``rings`` that the file is made of, also for the next process."""
        is_first, self._rings = self._rings is None, rings
        if is_new or is_first:
            await self._on_disk(self._save_rings)

    def _save_rings(self) -> None:
        with suppress(OSError):  # a full disk must not stop the proxy's reload
            self._write_record(msgspec.json.encode(self._rings))
            return
        with suppress(OSError):  # an outdated record could bring old members back
            self._beside("rings").unlink()

    def _write_record(self, json: bytes) -> None:
        # In many lines, because Apache limits the length even of a comment.
        lines = msgspec.json.format(json, indent=1).replace(b"\n", b"\n# ")
        write_whole(self._beside("rings"), [b"# ", lines, b"\n"], only_writer=True)

    def recall(self) -> Rings | None:
        """The rings of :meth:`remember`; None if they are not known. This blocks."""
        return recorded_rings(self._file) if self._rings is None else self._rings

    def read(self) -> bytes | None:
        """The file's text, or None if it cannot be read. This blocks."""
        return read_rendered(self.path)

    def _follow_path(self) -> None:
        """Lock the file that the path names now. A link may lead elsewhere, and the note may have
        been deleted, as with all files of its folder."""
        before, self._file = self._file, self._find_file()
        if before != self._file:
            with suppress(OSError):
                self._permissions = permissions_of(before) or self._permissions
        if not self._has_note():
            # The old lock goes first: two writers with swapped links would wait for each other.
            old, self._note = self._note, self._open_note()
            self._is_tidy = False
            os.close(old)
        self._lock()

    def _has_note(self) -> bool:
        with suppress(FileNotFoundError):
            return os.path.samestat(os.fstat(self._note), self._beside("trex").lstat())
        return False

    def _set_owed(self, *, is_owed: bool) -> None:
        text = _OWED if is_owed else _NOT_OWED
        with suppress(OSError):  # on a full disk, the size can still be set
            os.pwrite(self._note, text, 0)
        os.ftruncate(self._note, len(text))
        self._is_owed = is_owed

    def _write_draft(self, text: bytes, *, has_keys: bool) -> bool:
        old = permissions_of(self._file)
        if old and self._file.read_bytes() == text:
            return False
        write_draft(self._draft, text, old or self._permissions, has_keys=has_keys)
        return True

    async def _check_draft(self) -> None:
        try:
            await run_command(self._options, "check", self._draft)
        except RenderError as error:
            if self._options.has_blind_check:
                why, *output = str(error).partition(OUTPUT_ENDS)
                raise RenderError("".join([f"{why}. {BLIND_CHECK}", *output])) from None
            raise

    def _replace(self) -> None:
        was_owed = self._is_owed
        if self._options.then:
            self._set_owed(is_owed=True)
            sync_file(self._note)
            sync_path(self._file.parent)
        try:
            move_whole(self._draft, self._file)
        except OSError:
            if exists(self._draft):  # the file is unchanged
                self._set_owed(is_owed=was_owed)
            raise

    @property
    def is_owed(self) -> bool:
        """True if ``then`` has not succeeded since the last change."""
        return bool(self._options.then) and self._is_owed

    async def owe(self) -> None:
        """Have ``then`` run although the file has not changed, unless there is no file."""
        has_file = await self._on_disk(self._file.exists)
        if self._options.then and has_file:
            await self._on_disk(partial(self._set_owed, is_owed=True))

    async def reload(self) -> bool:
        """Run ``then`` unless it has succeeded since the last change. True if it has run."""
        if not self.is_owed:
            return False
        await run_command(self._options, "then", self._file)
        await self._on_disk(partial(self._set_owed, is_owed=False))
        return True
