"""What a voter says to an argument of the wrong type."""

from functools import partial

import pytest

from tests.core.engine.group import CLUSTER, Tape
from tests.helpers.waiting import SOON_S
from trex_paxos.engine import (
    FileStorage,
    MemoryNetwork,
    format_storage,
    open_engine,
    open_engine_blocking,
)

NO_NUMBER = "deadline_s must be a number of seconds"


@pytest.fixture
def parts(tmp_path):
    with FileStorage(tmp_path / "voter") as storage:
        format_storage(storage, CLUSTER, voter=1, voters=[1])
        yield Tape(), storage, MemoryNetwork().endpoint(1)


def mistakes(voter):
    for wrong in (None, "5"):
        yield partial(voter.submit, b"lost", deadline_s=wrong), NO_NUMBER
        yield partial(voter.query, b"", deadline_s=wrong), NO_NUMBER
        yield partial(voter.save_state, deadline_s=wrong), NO_NUMBER
        yield partial(voter.hand_over, deadline_s=wrong), NO_NUMBER
        yield partial(voter.change_voters, add=[4], deadline_s=wrong), NO_NUMBER
    yield partial(voter.change_voters, add=4), r"as a list, such as \[4\]"
    yield partial(voter.change_voters, remove=4), r"as a list, such as \[4\]"


async def test_a_wrong_type_is_explained_and_the_voter_serves_on(parts):
    async with open_engine(*parts, tick_s=0.001) as voter:
        for call, text in mistakes(voter):
            with pytest.raises(TypeError, match=text):
                await call()
        assert await voter.submit(b"a", SOON_S) == b"1"


def test_a_wrong_type_is_explained_to_a_thread(parts):
    with open_engine_blocking(*parts, tick_s=0.001) as voter:
        for call, text in mistakes(voter):
            with pytest.raises(TypeError, match=text):
                call()
        assert voter.submit(b"a", SOON_S) == b"1"
