"""Checks, before a reload, that the agent could still update its rendered files with the new
settings. This is part of the dry run of ``trex agent reload --fail-on-warning``.

Each new or changed file is rendered to a temporary copy (the *draft*), and the file's ``check``
command is run on that draft.

This work runs in the listener's event loop, for two reasons. It cannot delay lease renewals from
there. It can also wait its turn if a file that the agent is already rendering uses the same command
(see ``render.turns``).
"""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import anyio

from trex_paxos.agent.render.commands import OUTPUT_ENDS, run_command
from trex_paxos.agent.render.empty_rings import EmptyRings, OldFile, Rings
from trex_paxos.agent.render.kept_file import KeptFile
from trex_paxos.agent.render.options import FileOptions, IdleRingError, RenderError
from trex_paxos.agent.render.permissions import permissions_of, write_draft
from trex_paxos.agent.render.renderer import why_unwritten
from trex_paxos.agent.render.sources import ListenerSource
from trex_paxos.agent.render.target import beside, on_disk, read_rendered, recorded_rings
from trex_paxos.agent.render.template import Facts, load_template
from trex_paxos.agent.render.turns import SharedCommand, Turns
from trex_paxos.agent.trial import ADVICE, FileResults
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.system.paths import exists, is_file

if TYPE_CHECKING:
    from trex_paxos.listeners.listener import Listener

TRY_S: Final = 90.0
"""Enough for a new and an old check that both hang for the default deadline."""


@dataclass
class FileTrial:
    """Compares new settings with the ``running`` files, which take turns by ``commands``."""

    listener: Listener | None
    running: Mapping[str, KeptFile]
    commands: dict[str, SharedCommand]
    _results: FileResults = field(default_factory=lambda: FileResults({}, {}))
    _reasons: list[str] = field(default_factory=list)

    async def run(self, files: Mapping[str, FileOptions]) -> FileResults:
        """Raise :class:`ConfigError` if ``files`` would stop the updates of a file. Deleting a
        file's table does not count."""
        try:
            with anyio.fail_after(TRY_S):
                before = await call_in_thread(partial(self._match, files))
                async with anyio.create_task_group() as tasks:
                    for name, new in files.items():
                        tasks.start_soon(self._try_file, new, before[name])
        except TimeoutError:
            self._reasons.append(f"the dry run of the files did not finish within {TRY_S:g} s")
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        if self._reasons:
            raise ConfigError(f"{'; '.join(sorted(self._reasons))}. {ADVICE}")
        return self._results

    def _match(self, files: Mapping[str, FileOptions]) -> dict[str, KeptFile | None]:
        """The running file for each of ``files``. The path counts, not the name. This blocks."""
        paths = {name: os.path.realpath(each.to) for name, each in files.items()}
        old_paths = {name: os.path.realpath(each.options.to) for name, each in self.running.items()}
        by_path = {path: self.running[name] for name, path in old_paths.items()}
        # A table that was renamed is known by its template.
        added = {files[name].template: files[name] for name in files if paths[name] not in by_path}
        for name, path in old_paths.items():
            old = self.running[name]
            new = files.get(name) or added.get(old.options.template)
            # It is no loss to correct a `to` that could never be written.
            is_in_use = not old.error or os.path.exists(path)  # noqa: PTH110 - it raises nothing
            if is_in_use and new and path not in paths.values():
                self._reasons.append(
                    f"{path} would not be updated, because its `to` is now {new.to}"
                )
        return {name: by_path.get(path) for name, path in paths.items()}

    async def _try_file(self, new: FileOptions, old: KeptFile | None) -> None:
        source = (await call_in_thread(partial(load_template, new))).source
        if old and old.options == new and old.source in (None, source):
            return
        is_then_new = not old or old.options.then != new.then
        if is_then_new or (old and not old.error):
            self._results.on_trial[str(new.to)] = is_then_new
        facts = await self._facts()
        if not (failure := await self._failure_of(new, source, facts)):
            return
        if isinstance(failure, IdleRingError):
            self._results.warnings[str(new.to)] = f"a ring is idle: {failure}"
            return
        old_failure = await self._failure_of(old.options, old.source, facts) if old else None
        if old_failure and _cause(old_failure) == _cause(failure):
            self._results.warnings[str(new.to)] = f"it also fails with its old settings: {failure}"
        else:
            self._reasons.append(f"{new.to} would not be updated, because {failure}")

    async def _facts(self) -> Facts:
        try:
            if self.listener is None:
                raise TimeoutError("the agent is not connected to the cluster")
            await self.listener.barrier()
        except TimeoutError as error:
            message = f"the dry run could not be completed: {error}. Reload when the voters answer"
            raise ConfigError(message) from None
        return ListenerSource(self.listener).facts()

    async def _failure_of(
        self, options: FileOptions, source: str | None, facts: Facts
    ) -> RenderError | None:
        empty, template = EmptyRings(partial(_last_rings, options.to)), None
        old = OldFile(await call_in_thread(partial(read_rendered, options.to)), bool(options.check))
        try:
            template = await call_in_thread(partial(load_template, options, source))
            text = await call_in_thread(partial(template.text, facts, empty))
            draft = await call_in_thread(partial(_Draft, options.to))
            try:
                await on_disk(partial(draft.write, text, has_keys=template.reads_keys))
                async with Turns(options, self.commands).checking():
                    await run_command(options, "check", draft.path)
            finally:
                await on_disk(draft.remove)
        except RenderError as error:
            if template and empty.without_last_members:
                return empty.refusal(error, template.rings, old)
            return error
        except OSError as error:
            return RenderError(why_unwritten(options.to, error))
        if empty.holds_file(old) and text != old.text:
            # Only a warning, since the servers may be about to start.
            return empty.refusal(None, (), old)
        return empty.problem()


def _last_rings(to: Path) -> Rings | None:
    return recorded_rings(Path(os.path.realpath(to)))


def _cause(failure: RenderError) -> str:
    """A failure without what differs between two tries: the template's line, and the output."""
    return str(failure.__cause__ or failure).partition(OUTPUT_ENDS)[0]


class _Draft:
    """A hidden file beside ``to``, so that a check finds what it includes. All methods block."""

    def __init__(self, to: Path) -> None:
        self._file = Path(os.path.realpath(to))
        if exists(self._file) and not is_file(self._file):
            raise OSError("it is not a regular file")
        self.path: Final = beside(self._file, "try")
        self._writing = threading.Lock()
        """So that the removal also follows a write that has hung."""

    def write(self, text: bytes, *, has_keys: bool) -> None:
        with self._writing:
            old = permissions_of(self._file)
            write_draft(self.path, text, old, has_keys=has_keys, synced=False)

    def remove(self) -> None:
        with self._writing:
            self.path.unlink(missing_ok=True)
