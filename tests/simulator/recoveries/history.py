"""The observer of a cluster that is recovered: it keeps one log for each generation.

Within a generation, all checks of :class:`Observer` apply. It works out by itself, from what is
committed, when a generation is established.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Any

from tests.simulator.observer import Observer, Reign, Violation
from tests.simulator.replica import Replica
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.paxos.state import State
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.wire.messages import PeerMessage


class Shifted:
    """A list whose first ``gap`` items do not exist."""

    def __init__(self, gap: int, *items: Any) -> None:
        self._gap, self._items = gap, list(items)
        self.append = self._items.append

    def __len__(self) -> int:
        return self._gap + len(self._items)

    def __getitem__(self, index: int) -> Any:
        if 0 <= index < self._gap:
            raise Violation(f"number {index} is used, but its generation begins at {self._gap}")
        return self._items[index - self._gap if index >= 0 else index]


@dataclass(eq=False)
class Generation:
    """The log from one recovery on, or from the cluster's start."""

    slot: int
    era: int
    """The number of its first era."""
    log: Shifted
    chains: Shifted
    reigns: Shifted
    changed: int = 0
    reach: int = 0
    """The last slot of the data that was recovered."""
    snapshot: bytes = b""
    woke: float = math.inf
    """The slot whose commit has established it."""
    invited: set[int] = field(default_factory=set)
    """The voters that an admin has asked to add while it was dormant."""
    is_decided: bool = False
    """True once an admin has asked for their seats."""

    @property
    def is_established(self) -> bool:
        """Whether its first change of voters has taken effect."""
        return self.woke < math.inf

    def __str__(self) -> str:
        return f"the generation at slot {self.slot}"


class Chains:
    """The chain at any slot of any generation."""

    def __init__(self, history: History) -> None:
        self._history = history

    def __len__(self) -> int:
        return len(self._history.current.chains)

    def __getitem__(self, slot: int) -> bytes:
        history = self._history
        return (history.current if slot == -1 else history.of_slot(slot)).chains[slot]

    def append(self, chain: bytes) -> None:
        """Extend the generation that is being checked."""
        self._history.current.chains.append(chain)


