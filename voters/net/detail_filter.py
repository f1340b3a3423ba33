"""A kernel socket filter that stops voters from being woken by each other's monitoring heartbeats.

These extra heartbeats, called *details*, are meant for monitors such as the dashboard. They are
sent to the repair port, on which voters also listen. Without the filter, a voter would wake up
about 17 times a second just to decrypt and drop one.
"""

from __future__ import annotations

import socket
import struct
from array import array
from contextlib import suppress
from typing import Final

from trex_paxos.core.wire.frames import HEADER_BYTES
from trex_paxos.runtime.system.portable import IS_LINUX

PASSES_ONE_IN: Final = 16
"""Some details pass, because a voter that hears nothing takes the group for broken."""

_SO_ATTACH_FILTER: Final = 26
_UDP_BYTES: Final = 8
"""The filter sees the header of UDP before the frame. ``core.wire.frames`` has the offsets."""
_SENDER_AT: Final = _UDP_BYTES + 20
_COUNTER_END_AT: Final = _UDP_BYTES + 51
_PROGRAM: Final = (
    # Classic BPF: the operation, the steps to skip if true and if false, and the operand.
    (0x80, 0, 0, 0),  # load the length
    (0x35, 0, 4, _UDP_BYTES + HEADER_BYTES),  # too short: pass, so that it is counted
    (0x28, 0, 0, _SENDER_AT),  # load the sender
    (0x15, 2, 0, 0),  # a listener: pass
    (0x30, 0, 0, _COUNTER_END_AT),  # load the counter's last byte
    (0x45, 1, 0, PASSES_ONE_IN - 1),  # no multiple: drop
    (0x06, 0, 0, 0xFFFF),  # pass
    (0x06, 0, 0, 0),  # drop
)


def drop_most_details(sock: socket.socket) -> None:
    """Have the kernel drop most of what voters send to ``sock``, if it can."""
    if IS_LINUX:
        code = array("B", b"".join(struct.pack("HBBI", *step) for step in _PROGRAM))
        program = struct.pack("HP", len(_PROGRAM), code.buffer_info()[0])
        with suppress(OSError):  # the filter only saves time
            sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)
