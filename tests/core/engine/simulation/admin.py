"""The person who changes the voters: one change at a time, repeated until its outcome is known."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.core.engine.simulation.host import Host
from tests.core.engine.simulation.judge import Request

if TYPE_CHECKING:
    from tests.core.engine.simulation.world import World

IDS = frozenset(range(1, 8))


@dataclass
class Change:
    kind: str
    add: set[int]
    remove: set[int]
    must_finish: bool = False
    """True if a disk is lost, or a request may still take effect."""
    host: Host | None = None
    request: Request | None = None


class Admin:
    def __init__(self, world: World) -> None:
        self.voters = set(world.hosts)
        self.change: Change | None = None
        self._world = world

    def begin(self) -> None:
        world, voters = self._world, self.voters
        if self.change or not world.judge.applied:  # a founding needs all its disks
            return
        spare = world.hosts.keys() - voters
        change = self.change = self._move() if world.options.is_moving else self._any_change(spare)
        if change is None:
            return
        for voter in spare - change.add:
            del world.hosts[voter]
        for voter in change.add - spare:
            world.install(voter, voters, joining=True)
            world.network.echo(voter, 60, "message for an earlier disk")
        for voter in change.remove:
            world.hosts[voter].may_be_removed = True

    def _any_change(self, spare: set[int]) -> Change:
        random, voters = self._world.random, self.voters
        old = random.choice(sorted(voters))
        new = random.choice(sorted(spare or IDS - voters))
        changes = [Change("voter swapped", {new}, {old})]
        if len(voters) < 5:
            changes.append(Change("voter added", {new}, set()))
        if len(voters) > 1:
            changes.append(Change("voter removed", set(), {old}))
        if len(voters) > 2:
            changes += 2 * [Change("disk replaced", {old}, set(), must_finish=True)]
        return random.choice(changes)

    def _move(self) -> Change | None:
        """Swap the oldest running voters for ones with unused ids, while there are some."""
        world = self._world
        old = [voter for voter in sorted(self.voters) if world.hosts[voter] is not world.absent]
        new = [voter for voter in sorted(IDS) if voter > max(self.voters)]
        count = min(world.random.randint(1, len(old)), len(new))
        return Change("voters moved", set(new[:count]), set(old[:count])) if count else None

    def run(self) -> None:
        change = self.change
        if change is None:
            return
        if change.request is None:
            self._ask(change)
        elif answer := change.request.answer:
            change.request = None
            if answer.error is None:
                self._finish(change)
            elif answer.error.ran is None:
                change.must_finish = True
            elif not change.must_finish:
                self.change = None  # if it runs after all, the voters are not as expected
        elif change.host.engine is None:
            change.request, change.must_finish = None, True

    def _ask(self, change: Change) -> None:
        host = self._world.hosts[self._world.random.choice(sorted(self.voters | change.add))]
        if host.is_awake:
            number = host.engine.change_voters(add=change.add, remove=change.remove)
            change.host, change.request = host, host.expect(number, Request("change"))

    def _finish(self, change: Change) -> None:
        world = self._world
        self.voters = (self.voters - change.remove) | change.add
        self.change = None
        world.seen[change.kind] += 1
        if change.host.engine is not None:
            status = change.host.engine.status()
            assert set(status.voters) == self.voters, f"the voters are not {self.voters}: {status}"
        for voter in change.remove:
            if world.options.is_moving or world.chance(0.6):  # else it may be added again
                del world.hosts[voter]
