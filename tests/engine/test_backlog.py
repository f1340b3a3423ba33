"""The envelopes that wait for a user's network are joined."""

import asyncio

import pytest

from tests.core.engine.group import CLUSTER
from tests.engine.test_open_engine import cluster
from tests.helpers.waiting import SOON_S
from trex_paxos.core.engine.messages import (
    ENVELOPE_BYTES,
    FOUNDED,
    JOINING,
    NO_INSTANCE,
    Entries,
    Outbox,
    ReadSlot,
    StorageInfo,
    open_envelope,
)
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import Accept
from trex_paxos.engine.backlog import Backlog

SENDER, RECEIVER = Identity(CLUSTER.bytes, 1, 77, 3), Identity(CLUSTER.bytes, 2)
INFO = StorageInfo(b"", b"", b"", (1, 0, 5), 0, (0, 0, 0), None)


def envelope(*numbers, code=FOUNDED, info=None, size=0):
    """An envelope with a message for each number. The last number is also its position."""
    outbox = Outbox(SENDER)
    for number in numbers:
        outbox.send(2, Entries(number, b"", (bytes(size),), number))
    notice = ReadSlot(NO_INSTANCE, 0, 0, (3, 0, numbers[-1]), info)
    ((_, data),) = outbox.take_envelopes(code, lambda _: notice)
    return data


async def sent_of(*envelopes):
    backlog, sent = Backlog(2), []
    for each in envelopes:
        backlog.put(each)
    while backlog._messages:
        sent.append(await backlog.get())
    return sent


async def test_joined_envelopes_equal_one_that_was_made_at_the_time_of_the_last():
    assert await sent_of(envelope(1), envelope(2, 3), envelope(4)) == [envelope(1, 2, 3, 4)]


@pytest.mark.parametrize("other", [{"info": INFO}, {"code": JOINING}, {"size": ENVELOPE_BYTES}])
async def test_an_envelope_of_another_kind_goes_alone_and_keeps_its_place(other):
    alone = envelope(3, **other)
    sent = await sent_of(envelope(1), envelope(2), alone, envelope(4), envelope(5))
    assert sent == [envelope(1, 2), alone, envelope(4, 5)]


async def test_a_joined_envelope_is_no_larger_than_others():
    size = ENVELOPE_BYTES // 3
    sent = await sent_of(*(envelope(number, size=size) for number in range(1, 6)))
    assert sent == [envelope(*numbers, size=size) for numbers in ((1, 2), (3, 4), (5,))]


async def test_a_follower_gets_several_of_its_missed_commits_in_one_send():
    async with cluster(3) as (voters, networks):
        may_send, has_joined = asyncio.Event(), asyncio.Event()

        async def hold(voter):
            if voter == 3:
                await may_send.wait()

        def watched(receive):
            async def watch():
                data = await receive()
                _, _, messages = open_envelope(data, Identity(CLUSTER.bytes, 3))
                if len({each.first for each in messages if type(each) is Accept}) > 1:
                    has_joined.set()
                return data

            return watch

        await voters[1].hand_over(1, SOON_S)
        networks[3].receive = watched(networks[3].receive)
        networks[1].before_send = networks[2].before_send = hold
        for _ in range(20):
            await voters[1].submit(b"a", SOON_S)
        may_send.set()
        assert await voters[3].query(b"", SOON_S) == await voters[1].query(b"", SOON_S)
        assert has_joined.is_set()
