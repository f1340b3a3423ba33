"""Simulated operators that change the voters during faults. Each retries one command until done.

No requested change may leave the cluster without a majority of intact disks. Whether those voters
are reachable at the time is left to chance.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from tests.simulator.options import TICK_US
from trex_paxos.core.eras import era_value
from trex_paxos.core.paxos.state import Leader, Propose
from trex_paxos.core.wire.messages import VOTERS_MAX, EraChange, Kind, Seat, Value

if TYPE_CHECKING:
    from tests.simulator.voter import Voter
    from tests.simulator.world import World

CHANGES = ("replace", "replace_by_another", "replace_all", "add", "remove", "take_back", "move")
TRIES = 60
AGAIN_TICKS = 6


class Operator:
    """One command that adds some voters and removes others."""

    def __init__(self, world: World, command: str) -> None:
        self.world = world
        self.command = command
        self.tries = TRIES
        self.ids = [voter for voter, _ in sorted(world.observer.reigns[-1].disks)]
        self.coming, self.going = getattr(self, f"_{command}")()
        world.counts[f"asked_to_{command}"] += 1
        world.operators += 1
        self.on_time(None, None)

    # --- the requested change: (added, removed) ---------------------------------------------

    def _replace(self) -> tuple[Sequence[int], Sequence[int]]:
        """The same voter on a new disk: one that lost its disk, or else one that can afford to."""
        voter = self.world.voters[self._worst()]
        if voter.disk_is_whole and (voter.address, voter.incarnation) in self._disks():
            if not self.world.may_lose_its_disk(voter):
                return (), ()
            voter.wipe()
        elif not voter.disk_is_whole:
            voter.wipe()
        return (voter.address,), ()

    def _replace_by_another(self) -> tuple[Sequence[int], Sequence[int]]:
        return (self.world.add_voter(),), (self._worst(),)

    def _replace_all(self) -> tuple[Sequence[int], Sequence[int]]:
        return [self.world.add_voter() for _ in self.ids], self.ids

    def _add(self) -> tuple[Sequence[int], Sequence[int]]:
        return [self.world.add_voter() for _ in range(min(2, VOTERS_MAX - len(self.ids)))], ()

    def _remove(self) -> tuple[Sequence[int], Sequence[int]]:
        return (), self.world.rng.sample(self.ids, min(2, len(self.ids) - 1))

    def _take_back(self) -> tuple[Sequence[int], Sequence[int]]:
        """Add a voter that was removed or never had a seat, with its existing disk."""
        without = [i for i in self.world.voter_ids if i not in self.ids]
        return without[:1], ()

    def _move(self) -> tuple[Sequence[int], Sequence[int]]:
        """No voter is added or removed; one changes its address."""
        return (), ()

    def _disks(self) -> frozenset[tuple[int, int]]:
        return self.world.observer.reigns[-1].disks

    def _worst(self) -> int:
        """A voter whose disk is lost; any, if there is none."""
        lost = [
            voter for voter, disk in sorted(self._disks()) if not self.world.is_whole((voter, disk))
        ]
        return self.world.rng.choice(lost or self.ids)

    # --- until it is done -------------------------------------------------------------------

    def on_time(self, _: object, __: object) -> None:
        """Ask the current leader, unless the change is done."""
        world = self.world
        self.tries -= 1
        if world.healed or not self.tries:
            world.operators -= 1
            return
        if self._is_done():
            world.operators -= 1
            world.counts[f"voters_{self.command}"] += 1
            for voter in self.going:
                if world.random() < 0.5:
                    world.take_away(world.voters[voter])
            return
        leader = world.leader()
        if leader is not None and leader.paused_until <= world.now:
            self._ask(leader)
        world.push(AGAIN_TICKS * TICK_US, None, self.on_time, None, None)

    def _is_done(self) -> bool:
        """Has the new era fixed its first slot?"""
        world, reign = self.world, self.world.observer.reigns[-1]
        come = {(voter, world.voters[voter].incarnation) for voter in self.coming}
        gone = {voter for voter, _ in reign.disks}.isdisjoint(self.going)
        asked = self.tries < TRIES - 1 or self.command != "move"
        return asked and gone and come <= reign.disks and len(world.observer.log) >= reign.first

    def _ask(self, leader: Voter) -> None:
        world, role, eras = self.world, leader.state.role, leader.state.eras
        if not isinstance(role, Leader) or eras is None:
            return
        if eras.coming is not None and world.random() < 0.8:
            return  # at times two ask at once: then one of them changes nothing
        seats = {seat.id: seat for seat in eras.now.seats if seat.id not in self.going}
        seats.update((i, Seat(i, world.voters[i].incarnation)) for i in self.coming)
        if self.command == "move":
            first = min(seats)
            seats[first] = Seat(first, seats[first].incarnation, host=f"at-{world.now}")
        change = EraChange(eras.now.slot, tuple(seats[i] for i in sorted(seats)))
        if 0 < len(seats) <= VOTERS_MAX and world.may_vote(change):
            value = Value(Kind.ERA, role.ballot, world.now // 1000)
            leader.step(Propose((era_value(change, value),)))
