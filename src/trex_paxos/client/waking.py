"""The admin's side of putting a dormant recovery to use (IP7 and IP10 in ``core.recovery``).

The admin first *invites* the new voters: for as long as that request is open, they may copy the
recovery. Then it asks all voters again, and requests the seats, which is the point of no return.
Each step follows from the voters' statuses, so an interrupted call can simply be repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import Final

import anyio

from trex_paxos.client.driver.driver import Driver, admin_of
from trex_paxos.core.dormancy import has_copied, to_wake, why_not_wake
from trex_paxos.core.request_errors import NoQuorum, Rejected, TrexError, Unavailable
from trex_paxos.core.wire.messages import Dormancy, Seat, Status, VoterRequest

ANSWER_S: Final = 3.0
"""Seconds after which a voter counts as silent."""
LOOK_S: Final = 0.2
"""Interval at which the new voters are polled."""


async def wake(
    driver: Driver,
    add: Sequence[Seat],
    deadline_s: float,
    says: Callable[[str], None],
    *,
    only_adds: bool,
) -> None:
    """Give the highest dormant recovery the voters ``add``, unless this is an ordinary change.
    ``says`` gets each step once. Raises Rejected, and Unavailable after ``deadline_s`` without
    progress."""
    says, trouble = cache(says), ""
    ends, copies = anyio.current_time() + deadline_s, 0
    while True:
        answers = await admin_of(driver).survey(ANSWER_S)
        new = [await _status(driver, seat) for seat in add]
        found = [*new, *filter(None, answers.values())]
        if (recovered := to_wake(found, new)) is None:
            return
        if why := why_not_wake(recovered, new, found, admin_of(driver).listed, only_adds=only_adds):
            raise Rejected("refused", why)
        dormancy, seat = recovered.dormancy, recovered.seat
        assert dormancy is not None, "`why_not_wake` refuses a voter that only has a copy"
        assert seat is not None, "every voter reports its seat"
        for voter in sorted({place.id for place in answers} - {each.voter for each in found}):
            says(f"Voter {voter} does not answer. Writes that only it has will be lost.")
        seats = (seat, *(each for each in add if each.id != seat.id))
        lacking = [each.seat for each in new if each.seat and not has_copied(each, dormancy.slot)]
        if len(new) - len(lacking) > copies:
            ends, copies = anyio.current_time() + deadline_s, len(new) - len(lacking)
        if (left_s := ends - anyio.current_time()) <= 0:
            raise Unavailable(f"{trouble}. It is safe to repeat this")
        # The dormant voter may still be starting. Or it has made the change, and another one leads.
        with suppress(NoQuorum, Unavailable):
            if lacking:
                trouble = f"voter {lacking[0].id} has not copied the recovery. Check its log"
                await _invite(driver, dormancy, seats, lacking, left_s, says)
            else:
                trouble = f"voter {seat.id} has not confirmed the change"
                says(f"Putting the recovery of voter {seat.id} to use.")
                learned = (dormancy.slot,) * len(seats)
                request = VoterRequest(1, dormancy.had, seats, (), learned)
                await admin_of(driver).ask_dormant(seat, request, left_s)
        await anyio.sleep(LOOK_S)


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

    async def watch() -> None:
        for seat in lacking:
            says(f"Voter {seat.id} is copying the recovery of voter {dormancy.voter}.")
        for seat in lacking:
            while not has_copied(await _status(driver, seat), dormancy.slot):
                await anyio.sleep(LOOK_S)
            says(f"Voter {seat.id} has copied it.")
        group.cancel_scope.cancel()

    try:
        async with anyio.create_task_group() as group:
            group.start_soon(watch)
            request = VoterRequest(1, dormancy.had, seats, (), (0,) * len(seats))
            await admin_of(driver).ask_dormant(seats[0], request, deadline_s)
            group.cancel_scope.cancel()  # another admin has made the same change
    except* TrexError as errors:
        raise errors.exceptions[0] from None
