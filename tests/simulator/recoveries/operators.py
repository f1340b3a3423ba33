"""Simulated operators, whose commands make the product's decisions on the statuses that they get.

An operator is a generator, which yields how many ticks its next step takes. It may give up at any
step, and may be in a hurry or at odds with another one.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from tests.simulator.administered import Admin
from tests.simulator.observer import Violation
from tests.simulator.recoveries.nodes import DormantVoter, salvage_of
from tests.simulator.replica import Replica
from trex_paxos.core import dormancy, recovery
from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.metadata.encoding import state_chunks
from trex_paxos.core.seed import Seed, slot_of_clock
from trex_paxos.core.snapshot import encode_snapshot
from trex_paxos.core.wire.messages import Seat, Status, VoterRequest

if TYPE_CHECKING:
    from tests.simulator.recoveries.world import RecoveryWorld

type Steps = Generator[int]
LOOKS = 30
LOOK_TICKS = 3


class Operator:
    """One person, whose commands do not reach the voters in ``unreachable``."""

    def __init__(self, world: RecoveryWorld, unreachable: Sequence[int] = ()) -> None:
        self.world, self.history = world, world.observer
        self.unreachable = unreachable
        self._awaited = 0
        """The slot that the invited voters are to copy; 0 without an invitation."""
        self._goes_back = False
        """Whether this person wants to go back, and so passes ``--go-back`` to both commands."""

    def _answering(self) -> list[DormantVoter]:
        voters = (each for each in self.world.voters.values() if each.up)
        running = (each for each in voters if each.paused_until <= self.world.now)
        return [each for each in running if each.address not in self.unreachable]

    def _count(self, command: str, why_not: str) -> None:
        words = ("works", "majority of the", "more data", "Also add", "only a copy", "removed")
        reason = next((each for each in (*words, "clock", "goes back") if each in why_not), why_not)
        self.world.counts[f"{command} refused: {reason}" if why_not else command] += 1

    # --- trex-voter recover -----------------------------------------------------------------

    def recover(self, voter: DormantVoter, seeds: Sequence[Seed], *, go_back: bool = False) -> bool:
        """Recover a stopped voter. Returns False if that is refused."""
        world, own = self.world, salvage_of(voter.disk)
        if (sources := recovery.sources_of(own, seeds, go_back=go_back)) is None:
            return False
        found = [each.status() for each in self._answering()]
        seen = (max(each.last_accepted, dormancy.dormant_slot(each)) for each in found)
        clock, last = slot_of_clock(world.wall_clock_s()), max([sources.last_slot, *seen])
        why = recovery.why_not_recover(voter.address, recovery.eras_in(own), sources, found)
        self._count("recover", why := why or recovery.why_no_slot(clock, last, 0))
        if why:
            return False

        slot = recovery.recovery_slot(clock, world.voter_ids.index(voter.address), last)
        replica = _merged(sources)
        reach = self._judge_data(replica.slot, (own, *seeds), go_back=go_back)
        state = recovery.recovered_state(replica.machine.state, slot, sources, frozenset(), 0)
        capture = replace(replica.capture(), machine=state_chunks(state))
        seat = Seat(voter.address, voter.incarnation)
        data = b"".join(recovery.recovered(capture, slot, sources, seat).encode())
        self.history.on_prepared(data, reach, (voter.address, voter.incarnation))
        voter.disk.snapshots[slot] = data
        self._goes_back = go_back
        return True

    def _judge_data(self, applied: int, seeds: Sequence[Seed], *, go_back: bool) -> int:
        """How far the chosen data goes. No source may have committed more."""
        reach = 0 if go_back else self.history.reach_of(applied)
        for seed in () if go_back else seeds:
            if self.history.reach_of(seed.slot) > reach:
                raise Violation(f"a recovery has the data up to {reach}, but {seed.name} has more")
        return reach

    # --- trex voters add --------------------------------------------------------------------

    def add(self, ids: Sequence[int], listed: Sequence[int]) -> Steps:
        """Add these voters, with a cluster file that has the voters ``listed``."""
        admin = Admin()
        try:
            for _ in range(LOOKS):
                voters = {each.address: each for each in self._answering()}
                found = [each.status() for each in voters.values()]
                new = [each for each in found if each.voter in ids]
                if len(new) == len(ids):
                    admin.open, admin = False, Admin()
                    if not self._ask(admin, voters, found, new, listed):
                        return
                    for _ in range(LOOKS):
                        yield LOOK_TICKS
                        if admin.told or self._have_copied(ids):
                            break
                yield LOOK_TICKS
        finally:
            admin.open = False

    def _have_copied(self, ids: Sequence[int]) -> bool:
        new = [each.status() for each in self._answering() if each.address in ids]
        return bool(self._awaited) and all(dormancy.has_copied(each, self._awaited) for each in new)

    def _ask(
        self,
        admin: Admin,
        voters: dict[int, DormantVoter],
        found: list[Status],
        new: list[Status],
        listed: Sequence[int],
    ) -> bool:
        """Send the next request. Returns False if the command ends instead."""
        self._awaited = 0
        if (recovered := dormancy.to_wake(found, new)) is None:
            return self._ask_the_leader(admin, voters, new)
        if why := dormancy.why_not_wake(recovered, new, found, listed, go_back=self._goes_back):
            self._count("add", why)
            return False
        held, generation = recovered.dormancy, self.history.of_slot(recovered.dormancy.slot)
        ids = dict.fromkeys((recovered.voter, *(each.voter for each in new)))
        seats = tuple(voters[each].seat for each in ids)
        generation.invited.update(ids)
        if all(dormancy.has_copied(each, held.slot) for each in new):
            self._judge_the_others(generation.reach, voters)
            generation.is_decided, learned = True, held.slot
        else:
            self._awaited, learned = held.slot, 0
        self._count("invite" if self._awaited else "wake", "")
        request = VoterRequest(1, held.had, seats, (), (learned,) * len(seats))
        voters[recovered.voter].reconfiguration.take(admin, request)
        return True

    def _judge_the_others(self, reach: int, voters: dict[int, DormantVoter]) -> None:
        """At the point of no return, no voter that answers may lead or have committed more. A
        recovery that goes back has no ``reach``, and only an operator who wants that may use it."""
        if not reach and not self._goes_back:
            raise Violation("a recovery goes back, although its operator has not agreed to that")
        for voter in voters.values():
            if voter.leadership is not None:
                raise Violation(f"a recovery is put to use, although {voter} leads")
            if self.history.reach_of(voter.state.fixed) > reach > 0:
                raise Violation(f"a recovery up to {reach} is put to use, but {voter} has more")

    def _ask_the_leader(
        self, admin: Admin, voters: dict[int, DormantVoter], new: list[Status]
    ) -> bool:
        leader = next((each for each in voters.values() if each.leadership), None)
        if leader is None or leader.state.eras is None:
            return True
        era = leader.state.eras.now
        if all(era.has(each.voter, each.incarnation) for each in new):
            return False
        if not any(map(dormancy.dormancy_of, new)):
            seats = tuple(voters[each.voter].seat for each in new)
            learned = tuple(each.fixed for each in new)
            leader.reconfiguration.take(admin, VoterRequest(1, era.slot, seats, (), learned))
            self._count("ordinary add", "")
        return True


def _merged(sources: recovery.Sources) -> Replica:
    """The state of the chosen data."""
    base, values = sources.merged.newest.snapshot, sources.merged.values
    replica = Replica("a recovery", None)
    fields = (base.slot, base.chain, base.genesis, base.sessions, [base.machine], base.eras)
    replica.restore(b"".join(encode_snapshot(*fields)))
    if values:
        chains = chain_run(base.chain, base.slot + 1, values)
        list(replica.apply(FixedRun(base.slot + 1, base.chain, values, chains)))
    return replica
