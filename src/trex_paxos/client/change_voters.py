"""The client's side of changing the set of voters: the checks and waits before it asks the leader.

A new voter reports its own identity. The change is proposed only after that voter has copied the
log, so that the cluster never depends on a voter that still has to catch up. If the call is
interrupted before the proposal, nothing has changed. Repeating the call does not perform any step
twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

import anyio
import msgspec

from trex_paxos.client.driver.driver import Driver, admin_of
from trex_paxos.client.machines import how_to_start, in_words
from trex_paxos.client.waking import wake
from trex_paxos.core.addresses import split_port, why_no_host, with_port
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.dormancy import is_ordinary
from trex_paxos.core.eras import ERA_SLOTS
from trex_paxos.core.monitoring.waits import LONG_SYNC_MS
from trex_paxos.core.request_errors import OutcomeUnknown, Rejected, TrexError, Unavailable
from trex_paxos.core.wire.messages import Era, Eras, Seat, Status

CHANGE_S: Final = 30.0
"""Default for how long a change may go without any progress, in seconds."""
ANSWER_S: Final = 2.0
"""Deadline of the first request to a new voter. The deadline doubles after each timeout."""
LOOK_S: Final = 0.2
"""Interval at which a new voter's progress is polled."""
SAY_S: Final = 1.0
"""After this time, the caller is notified that a new voter does not answer."""


class Copied(msgspec.Struct, frozen=True):
    """The progress of a new voter: the new voter has the slots up to ``slot``, and the leader has
    the slots up to ``of``. ``is_known`` is true if a voter with this id has voted before, on
    another disk."""

    voter: int
    slot: int
    of: int
    is_known: bool


def address_of(text: str) -> tuple[str, int]:
    """Host and port of ``HOST:PORT``. Raises :class:`ConfigError` for any other form, or an invalid
    host."""
    place = split_port(text)
    if place is None:
        raise ConfigError(
            f"{text!r} is not a valid voter address. Use HOST:PORT, where PORT is the client_port "
            "in the voter's cluster file. Put an IPv6 address in brackets"
        )
    if why := why_no_host(place[0]):
        raise ConfigError(f"{place[0]!r} {why}")
    return place


async def change_voters(
    driver: Driver,
    add: Iterable[str] = (),
    remove: Iterable[int] = (),
    copied: Callable[[Copied], None] | None = None,
    deadline_s: float = CHANGE_S,
    waits: Callable[[str], None] | None = None,
    says: Callable[[str], None] = lambda _: None,
    *,
    go_back: bool = False,
) -> Eras:
    """Add the voters at ``add`` (``HOST:PORT``, their client ports) and remove those in ``remove``,
    in one change. A voter whose id is in both moves to another disk or machine. ``copied`` is
    called with the progress of each new voter. ``waits`` is called with the reason why a new voter
    cannot be reached yet. Returns the new eras (which voters vote from which slot on), once the new
    voters have committed a slot.

    If a voter holds a dormant recovery, the new voters are added to that, which puts it to use.
    ``says`` is called with each step of this. A recovery that goes back needs ``go_back``.

    ``deadline_s`` is the longest time without progress. Raises ConfigError, Rejected (with what to
    do first), Unavailable, NoQuorum, and OutcomeUnknown if the change may still happen.
    """
    places = [address_of(each) for each in add]
    gone = tuple(dict.fromkeys(remove))
    for voter in gone:
        if not hasattr(voter, "real"):  # only a number can match; the rest would count as removed
            raise TypeError(f"remove must hold the ids of voters as integers, not {voter!r:.100}")
    leader = await admin_of(driver).find_leader(deadline_s, or_dormant=True)
    new = await _new_voters(driver, places, leader.machine, deadline_s, waits)
    if not is_ordinary(leader, new.values()):
        added = [_seat(status) for status in new.values()]
        if eras := await wake(driver, added, deadline_s, says, only_adds=not gone, go_back=go_back):
            return eras
        leader = await driver.find_leader(deadline_s)
    assert leader.eras is not None, "find_leader waits for the first slot"
    era = leader.eras.now
    vote = [voter for voter, met in new.items() if era.has(voter, met.incarnation)]
    if len(vote) == len(new) and not {*gone} - {*vote} & {*era.voters}:
        return leader.eras
    if vote:  # changes are atomic, so this cannot be a repeat of an earlier one
        raise _refused(
            f"Voter {vote[0]}, which you are adding, is already a voter. Check its address, or "
            "leave it out"
        )
    for voter, met in new.items():
        if voter in era.voters and voter not in gone:
            raise _refused(
                f"The voter at {_place(met)} has the id {voter}, which an existing voter already "
                f"uses. To replace that voter, run `trex voters replace {voter} --by "
                f"{_place(met)}`. To keep both, format the new one with another id"
            )
    if unknown := [voter for voter in gone if voter not in era.voters]:
        known = ", ".join(map(str, era.voters))
        raise _refused(f"There is no voter {unknown[0]}. The voters are {known}")
    seats = await _caught_up(driver, new, set(era.voters), copied, deadline_s)
    return await _request(driver, seats, gone, era, deadline_s)


