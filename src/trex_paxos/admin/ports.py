"""Finding and reserving free ports on this machine."""

from __future__ import annotations

import random
import socket
from itertools import product
from typing import Final

from trex_paxos.core.addresses import is_loopback
from trex_paxos.runtime.net.sockets import interfaces, socket_for

PORTS_FIRST: Final = 10_240
"""The lowest port used, which is above the well-known ports."""
PORTS_LAST: Final = 32_000
"""The highest port used, which is below the ports that the kernel gives to outgoing connections."""
BLOCK_PORTS: Final = 32
"""The number of ports in a block: one reserves the block, each of seven voters needs three, and the
stream needs two.
"""
PORTS_A_VOTER: Final = 3


class PortBlock:
    """A reserved block of consecutive loopback ports. Open blocks on one machine never overlap.

    The first port stays bound while the block is open, which reserves the block. The other ports
    are checked to be free for TCP and UDP. Raises ``OSError`` if there is no free block.
    """

    def __init__(self) -> None:
        addresses = [each for _, each in interfaces() if is_loopback(each)]
        blocks = list(range(PORTS_FIRST, PORTS_LAST, BLOCK_PORTS))
        random.shuffle(blocks)
        # The port of a closed connection stays in use for a minute, but a voter can bind that port.
        # A block with such a port is the second choice. It must be allowed, because quick tests use
        # up all other blocks in less than a minute.
        for reuses, base in product((False, True), blocks):
            guard = socket.socket()
            try:
                guard.bind(("127.0.0.1", base))
                for address, port in product(addresses, range(base + 1, base + BLOCK_PORTS)):
                    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                        with socket_for(address, kind) as probe:
                            if reuses and kind == socket.SOCK_STREAM:
                                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                            probe.bind((address, port))
            except OSError:
                guard.close()
                continue
            self._guard = guard
            self.ports: tuple[int, ...] = tuple(range(base + 1, base + BLOCK_PORTS))
            return
        raise OSError(
            f"This machine has no {BLOCK_PORTS} free ports in a row between {PORTS_FIRST} and "
            f"{PORTS_LAST}. Stop some of the programs that use them"
        )

    def close(self) -> None:
        """Release the ports."""
        self._guard.close()
