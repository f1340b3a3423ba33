"""A network that loses, repeats, delays and reorders. Its addresses are the ids of voters, so a
message also reaches later starts and disks. Some seeds limit its ``bandwidth``."""

import zlib
from collections import Counter, defaultdict
from random import Random

from tests.core.engine.simulation.bandwidth import Bandwidth
from tests.core.engine.simulation.options import Options
from trex_paxos.engine import MESSAGE_BYTES_MAX

KEPT_MAX = 200


class Network:
    def __init__(self, options: Options, random: Random, seen: Counter[str]) -> None:
        self.is_healed = False
        self.cuts: set[tuple[int, int]] = set()
        self.checksum = 0
        """Of all messages, to compare two runs."""
        self.bandwidth = Bandwidth(options.link_bytes_per_s, options.slow_voter, seen)
        self._options = options
        self._random = random
        self._seen = seen
        self._now = 0
        self._flying: defaultdict[int, list[tuple[int, bytes]]] = defaultdict(list)
        self._kept: defaultdict[int, list[bytes]] = defaultdict(list)
        """A sample of the messages to each voter."""

    def send(self, sender: int, to: int, data: bytes) -> None:
        assert len(data) <= MESSAGE_BYTES_MAX, f"a message has {len(data)} bytes"
        self._seen["message near the limit"] += len(data) > 1 << 20
        self.checksum = zlib.adler32(data[:200], self.checksum)
        if self._options.link_bytes_per_s and not self.is_healed:
            self.bandwidth.send(sender, to, data)
        else:
            self._transmit(sender, to, data)

    def _transmit(self, sender: int, to: int, data: bytes) -> None:
        options, random = self._options, self._random
        if self.is_healed:
            self._fly(to, data, 1)
            return
        kept = self._kept[to]
        kept.append(data)
        if len(kept) > KEPT_MAX:
            del kept[random.randrange(KEPT_MAX)]
        if (sender, to) in self.cuts:
            self._seen["message cut off"] += 1
        elif random.random() < options.loss:
            self._seen["message lost"] += 1
        else:
            self._fly(to, data, options.delay)
            if random.random() < options.repeats:
                self._seen["message repeated"] += 1
                self._fly(to, data, random.choice((2, 20, 400)))

    def old_messages(self, to: int, count: int) -> list[bytes]:
        kept = self._kept[to]
        return self._random.sample(kept, min(count, len(kept)))

    def echo(self, to: int, count: int, fault: str) -> None:
        """Deliver old messages, which may have been lost or delivered before."""
        for data in self.old_messages(to, count):
            self._seen[fault] += 1
            self._fly(to, data, 40)

    def advance(self) -> list[tuple[int, bytes]]:
        """Let a moment pass, and return the messages that arrive."""
        for sender, to, data in self.bandwidth.advance():
            self._transmit(sender, to, data)
        self._now += 1
        return self._flying.pop(self._now, [])

    def _fly(self, to: int, data: bytes, delay_max: int) -> None:
        self._flying[self._now + self._random.randint(1, delay_max)].append((to, data))
