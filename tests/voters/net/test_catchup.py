"""A voter's catch-up, when a download takes so long that ``paxos`` asks the next voter."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import NO_BALLOT, CatchupEntries, SignedTip, SnapshotOffer
from trex_paxos.voters.net.catchup import VoterCatchup

TIP = SignedTip(9, bytes(32), NO_BALLOT, 2, b"")


@pytest.mark.anyio
@pytest.mark.parametrize(
    "answer",
    [SnapshotOffer(9, bytes(32), 2, b""), CatchupEntries(8, bytes(32), (b"a", b"b"), TIP, TIP)],
    ids=["snapshot", "log"],
)
async def test_what_has_arrived_at_last_is_not_downloaded_again(answer):
    asked, results = asyncio.Queue(), []
    catchup = VoterCatchup(Mock(), Mock(), Mock(), Mock(), results.append, results.append)

    async def ask(request, _timeout_s):
        asked.put_nowait(request.first)
        if results:
            await asyncio.Event().wait()
        catchup.ask(3, 8)
        return Mock(body=encode_body(answer))

    catchup._connect = AsyncMock(return_value=Mock(ask=ask))
    catchup._fetch = AsyncMock(return_value=Mock(slot=9))
    catchup.ask(2, 8)
    running = asyncio.ensure_future(catchup.run())
    firsts = [await asked.get(), await asked.get()]
    running.cancel()
    await asyncio.wait([running])
    assert firsts == [8, 10] and len(results) == 1
