"""What a tool learns by asking one voter."""

from __future__ import annotations

import msgspec

from trex_paxos.core.wire.messages import Status
from trex_paxos.health.evidence.majority import Silence


class Reply(msgspec.Struct, frozen=True):
    """A voter's reply over TCP, after ``took_ms``.

    If ``status`` is None, ``why`` is the reason. ``archive`` says where and why the voter's archive
    (the process that serves catch-up) did not answer; "" if it answered or was not asked.
    """

    voter: int
    status: Status | None
    took_ms: int
    why: str = ""
    archive: str = ""
    silence: Silence = "unknown"
    address: str = ""
    error: str = ""
    """The whole error, of which ``why`` is the reason."""
    listen_host: str = ""
    """The one address on which the cluster file tells the voter to listen, if not its host."""
