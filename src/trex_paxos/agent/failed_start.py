"""Reports to the voters that an agent or its listener cannot start.

The report can be delivered only if the cluster file and the credentials are readable, and a voter
responds within DELAY_S_MAX. Otherwise, the failure appears only in the agent's log.

The agent's name comes from its configuration, which may be unreadable. So the agent saves its name
at each successful start, and uses the saved name in the report.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import quote

import anyio
import msgspec

from trex_paxos.agent.control import ask, read_marker
from trex_paxos.agent.parts import RETRY_INTERVAL_S, FindCluster
from trex_paxos.agent.reading import guess_name
from trex_paxos.agent.settings import Settings
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.pacing import Doubling
from trex_paxos.runtime.system.durable import write_whole
from trex_paxos.runtime.system.files import read_regular

DELAY_S_MAX: Final = 1.8
ASK_S: Final = 0.5
PAUSE_S_MAX: Final = 20.0
"""The longest pause between two reports. The voters forget the alarm after a minute."""


class LastStart(msgspec.Struct, frozen=True):
    """The name under which the voters know the agent, and how its last start has ended."""

    name: str
    has_files: bool = False
    """As :meth:`Settings.must_be_heard`."""
    has_failed: bool = False


class ListenerAlarm:
    """Tells the voters that the listener of the running agent ``name`` cannot start."""

    def __init__(self, name: str, is_silence_a_fault: Callable[[], bool]) -> None:
        self._name = name
        self._is_silence_a_fault = is_silence_a_fault
        self.forget()

    def forget(self) -> None:
        """The listener has started. Its own reports end the alarm."""
        self._told: tuple[ClusterConfig, Path] | None = None
        self._pause = Doubling(RETRY_INTERVAL_S, PAUSE_S_MAX)
        self._next_s = 0.0

    async def report(self, cluster: ClusterConfig, credentials: Path) -> None:
        """Report a failed start, unless the last report is too recent."""
        if anyio.current_time() >= self._next_s:
            self._told = cluster, credentials
            self._next_s = anyio.current_time() + self._pause.take()
            await self._send(leaving=False)

    async def end(self) -> None:
        """End the alarm, because the agent stops or reloads."""
        await self._send(leaving=True)

    async def _send(self, *, leaving: bool) -> None:
        from trex_paxos.listeners.source.lone_report import failed_start, send_alone

        if self._told is not None:
            report = failed_start(
                self._name, keeps_files=self._is_silence_a_fault(), leaving=leaving
            )
            # The report may fail for the listener's own reason, which the log has already.
            with suppress(Exception), anyio.move_on_after(DELAY_S_MAX):
                await send_alone(*self._told, report)


def report_failed_start(file: Path, folder: Path, find: FindCluster, *, is_reload: bool) -> None:
    """Tell the voters that the agent of ``file`` cannot start, unless one runs in ``folder``."""

    def report() -> None:
        if not is_reload and _is_taken(folder):
            return
        last = _recall(folder) or LastStart(guess_name(file))
        if not last.has_failed:
            _remember(folder, msgspec.structs.replace(last, has_failed=True))
        _send(find, last.name, keeps_files=last.has_files and read_marker(folder, None) is None)

    _try_briefly(report)


def note_good_start(settings: Settings, folder: Path, find: FindCluster) -> None:
    """Remember the name. End an alarm under another name, which no report of this agent would."""

    def note() -> None:
        last, now = _recall(folder), LastStart(settings.name, settings.must_be_heard())
        if last != now:
            _remember(folder, now)
        if last and last.has_failed and last.name != now.name:
            _send(find, last.name, leaving=True)

    _try_briefly(note)


def _try_briefly(work: Callable[[], None]) -> None:
    """Run ``work`` in a thread, because a disk or a name server may hang."""

    def run() -> None:
        with suppress(Exception):  # it must neither hide the start's own error, nor fail a start
            work()

    thread = threading.Thread(target=run, daemon=True)
    logging.disable()
    thread.start()
    thread.join(DELAY_S_MAX)
    logging.disable(logging.NOTSET)


def _is_taken(folder: Path) -> bool:
    try:
        return ask(folder, "status", None, ASK_S) is not None
    except OSError as error:
        return isinstance(error, TimeoutError)


def _places(folder: Path) -> list[Path]:
    """A reboot empties ``folder``, but not systemd's state folder, which agents may share."""
    places = [folder / "start.json"]
    if state := os.environ.get("STATE_DIRECTORY", "").partition(":")[0]:
        places.append(Path(state, f"start{quote(str(folder.absolute()), safe='')}.json"))
    return places


def _recall(folder: Path) -> LastStart | None:
    for place in _places(folder):
        with suppress(OSError, ValueError):
            return msgspec.json.decode(read_regular(place)[0], type=LastStart)
    return None


def _remember(folder: Path, start: LastStart) -> None:
    for place in _places(folder):
        with suppress(OSError):
            write_whole(place, [msgspec.json.encode(start)])


def _send(
    find: FindCluster, name: str, *, keeps_files: bool = False, leaving: bool = False
) -> None:
    from trex_paxos.listeners.source.lone_report import failed_start, send_alone

    anyio.run(send_alone, *find(), failed_start(name, keeps_files=keeps_files, leaving=leaving))
