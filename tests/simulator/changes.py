"""Named schedules for changes of voters: what must hold before, at and after the end of an era.

As in ``schedules``, each takes a ``core`` and runs its history with ``table``. An era starts
``eras.ERA_SLOTS`` slots after its change.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from types import ModuleType
from typing import Final

from tests.simulator.table import Table, begin, expect, of
from trex_paxos.core import eras
from trex_paxos.core.paxos.state import Candidate, Catchup, Follower, Learn, Receive
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Accept,
    Accepted,
    Ballot,
    ChainReport,
    HandOver,
    Heartbeat,
    Prepare,
    Refused,
)

SETTLE_TICKS = 40


def _voters(table: Table) -> tuple[int, ...]:
    """The voters of the next slot."""
    reign = table.observer.reigns[table.observer.era_of(len(table.observer.log) + 1)]
    return tuple(sorted(voter for voter, _ in reign.disks))


def _leader(table: Table, among: Collection[int] | None = None) -> int:
    """The one voter that leads, and has a seat."""
    for _ in range(SETTLE_TICKS):
        found = [v for v in table.leaders if among is None or v in among]
        if len(found) == 1:
            return found[0]
        table.settle(among, ticks=2)
    expect(False, f"nobody leads, or two: {table.describe()}")
    return 0


def _change(table: Table, *voters: int, among: Collection[int] | None = None) -> int:
    """Ask the leader to change to these voters, until it takes effect. Returns the new leader."""
    slot = table.change(_leader(table, among), *voters)
    for _ in range(SETTLE_TICKS):
        table.settle(among, ticks=2)
        if len(table.observer.log) >= slot + eras.ERA_SLOTS - 1 and _voters(table) == voters:
            break
    expect(_voters(table) == voters, f"{voters} vote, not {_voters(table)}: {table.describe()}")
    leader = _leader(table, among)
    expect(leader in voters, f"voter {leader} has no seat, and leads")
    return leader


def _commands(table: Table) -> list[str]:
    return [name for name in table.names() if name != "-"]


def _role(table: Table, voter: int) -> object:
    return table.seats[voter].state.role


def voters_come_and_go(core: ModuleType, check_steps: bool = True) -> None:
    """From 3 voters to 5, to 7, to 3, and to three others at once: each time somebody leads, and no
    command is lost."""
    table = begin(core=core, check_steps=check_steps)
    table.join(4, 5, 6, 7, 8, 9, 10)
    names = []
    for n, voters in enumerate(((1, 2, 3, 4, 5), (1, 2, 3, 4, 5, 6, 7), (1, 2, 3), (8, 9, 10))):
        names += [f"before {n}", f"after {n}"]
        table.propose(_leader(table), f"before {n}")
        table.propose(_change(table, *voters), f"after {n}")
    table.settle(ticks=SETTLE_TICKS)
    table.expect_converged()
    expect(_commands(table) == names, f"all commands, in order: {_commands(table)}")


def crash_in_every_change(core: ModuleType, check_steps: bool = True) -> None:
    """A voter, an old one or the new one, crashes when its k-th record of a change is durable."""
    for victim in (1, 2, 3, 4):
        for k in (1, 2, 3, 5, 8, 9, 10, 11, 12):
            table = begin(core=core, check_steps=check_steps)
            table.join(4)
            table.settle(ticks=SETTLE_TICKS)
            table.seats[victim].crash_after = k
            table.propose(1, "a")
            table.change(1, 1, 2, 4)
            for _ in range(6):
                table.settle(ticks=6)
                if not table.seats[victim].up:
                    table.start(victim)
            table.seats[victim].crash_after = None
            leader = _leader(table)
            if len(table.observer.reigns) == 1:  # nobody else ever saw it
                leader = _change(table, 1, 2, 4)
            table.propose(leader, "b")
            table.settle(ticks=SETTLE_TICKS)
            table.expect_converged()
            expect(_commands(table)[-1:] == ["b"], f"it goes on: {_commands(table)}")


def new_disk_gets_the_seat(core: ModuleType, check_steps: bool = True) -> None:
    """A wiped voter is replaced by itself. It is wiped again before, during and after its change.
    Finally the first disk comes back: it learns, but its votes never count."""
    for again in ("", "before", "in", "after"):
        table = begin(core=core, check_steps=check_steps)
        table.propose(1, "a")
        table.settle(ticks=2)
        first = table.wipe(3)
        if again == "before":
            table.settle(ticks=2)
            table.wipe(3)
        table.settle(ticks=SETTLE_TICKS)
        table.expect_converged()
        if again == "in":
            table.change(_leader(table), 1, 2, 3)
            table.wipe(3)
            table.settle(ticks=SETTLE_TICKS)
        else:
            _change(table, 1, 2, 3)
        if again == "after":
            table.wipe(3)
            table.settle(ticks=SETTLE_TICKS)
        if again in ("in", "after"):
            _change(table, 1, 2, 3)
        table.crash(2)
        table.propose(_leader(table, (1, 3)), "b")
        table.settle((1, 3), ticks=4)
        expect(_commands(table) == ["a", "b"], f"the new disk votes: {_commands(table)}")
        table.swap(3, first)
        table.settle((1, 3), ticks=SETTLE_TICKS)
        table.expect_converged((1, 3))
        for leader in table.leaders:
            table.propose(leader, "c")
        table.settle((1, 3), ticks=SETTLE_TICKS)
        expect(_commands(table) == ["a", "b"], "the old disk has no vote")
        expect(not table.leaders, f"and nobody leads by it: {table.describe()}")


def leader_gives_up_its_seat(core: ModuleType, check_steps: bool = True) -> None:
    """The leader proposes its own removal. It fills its era and stops sending, and another voter
    soon leads."""
    table = begin(core=core, check_steps=check_steps)
    leader = _change(table, 2, 3)
    expect(isinstance(_role(table, 1), Follower), "it follows, and learns")
    promised = table.seats[1].state.promised
    table.propose(leader, "a")
    table.settle(ticks=SETTLE_TICKS)
    table.expect_converged()
    expect(table.seats[1].state.promised == promised, "it promises nothing any more")


def leader_dies_in_a_change(core: ModuleType, check_steps: bool = True) -> None:
    """123 to 234, and the leader dies at various points: the change is unseen, seen by one voter,
    or fixed; the era's last slot is fixed and only the leader knows; all are in the new era. The
    others finish the change and continue."""
    for moment in ("unseen", "seen", "fixed", "last", "over"):
        table = begin(core=core, check_steps=check_steps)
        table.join(4)
        table.settle(ticks=SETTLE_TICKS)
        slot = table.change(1, 2, 3, 4)
        border = slot + eras.ERA_SLOTS
        if moment == "seen":
            table.deliver(of(Accept, target=2))
        if moment == "fixed":
            table.deliver(of(Accept, target=2))
            table.deliver(of(Accepted, target=1))
        if moment in ("last", "over"):
            _lead_to(table, border)
            expect(isinstance(_role(table, 1), Follower), "and has no seat beyond")
        if moment == "over":
            table.run()
        table.crash(1)
        table.drop()
        rest = (2, 3, 4)
        table.settle(rest, ticks=SETTLE_TICKS)
        begun = len(table.observer.reigns) > 1
        expect(begun == (moment != "unseen"), f"{moment}: {table.describe()}")
        table.propose(_leader(table, rest), "a")
        table.settle(rest, ticks=SETTLE_TICKS)
        table.expect_converged(rest)
        expect(_commands(table) == ["a"], "they go on")


def voter_is_not_bound_too_early(core: ModuleType, check_steps: bool = True) -> None:
    """123 to 124. Only the leader enters the new era. It starts an election there, the others
    receive that, and it dies. They have promised nothing in the new era, so they can finish
    theirs."""
    table = begin(core=core, check_steps=check_steps)
    table.join(4)
    table.settle(ticks=SETTLE_TICKS)
    border = table.change(1, 1, 2, 4) + eras.ERA_SLOTS
    _lead_to(table, border)
    expect(isinstance(_role(table, 1), Candidate), "the leader stands at once")
    expect(table.seats[2].fixed < border - 1, "the others do not know that their era is over")
    expect(table.deliver(of(Prepare, source=1, target=2)) > 0, "they hear that it stands")
    table.drop()
    table.crash(1)
    rest = (2, 3, 4)
    table.settle(rest, ticks=SETTLE_TICKS)
    table.propose(_leader(table, (2, 4)), "a")
    table.settle(rest, ticks=SETTLE_TICKS)
    table.expect_converged(rest)


def _lead_to(table: Table, border: int) -> None:
    """Voter 1 leads until it alone knows that all slots before ``border`` are fixed."""
    for _ in range(4 * SETTLE_TICKS):
        if table.seats[1].fixed == border - 1:
            return
        if not table.deliver(of(Accept, Accepted)):
            table.tick(1)
    expect(False, f"voter 1 is not at the border: {table.describe()}")


def any_other_dies_in_a_change(core: ModuleType, check_steps: bool = True) -> None:
    """123 to 124: the removed voter or the new one dies before, during or after the change."""
    for victim in (3, 4):
        for moment in ("before", "in", "after"):
            table = begin(core=core, check_steps=check_steps)
            table.join(4)
            table.settle(ticks=SETTLE_TICKS)
            if moment == "before":
                table.crash(victim)
            table.change(1, 1, 2, 4)
            if moment == "in":
                table.deliver()
                table.crash(victim)
            table.settle(ticks=SETTLE_TICKS)
            table.crash(victim)
            table.propose(_leader(table), "a")
            table.settle(ticks=4)
            expect(_commands(table) == ["a"], f"{victim} died {moment} it: {table.describe()}")
            table.start(victim)
            table.settle(ticks=SETTLE_TICKS)
            table.expect_converged()


def sleeper_disturbs_nobody(core: ModuleType, check_steps: bool = True) -> None:
    """A voter is cut off before its removal, misses three eras and returns. No ballot rises, no
    leader steps down, and it learns by itself that it has no vote."""
    table = begin(core=core, check_steps=check_steps)
    table.join(4, 5)
    rest = (1, 2, 4, 5)
    for voters in ((1, 2, 4), (2, 4, 5), (1, 4, 5)):
        _change(table, *voters, among=rest)
        table.tick(3, times=20)
        table.drop(of(source=3))
    leader = _leader(table)
    ballot = table.seats[leader].state.promised
    for _ in range(SETTLE_TICKS):
        table.tick(3)  # it is heard before it hears anybody
        table.run()
        table.settle(ticks=1)
    table.expect_converged()
    expect(table.leaders == [leader], f"voter {leader} leads on: {table.describe()}")
    expect(table.seats[leader].state.promised == ballot, "under its ballot")
    expect(isinstance(_role(table, 3), Follower), "the sleeper learns")
    expect(table.seats[3].state.leader == NO_BALLOT, "and names no leader of old")


def sleeper_asks_the_next_era(core: ModuleType, check_steps: bool = True) -> None:
    """123 to 345. Voter 3 is away from the change on. When it returns, the other voters of its era
    are gone. It hears from the leader of the next era, and asks that leader."""
    table = begin(core=core, check_steps=check_steps)
    table.join(4, 5)
    table.settle(ticks=SETTLE_TICKS)
    slot = table.change(1, 3, 4, 5)
    table.deliver(of(Accept))
    table.deliver(of(Accepted))
    table.tick(1)
    table.deliver(of(Heartbeat, target=3))
    expect(slot <= table.seats[3].fixed < slot + eras.ERA_SLOTS - 1, "it knows of the change")
    others = (1, 2, 4, 5)
    table.settle(others, ticks=2 * SETTLE_TICKS)
    expect(_voters(table) == (3, 4, 5), f"the others are over the border: {table.describe()}")
    table.crash(1)
    table.crash(2)
    table.propose(_leader(table, (4, 5)), "a")
    table.settle((3, 4, 5), ticks=SETTLE_TICKS)
    table.expect_converged((3, 4, 5))


def one_change_at_a_time(core: ModuleType, check_steps: bool = True) -> None:
    """Two changes are requested at once, and one is requested twice: only one takes effect. The
    same holds if a deposed leader's change is recovered after another leader's."""
    table = begin(core=core, check_steps=check_steps)
    table.join(4, 5)
    table.settle(ticks=SETTLE_TICKS)
    table.change(1, 1, 2, 4)
    table.change(1, 1, 2, 5)
    table.change(1, 1, 2, 4)
    table.settle(ticks=SETTLE_TICKS)
    table.expect_converged()
    expect(_voters(table) == (1, 2, 4), f"the first counts: {_voters(table)}")
    leader = _leader(table)
    table.change(leader, 1, 2, 5, after=0)
    table.propose(leader, "a")
    table.settle(ticks=SETTLE_TICKS)
    expect(len(table.observer.reigns) == 2, "who knows less than all changes nothing")
    expect(_voters(table) == (1, 2, 4), "it stays so")
    _same_eras(table)


def _same_eras(table: Table) -> None:
    """All voters and the observer agree on the current and the future voters."""
    reigns = table.observer.reigns
    for seat in table.seats.values():
        known = seat.state.eras
        if known is None:
            expect(False, f"{seat} knows no voters")
            return
        number = table.observer.era_of(seat.fixed + 1)
        expect(known.now.number == number, f"{seat} is in era {known.now.number}, not {number}")
        disks = {(each.id, each.incarnation) for each in known.now.seats}
        expect(disks == reigns[number].disks, f"{seat} takes {disks} for the voters")
        coming = (
            number + 1 < len(reigns) and reigns[number + 1].first <= seat.fixed + eras.ERA_SLOTS
        )
        expect((known.coming is not None) == coming, f"{seat} is wrong about what is coming")


def snapshots_around_a_change(core: ModuleType, check_steps: bool = True) -> None:
    """A new voter installs a snapshot from just before its change, at the change, just before the
    new era, or within it. It restarts, learns the rest, and votes."""
    border = eras.ERA_SLOTS
    for step in (-1, 0, 1, border - 1, border, border + 1):
        table = begin(core=core, check_steps=check_steps)
        table.join(4)
        table.propose(1, "a")
        table.settle((1, 2, 3), ticks=2)
        slot = len(table.observer.log) + 1
        leader = _change(table, 1, 2, 4, among=(1, 2, 3))
        table.propose(leader, "b", "c")
        table.settle((1, 2, 3), ticks=4)
        expect(len(table.observer.log) > slot + eras.ERA_SLOTS, "the new era fixes its first slots")
        table.install(4, slot + step)
        _same_eras(table)
        table.restart(4)
        expect(table.seats[4].fixed == slot + step, "it starts from the snapshot")
        table.drop()
        table.settle(ticks=SETTLE_TICKS)
        table.expect_converged()
        _same_eras(table)
        table.crash(3)
        table.crash(3 - _leader(table) if _leader(table) < 3 else 1)
        rest = [voter for voter in (1, 2, 4) if table.seats[voter].up]
        table.propose(_leader(table, rest), "d")
        table.settle(rest, ticks=4)
        expect(_commands(table)[-1] == "d", f"it votes: {table.describe()}")


def long_plan_is_found_again(core: ModuleType, check_steps: bool = True) -> None:
    """Two of five voters, one of which lacks the first slot, hold more slots than fit in a window.
    The leader that recovers them proposes a part, answers no read, starts a new election, and finds
    the rest."""
    table = begin(5, core=core, check_steps=check_steps)
    slots = 2 + core.WINDOW_SLOTS_MAX + core.WINDOW_SLOTS_MAX // 2
    names = []
    while len(names) < slots:
        now = [f"c{len(names) + n}" for n in range(min(core.RUN_SLOTS_MAX, slots - len(names)))]
        table.propose(1, *now)
        third = 4 if not names else 3
        names += now
        table.deliver(of(Accept, target=2))
        table.deliver(of(Accept, target=third))
        table.drop(of(Accept))
        table.deliver(of(Accepted, target=1))
        table.drop()
    expect(_commands(table) == names, "all are fixed")
    expect(table.seats[3].fixed == 1, "voter 3 lacks the first and can't know")
    table.crash(1)
    table.crash(2)
    rest = (3, 4, 5)
    read = None
    for _ in range(4 * SETTLE_TICKS):
        table.tick(*rest)
        for _ in range(20):
            table.drop(of(Catchup))
            table.drop(lambda x: x.target not in rest)
            if not table.deliver():
                break
            for leader in table.leaders:
                if read is None or not table.leads(read.ballot.voter):
                    read = table.read(leader)
                table.is_answered(read)
        if table.leaders and table.seats[table.leaders[0]].fixed >= slots + 1:
            break
    table.propose(_leader(table, rest), "next")
    table.settle(rest, ticks=SETTLE_TICKS)
    table.expect_converged(rest)
    expect(_commands(table) == [*names, "next"], "all of it, and then what is new")


def old_leader_answers_nothing(core: ModuleType, check_steps: bool = True) -> None:
    """123 to 345. The old leader is isolated with voter 2, while the others enter the new era and
    continue. It must answer no read, whether it was elected before or after the last slot of its
    era was chosen."""
    for after in (False, True):
        table = begin(core=core, check_steps=check_steps)
        table.join(4, 5)
        table.settle(ticks=SETTLE_TICKS)
        border = table.change(1, 3, 4, 5) + eras.ERA_SLOTS
        for _ in range(
            4 * SETTLE_TICKS
        ):  # up to the last slot, but of that no vote gets to voter 1
            if table.seats[1].state.last_accepted == border - 1:
                break
            if not table.deliver():
                table.tick(1)
        table.deliver(of(Accept))
        table.drop()
        expect(table.seats[1].fixed < border - 1, "voter 1 does not know that its era is over")
        table.deafen(2)
        for _ in range(4 * SETTLE_TICKS):
            if len(table.observer.log) == border - 1:
                break
            table.tick(3)
            table.run((2, 3), rounds=1)
        others = (3, 4, 5)
        table.settle(others, ticks=SETTLE_TICKS)
        expect(_voters(table) == others, f"the others are over the border: {table.describe()}")
        table.propose(_leader(table, others), "a")
        table.settle(others, ticks=2)
        expect(_commands(table) == ["a"], "and go on")
        if after:
            expect(table.seats[2].fixed < border - 1, "voter 2 does not know either")
            table.tick(1, times=20)
            table.deafen(2)
            table.drop()
            for _ in range(4 * SETTLE_TICKS):
                if table.leads(1):
                    break
                table.tick(1)
                table.run((1, 2), rounds=2)
        expect(table.leads(1), f"voter 1 believes that it leads: {table.describe()}")
        read = table.read(1)
        for _ in range(3):
            table.drop(of(Accept))
            table.deliver(lambda x: {x.source, x.target} <= {1, 2})
            table.tick(1)
            expect(not table.is_answered(read), "it answers what is old")
        table.settle((1, 2), ticks=SETTLE_TICKS)
        expect(not {1, 2} & set(table.leaders), f"neither leads: {table.describe()}")
        table.settle(ticks=SETTLE_TICKS)
        table.expect_converged()


def newcomers_learn(core: ModuleType, check_steps: bool = True) -> None:
    """More new voters than old ones. Whatever they promised each other while isolated, they learn,
    and they depose no leader when they get their seats."""
    table = begin(core=core, check_steps=check_steps)
    new = (4, 5, 6, 7, 8, 9, 10)
    table.join(*new)
    ballot = table.seats[1].state.promised
    table.settle(new, ticks=2 * SETTLE_TICKS)
    expect(table.seats[4].state.promised > ballot, "they stand among each other")
    table.settle(ticks=6 * SETTLE_TICKS)
    table.expect_converged()
    table.tick(1)
    table.run()
    slot = table.change(1, 1, 2, 3, 4)
    table.deliver(of(Accept, target=2))
    table.deliver(of(Accepted, target=1))
    expect(len(table.observer.log) == slot, "the change is fixed")
    table.tick(1)
    expect(table.deliver(of(Heartbeat, target=4)) > 0, "who is to have a seat hears the leader")
    table.deliver(of(Refused, source=4))
    expect(table.leads(1) and table.seats[1].state.promised == ballot, "who leads on")
    table.settle(ticks=6 * SETTLE_TICKS)  # most of those they ask are as new as they are
    table.expect_converged()
    expect(table.leaders == [1], f"voter 1 leads on: {table.describe()}")


def candidate_ends_at_the_border(core: ModuleType, check_steps: bool = True) -> None:
    """A candidate learns during its election that its era is over. Its ballot ends with the era."""
    table = begin(core=core, check_steps=check_steps)
    table.tick(3, times=20)
    table.drop()
    _change(table, 1, 2, among=(1, 2))
    _change(table, 1, 2, 3, among=(1, 2))
    table.deafen(2)
    told = HandOver(Ballot(0, 9, 1))
    table.step(3, Receive(1, table.seats[1].incarnation, table.seats[1].boot, told))
    expect(isinstance(_role(table, 3), Candidate), "it stands in the first era")
    log, chains = table.observer.log, table.observer.chains
    table.step(3, Learn(1, 2, chains[1], tuple(log[1:]), len(log)))
    expect(table.seats[3].fixed == len(log), "it learns")
    expect(isinstance(_role(table, 3), Follower), "it stands no more")
    table.settle(ticks=SETTLE_TICKS)
    table.expect_converged()


def window_ends_before_the_next_era(core: ModuleType, check_steps: bool = True) -> None:
    """A leader that does not know yet whether its change is fixed proposes all that it may."""
    table = begin(core=core, check_steps=check_steps)
    table.join(4, 5, 6)
    table.change(1, 4, 5, 6)
    names: list[str] = []
    while (slots := core.window_left(table.seats[1].state)[0]) and len(names) < 2 * eras.ERA_SLOTS:
        now = [f"c{len(names) + n}" for n in range(min(slots, core.RUN_SLOTS_MAX))]
        table.propose(1, *now)
        names += now
    table.settle(ticks=SETTLE_TICKS)
    table.expect_converged()
    expect(_voters(table) == (4, 5, 6), f"they vote: {table.describe()}")
    expect(_commands(table) == names, "and nothing is lost")


def removed_voter_stops_nobody(core: ModuleType, check_steps: bool = True) -> None:
    """One voter reports a different chain from all others. It is removed together with another
    voter. Its report must not count towards a majority of the remaining voters."""
    table = begin(core=core, check_steps=check_steps)
    border = table.change(1, 1) + eras.ERA_SLOTS
    slot = (border - 1) // core.CHAIN_CHECK_SLOTS * core.CHAIN_CHECK_SLOTS
    damaged = table.seats[2]
    report = ChainReport(slot, b"x" * 32)
    table.step(1, Receive(2, damaged.incarnation, damaged.boot, report))
    table.settle((1, 3), ticks=SETTLE_TICKS)
    expect(_voters(table) == (1,), f"voter 1 votes alone: {table.describe()}")
    expect(table.leads(1), f"and leads: {table.seats[1].halted}")


def address_is_known_at_once(core: ModuleType, check_steps: bool = True) -> None:
    """The same seats once more: that begins no era, and the next change follows it."""
    table = begin(core=core, check_steps=check_steps)
    ballot = table.seats[1].state.promised
    slot = table.change(1, 1, 2, 3)
    table.settle(ticks=4)
    expect(table.observer.changed == slot, "it has effect")
    expect(len(table.observer.reigns) == 1, "and begins no era")
    expect(table.seats[1].state.promised == ballot, "nor a leadership")
    _change(table, 1, 2)
    _same_eras(table)


CHANGES: Final[tuple[Callable[..., None], ...]] = (
    voters_come_and_go,
    crash_in_every_change,
    new_disk_gets_the_seat,
    leader_gives_up_its_seat,
    leader_dies_in_a_change,
    voter_is_not_bound_too_early,
    any_other_dies_in_a_change,
    sleeper_disturbs_nobody,
    sleeper_asks_the_next_era,
    one_change_at_a_time,
    snapshots_around_a_change,
    long_plan_is_found_again,
    old_leader_answers_nothing,
    newcomers_learn,
    candidate_ends_at_the_border,
    window_ends_before_the_next_era,
    removed_voter_stops_nobody,
    address_is_known_at_once,
)
