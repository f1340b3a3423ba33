"""A storage that keeps the caller's duties, and no more."""

from collections import Counter
from collections.abc import Iterator
from random import Random

from trex_paxos.engine import EngineWrite


class Disk:
    def __init__(self, records: list[bytes], random: Random, seen: Counter[str]) -> None:
        self._random = random
        self._seen = seen
        self._versions = [records]
        """All that a power cut may leave. The first is durable, and the last is readable."""

    @property
    def size(self) -> int:
        return sum(map(len, self._versions[-1]))

    @property
    def durable(self) -> list[bytes]:
        return self._versions[0]

    @property
    def unsynced(self) -> int:
        """The number of appended records and replacements that are readable, but not durable."""
        return len(self._versions) - 1

    def load(self) -> list[bytes]:
        self._seen["start from records that are not durable"] += self.unsynced > 0
        return self._versions[-1]

    def write(self, write: EngineWrite) -> Iterator[None]:
        """Do ``write`` in steps. A crash may come at each ``yield``."""
        if write.replaces:
            self._versions.append(write.records)
        else:
            for record in write.records:
                self._versions.append([*self._versions[-1], record])
        yield
        del self._versions[:-1]
        yield

    def cut_power(self) -> None:
        last = self.unsynced
        kept = self._random.choice((last // 2, self._random.randint(0, last)))
        self._seen["readable records lost"] += kept < last
        self._seen["write partly kept"] += 0 < kept < last
        self._versions = [self._versions[kept]]