class History(Observer):
    """The inherited checks see the generation ``current``, which each entry point chooses."""

    def __init__(self, chain_start: bytes, clock: Callable[[], int]) -> None:
        super().__init__(chain_start, clock)
        first = Generation(0, 0, Shifted(0), Shifted(0, chain_start), Shifted(0), woke=0)
        self.generations = [first]
        self.current = first
        self.chains = Chains(self)
        self.listed: Collection[int] = ()
        """The voters of the cluster file."""
        self.floor = 0
        """No generation below this slot may commit any more."""
        self._enter(first)

    def _enter(self, generation: Generation) -> None:
        self.current.changed = self.changed
        self.current, self.changed = generation, generation.changed
        self.log, self.reigns = generation.log, generation.reigns

    def of_slot(self, slot: int) -> Generation:
        """The generation to which ``slot`` belongs."""
        return next(each for each in reversed(self.generations) if each.slot <= slot)

    @property
    def highest(self) -> Generation:
        """The highest generation that was ever established."""
        return next(each for each in reversed(self.generations) if each.is_established)

    def reach_of(self, fixed: int) -> int:
        """How far the data of a voter goes that has committed ``fixed``."""
        generation = self.of_slot(fixed)
        return generation.reach if fixed < generation.woke else fixed

    def on_prepared(self, data: bytes, reach: int, disk: tuple[int, int]) -> Generation:
        """``recover`` has made the snapshot ``data`` for ``disk``, from data up to ``reach``."""
        snapshot = decode_snapshot(data)
        slot, era = snapshot.slot, snapshot.eras.now
        below = self.of_slot(slot)
        if slot <= len(below.log):
            raise Violation(f"a recovery takes slot {slot}, which {below} has used")
        if any((each.slot < slot) != (each.era < era.number) for each in self.generations):
            raise Violation(f"the era {era.number} is out of order with its slot {slot}")
        reign = Reign(slot + 1, frozenset([disk]), self._bit(disk))
        lists = Shifted(slot), Shifted(slot, snapshot.chain), Shifted(era.number, reign)
        generation = Generation(slot, era.number, *lists, era.slot, reach, data)
        self.generations.insert(self.generations.index(below) + 1, generation)
        self.snapshots[slot] = data
        return generation

    def require_established(self, node: object, slot: int) -> None:
        """``node`` is no voter, and has got ``slot``."""
        if not (generation := self.of_slot(slot)).is_established:
            raise Violation(f"{node} gets slot {slot} of {generation}, which is dormant")

    # --- the inherited checks, each in its generation ---------------------------------------

    def era_of(self, slot: int) -> int:
        """The number of the era that ``slot`` belongs to."""
        numbers = range(self.current.era, len(self.reigns))
        return max(number for number in numbers if self.reigns[number].first <= slot)

    def on_known(self, node: object, run: FixedRun) -> None:
        """Also checks that only voters know the slots of a dormant generation."""
        self._enter(self.of_slot(run.first))
        super().on_known(node, run)
        if not hasattr(node, "disk"):
            self.require_established(node, run.last)

    def _first_fixed(self, node: object, slot: int, value: bytes) -> None:
        generation = self.current
        if generation.slot < self.floor:
            raise Violation(f"{node} commits slot {slot}, below the generation at {self.floor}")
        super()._first_fixed(node, slot, value)
        has_changed = self.changed > generation.slot and slot + 1 >= self.reigns[-1].first
        if has_changed and not generation.is_established:
            self._establish(generation, slot)

    def _establish(self, generation: Generation, slot: int) -> None:
        disks = self.reigns[-1].disks
        if not generation.is_decided:
            raise Violation(f"{generation} is established, although no admin has asked for it")
        if 2 * len({voter for voter, _ in disks} & set(self.listed)) <= len(self.listed):
            raise Violation(f"{generation} is established by the minority {sorted(disks)}")
        generation.woke = slot

    def on_recovered(self, voter: int, state: State) -> None:
        """``voter`` restarted with ``state`` read from its disk."""
        self._enter(self.of_slot(state.fixed))
        super().on_recovered(voter, state)

    def on_send(self, voter: int, boot: int, message: PeerMessage) -> None:
        """``voter`` sends ``message``."""
        if (ballot := getattr(message, "ballot", None)) is not None:
            self._enter(next(each for each in self.generations[::-1] if each.era <= ballot.era))
        super().on_send(voter, boot, message)

    def on_applied(self, node: object, slot: int, result: bytes) -> None:
        """``node`` applied the command of ``slot``."""
        self._enter(self.of_slot(slot))
        super().on_applied(node, slot, result)

    def on_answer(self, client: object, command: tuple[int, int], slot: int, body: bytes) -> None:
        """Also checks that a dormant generation acknowledges nothing."""
        self.require_established(client, slot)
        super().on_answer(client, command, slot, body)

    def on_snapshot(self, node: object, slot: int, data: bytes) -> None:
        """Also checks that a dormant generation reaches only the voters that an admin has named."""
        super().on_snapshot(node, slot, data)
        if node.address not in self.of_slot(slot).invited:
            self.require_established(node, slot)

    def replay(self, slot: int) -> bytes:
        """The snapshot at ``slot``, computed from its generation's first one."""
        generation, replica = self.of_slot(slot), Replica("the replay", None)
        if generation.snapshot:
            replica.restore(generation.snapshot)
        log, chains = generation.log, generation.chains
        for at in range(generation.slot, slot):
            list(replica.apply(FixedRun(at + 1, chains[at], (log[at],), (chains[at + 1],))))
        return replica.snapshot(chains[slot])
