"""The admin's side of putting a dormant recovery to use (IP7 and IP10 in ``core.recovery``).

The admin first *invites* the new voters: for as long as that request is open, they may copy the
recovery. Then it asks all voters again, and requests the seats, which is the point of no return.
Each step follows from the voters' statuses, so an interrupted call can simply be repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache
from typing import Final

import anyio

from trex_paxos.client.driver.deadlines import OneShot
from trex_paxos.client.driver.driver import Driver, admin_of
from trex_paxos.client.driver.pipeline import PendingCommand, Ticket
from trex_paxos.core.dormancy import has_copied, is_in_use, to_wake, why_not_wake
from trex_paxos.core.request_errors import (
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    TrexError,
    Unavailable,
)
from trex_paxos.core.wire.messages import Dormancy, Eras, Kind, Seat, Status, VoterRequest

ANSWER_S: Final = 3.0
"""Seconds after which a voter counts as silent."""
LOOK_S: Final = 0.2
"""Interval at which the new voters are polled."""
IN_USE: Final = "The recovery has succeeded, and is in use."


async def wake(
    driver: Driver,
    add: Sequence[Seat],
    deadline_s: float,
    says: Callable[[str], None],
    *,
    only_adds: bool,
    go_back: bool,
) -> Eras | None:
    """Give the highest dormant recovery the voters ``add``, and return the new eras. Returns None
    if the leader must be asked instead: this is an ordinary change, or the response was lost.
    ``says`` gets each step once. Raises Rejected. After ``deadline_s`` without progress, raises
    Unavailable, or OutcomeUnknown if the seats were requested."""
    admin, says = admin_of(driver), cache(says)
    began = anyio.current_time()
    ends, copies, asked_slot = began + deadline_s, 0, 0
    while True:
        try:
            answers = await admin.survey(ANSWER_S)
            new = [await _status(driver, seat) for seat in add]
            found = [*new, *filter(None, answers.values())]
            # Another operator's recovery must not turn this one's success into a refusal.
            if asked_slot and any(is_in_use(each, asked_slot) for each in found):
                says(IN_USE)
                return None
            if (recovered := to_wake(found, new)) is None:
                return None
            if why := why_not_wake(
                recovered, new, found, admin.listed, only_adds=only_adds, go_back=go_back
            ):
                raise Rejected("refused", why)
            for voter in sorted({place.id for place in answers} - {each.voter for each in found}):
                says(f"Voter {voter} does not answer. Writes that only it has will be lost.")
            dormancy, own = recovered.dormancy, recovered.seat
            assert dormancy is not None, "`why_not_wake` refuses a voter that only has a copy"
            assert own is not None, "every voter reports its seat"
            seats = (own, *(seat for seat in add if seat.id != own.id))
            pairs = zip(add, new, strict=True)
            lacking = [seat for seat, status in pairs if not has_copied(status, dormancy.slot)]
            if len(add) - len(lacking) > copies:
                ends, copies = anyio.current_time() + deadline_s, len(add) - len(lacking)
            left_s = max(ends - anyio.current_time(), ANSWER_S)
            if lacking:
                await _invite(driver, dormancy, seats, lacking, left_s, says)
            else:
                says(f"Putting the recovery of voter {own.id} to use.")
                asked_slot, learned = dormancy.slot, (dormancy.slot,) * len(seats)
                request = VoterRequest(1, dormancy.had, seats, (), learned)
                eras = await admin.ask_dormant(own, request, left_s)
                says(IN_USE)
                return eras
        except (NoQuorum, Unavailable) as error:
            # The dormant voter may still be starting. Or it has made the change, and does not lead.
            if anyio.current_time() < ends:
                await anyio.sleep(LOOK_S)
            elif asked_slot:
                ticket = Ticket(PendingCommand(Kind.ERA, b""), OneShot(), began)
                why = f"{error}. The recovery may still be put to use"
                raise OutcomeUnknown(why, ticket, "repeat the request") from error
            else:
                raise


async def _status(driver: Driver, seat: Seat) -> Status:
    status = await driver.status_at(seat.host, seat.client_port, 2 * ANSWER_S)
    if status.incarnation != seat.incarnation:
        why = f"Voter {seat.id} was reformatted during this command. Repeat the command"
        raise Rejected("refused", why)
    return status


async def _invite(
    driver: Driver,
    dormancy: Dormancy,
    seats: tuple[Seat, ...],
    lacking: list[Seat],
    deadline_s: float,
    says: Callable[[str], None],
) -> None:
    """Let ``seats`` copy the recovery of the first of them, until those in ``lacking`` have it."""

    async def invite() -> None:
        request = VoterRequest(1, dormancy.had, seats, (), (0,) * len(seats))
        await admin_of(driver).ask_dormant(seats[0], request, 2 * deadline_s)

    for seat in lacking:
        says(f"Voter {seat.id} is copying the recovery of voter {dormancy.voter}.")
    try:
        async with anyio.create_task_group() as group:
            group.start_soon(invite)
            with anyio.move_on_after(deadline_s) as late:
                for seat in lacking:
                    while not has_copied(await _status(driver, seat), dormancy.slot):
                        await anyio.sleep(LOOK_S)
                    says(f"Voter {seat.id} has copied it.")
            group.cancel_scope.cancel()
    except* TrexError as errors:
        raise errors.exceptions[0] from None
    if late.cancelled_caught:
        raise Unavailable(
            f"voter {seat.id} has not copied the recovery. Check its log for the cause, and repeat "
            "the command. The recovery is still dormant"
        )