async def _new_voters(
    driver: Driver,
    places: list[tuple[str, int]],
    machine: str,
    deadline_s: float,
    waits: Callable[[str], None] | None,
) -> dict[int, Status]:
    """The statuses of the voters at ``places``, by id. Raises Rejected if one does not run the
    cluster's state machine ``machine``, or two have the same id."""
    new: dict[int, Status] = {}
    for place in places:
        try:
            met = await _new_voter(driver, place, deadline_s, waits)
        except Unavailable as error:
            start = how_to_start(machine, "N")
            raise Unavailable(f"{error}. Start it with {start}") from None
        if met.machine != machine:
            raise _refused(
                f"Voter {met.voter} does not run {in_words(machine)}, as the cluster does. Stop "
                f"it, and start it with {how_to_start(machine, met.voter)}"
            )
        if met.voter in new:
            raise _refused(f"Two of the new voters have the id {met.voter}. Start only one of them")
        new[met.voter] = met
    return new


async def _request(
    driver: Driver,
    seats: list[tuple[Seat, int]],
    gone: tuple[int, ...],
    era: Era,
    deadline_s: float,
) -> Eras:
    """Ask the leader to change the voters of ``era``."""
    while True:
        try:
            return await driver.change_seats(seats, gone, era.slot, deadline_s)
        except Rejected:
            eras = (await driver.find_leader(deadline_s)).eras
            if eras is None or eras.now.slot == era.slot or eras.now.number != era.number:
                raise
            era = eras.now  # meanwhile the leader only wrote addresses into the log
        except OutcomeUnknown:
            # A committed change is progress. It takes effect only after about ten more syncs.
            with suppress(TrexError):  # no later error can say more than this one
                if await _is_ending(driver, era):
                    return await driver.change_seats(seats, gone, era.slot, deadline_s)
            raise


async def _is_ending(driver: Driver, era: Era) -> bool:
    """True if some voter knows a set of voters that follows ``era``."""
    found = (await driver.statuses(ANSWER_S)).values()
    known = [each.eras for each in found if isinstance(each, Status) and each.eras]
    return any((each.coming or each.now).number > era.number for each in known)


def _refused(why: str) -> Rejected:
    return Rejected("refused", why)


def _seat(status: Status) -> Seat:
    assert status.seat is not None, "every voter reports its seat"
    return status.seat


def _place(status: Status) -> str:
    return with_port(_seat(status).host, _seat(status).client_port)


async def _new_voter(
    driver: Driver,
    place: tuple[str, int],
    deadline_s: float,
    waits: Callable[[str], None] | None,
) -> Status:
    """The status of the new voter at ``place``. Raises Rejected if the voter does not also
    answer at the address that it reports, and Unavailable if the voter is silent until the
    deadline. ``waits`` is called once with the reason why the voter cannot be reached yet."""
    met, took_s = await _status(driver, place, deadline_s, waits)
    assert met.seat is not None, "every voter reports its seat"
    its = (met.seat.host, met.seat.client_port)
    if its != place:
        try:
            there, _ = await _status(driver, its, min(deadline_s, ANSWER_S + 2 * took_s))
        except TrexError:
            there = None
        if there is None or there.incarnation != met.incarnation:
            raise _refused(
                f"Voter {met.voter} answers at {with_port(*place)}, but not at "
                f"{with_port(*its)}, where the others would look for it. Correct `host` and "
                "`client_port` in its own cluster file, and start it again"
            )
    return met


