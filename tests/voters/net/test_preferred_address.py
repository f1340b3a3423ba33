"""A voter catches up from the address at which it has found a recovery."""

from unittest.mock import AsyncMock, Mock

from trex_paxos.core.generations import Address
from trex_paxos.core.wire.messages import Seat
from trex_paxos.voters.net.catchup import VoterCatchup


async def test_the_next_request_goes_there_although_an_old_disk_answers_at_the_first_address():
    seats = Mock(where=lambda voter: [Seat(voter, 1, b"", "old", 1, 2, 3)])
    catchup = VoterCatchup(seats, Mock(), Mock(), Mock(), Mock(), Mock())
    catchup._open = AsyncMock(side_effect=lambda _, places: Mock(places=places))
    assert (await catchup._connect(2)).places == [("old", 3)]
    catchup.prefer(Address(2, "new", 2, 3))
    for _ in range(2):
        assert (await catchup._connect(2)).places == [("new", 3)]
    await catchup._connect(3)
    assert (await catchup._connect(2)).places == [("old", 3)]
