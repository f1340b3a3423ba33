"""Sends a listener's state to its HTTP child process when the child cannot get it from a voter.

The state is written to the child's standard input instead of a file, so this works even if the disk
is full. It is sent as a snapshot, split into lines of base64 that each start with STATE_MARK. A
line that contains only STATE_MARK ends the snapshot.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from typing import Final

from trex_paxos.listeners.replica import ListenerReplica
from trex_paxos.runtime.processes.supervisor import Supervisor

STATE_MARK: Final = b"#"
LINE_BYTES: Final = 32 << 10
"""Bytes of the snapshot in one line."""


class StateSender:
    """Sends the state of ``replica`` to the HTTP process."""

    def __init__(self, replica: ListenerReplica) -> None:
        self._replica = replica
        self._seen_slot = 0
        self._sent_slot = 0

    def send_if_needed(self, child: Supervisor, *, child_waits: bool) -> None:
        """Call this regularly. ``child_waits`` says that the child runs, but has not caught up."""
        replica = self._replica
        slot = replica.view.applied
        is_catching_up = slot != self._seen_slot
        self._seen_slot = slot
        if not child_waits:
            self._sent_slot = 0  # the next child begins with nothing
            return
        has_voters = replica.view.confirmed and not replica.catching_up.trouble
        if has_voters or is_catching_up or slot == self._sent_slot or not child.takes_reports:
            return
        if snapshot := replica.capture():
            child.report(_as_lines(snapshot))
            self._sent_slot = slot


def _as_lines(snapshot: bytes) -> bytes:
    parts = [snapshot[at : at + LINE_BYTES] for at in range(0, len(snapshot), LINE_BYTES)]
    return b"".join(STATE_MARK + b64encode(part) + b"\n" for part in (*parts, b""))


class StateReceiver:
    """Puts the lines of a :class:`StateSender` together."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []

    def take(self, line: bytes, replica: ListenerReplica) -> None:
        """Take a line that begins with the mark. The last line gives ``replica`` the state."""
        if line != STATE_MARK:
            self._parts.append(b64decode(line.removeprefix(STATE_MARK)))
            return
        snapshot = b"".join(self._parts)
        self._parts.clear()
        replica.adopt(snapshot)