async def _status(
    driver: Driver,
    place: tuple[str, int],
    deadline_s: float,
    waits: Callable[[str], None] | None = None,
) -> tuple[Status, float]:
    """Poll the voter at ``place`` until the voter returns a status. Also returns the seconds that
    the last request took. Raises Unavailable at the deadline. If the wait lasts SAY_S, ``waits`` is
    called once with the reason."""
    ends = anyio.current_time() + deadline_s
    report_at = anyio.current_time() + SAY_S
    answer_s = ANSWER_S
    while True:
        asked_at = anyio.current_time()
        left_s = ends - asked_at
        try:
            status = await driver.status_at(*place, min(max(left_s, LOOK_S), answer_s))
            return status, anyio.current_time() - asked_at
        except Unavailable as error:
            answer_s = _next_answer_s(answer_s, asked_at, deadline_s)
            if left_s <= LOOK_S:
                raise
            if waits is not None and anyio.current_time() >= report_at:
                waits(str(error))
                waits = None
            await anyio.sleep(LOOK_S)


def _next_answer_s(answer_s: float, asked_at: float, deadline_s: float) -> float:
    """The deadline of the next request, after a request that was sent at ``asked_at`` has failed.
    This is twice the time that the failed request took, up to ``deadline_s``, and never less than
    the previous deadline ``answer_s``."""
    return max(answer_s, min(2 * (anyio.current_time() - asked_at), deadline_s))


async def _caught_up(
    driver: Driver,
    new: dict[int, Status],
    known: set[int],
    copied: Callable[[Copied], None] | None,
    deadline_s: float,
) -> list[tuple[Seat, int]]:
    """Wait until each voter in ``new`` has copied the log, except at most the newest ERA_SLOTS.
    Returns each voter's seat (id, disk, key and address) and newest committed slot. ``copied`` is
    told each voter's progress, and whether the voter's id is among the current ids ``known``.
    Raises Unavailable if a voter that is behind copies nothing for ``deadline_s``, and Rejected if
    a voter was formatted again or has another cluster's data."""
    first, latest, answer_s = new, dict(new), ANSWER_S
    moved = dict.fromkeys(new, anyio.current_time())
    while True:
        leader = await driver.find_leader(deadline_s)
        for voter, before in latest.items():
            seat, asked_at = _seat(before), anyio.current_time()
            try:
                status = await driver.status_at(seat.host, seat.client_port, answer_s)
            except Unavailable as error:
                answer_s = _next_answer_s(answer_s, asked_at, deadline_s)
                status, trouble = before, str(error)
            else:
                trouble = f"voter {voter} has copied no slot for {deadline_s:g} s"
            if status.incarnation != before.incarnation:
                raise _refused(
                    f"Voter {voter} was reformatted during this command. Repeat the command"
                )
            if status.fixed == leader.fixed and status.chain != leader.chain:
                raise _refused(
                    f"Voter {voter} has the data of another cluster. Stop it, delete its "
                    f"directory, format it again (`trex-voter format --id {voter}`) and start it"
                )
            now = anyio.current_time()
            if status.waits.sync_ms > LONG_SYNC_MS:  # it copies only into its memory
                trouble = f"the disk of voter {voter} has stalled"
            elif status.fixed > before.fixed:
                moved[voter] = now
            latest[voter] = status
            if copied is not None:
                of = max(leader.fixed, status.fixed)
                copied(Copied(voter, status.fixed, of, voter in known))
            if not _is_ready(first[voter], status, leader) and now - moved[voter] >= deadline_s:
                raise Unavailable(
                    f"{trouble}. It has {status.fixed} of {leader.fixed} slots. Check its log for "
                    "the cause. The voters were not changed"
                )
        if all(_is_ready(first[voter], status, leader) for voter, status in latest.items()):
            return [(_seat(status), status.fixed) for status in latest.values()]
        await anyio.sleep(LOOK_S)


def _is_ready(first: Status, now: Status, leader: Status) -> bool:
    """True if a new voter is close enough to the leader, and surely holds the same log: the voter
    has copied more slots since the status ``first``, or the voter's log ends where the leader's
    does. A long sync must end first, since it may be a stall."""
    same = now.fixed > first.fixed or now.fixed == leader.fixed
    return same and leader.fixed - now.fixed <= ERA_SLOTS and now.waits.sync_ms <= LONG_SYNC_MS
