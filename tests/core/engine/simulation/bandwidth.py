"""Links with a limited bandwidth. Each is in order, with the shipped ``Mailbox`` before a socket's
buffer. The links of one sender share its uplink evenly."""

from collections import Counter, defaultdict, deque

from tests.core.engine.simulation.options import MOMENTS_PER_S
from tests.simulator.options import SLOW_FACTOR
from trex_paxos.engine.network import Mailbox

SOCKET_BYTES = 64 << 10
"""A socket takes the next message while it holds less than this."""


class Link(Mailbox):
    def __init__(self) -> None:
        super().__init__()
        self._socket: deque[bytes] = deque()
        self._socket_bytes = 0
        """The bytes in the socket that have not passed yet."""
        self._passed_bytes = 0
        """Of the socket's first message."""

    @property
    def waiting_bytes(self) -> int:
        return self._bytes + self._socket_bytes

    def carry(self, size: int) -> list[bytes]:
        """Let ``size`` of the waiting bytes pass. Returns the messages that they complete."""
        while self._messages and self._socket_bytes < size + SOCKET_BYTES:
            self._socket.append(self._pop())
            self._socket_bytes += len(self._socket[-1])
        self._socket_bytes -= size
        self._passed_bytes += size
        passed = []
        while self._socket and len(self._socket[0]) <= self._passed_bytes:
            passed.append(self._socket.popleft())
            self._passed_bytes -= len(passed[-1])
        return passed


class Bandwidth:
    def __init__(self, bytes_per_s: int, slow_voter: int, seen: Counter[str]) -> None:
        self.slow_voter = slow_voter
        """Its link is ``SLOW_FACTOR`` times slower, in each direction. 0: there is none."""
        self._bytes_per_moment = bytes_per_s // MOMENTS_PER_S
        self._seen = seen
        self._links: defaultdict[int, defaultdict[int, Link]] = defaultdict(
            lambda: defaultdict(Link)
        )
        """By sender and receiver."""

    def send(self, sender: int, to: int, data: bytes) -> None:
        link = self._links[sender][to]
        self._seen["message waits for a link"] += link.waiting_bytes > self._bytes_per_moment
        link.put(data)

    def reset(self, voter: int) -> None:
        """Drop all that waits at ``voter``, whose process has ended."""
        self._links.pop(voter, None)

    def advance(self) -> list[tuple[int, int, bytes]]:
        """Let a moment pass. Returns the messages that have passed, with sender and receiver."""
        slow_bytes = self._bytes_per_moment // SLOW_FACTOR
        downlink = _shares(
            slow_bytes,
            {
                sender: links[self.slow_voter].waiting_bytes
                for sender, links in self._links.items()
                if self.slow_voter in links
            },
        )
        passed = []
        for sender, links in self._links.items():
            wanted = {to: link.waiting_bytes for to, link in links.items()}
            if sender in downlink:
                wanted[self.slow_voter] = downlink[sender]
            uplink = slow_bytes if sender == self.slow_voter else self._bytes_per_moment
            for to, size in _shares(uplink, wanted).items():
                passed += [(sender, to, data) for data in links[to].carry(size)]
        return passed


def _shares(total: int, wanted: dict[int, int]) -> dict[int, int]:
    """Divide ``total`` evenly. What one does not want goes to the others."""
    shares: dict[int, int] = {}
    for key in sorted(wanted, key=wanted.__getitem__):
        shares[key] = min(wanted[key], total // (len(wanted) - len(shares)))
        total -= shares[key]
    return shares
