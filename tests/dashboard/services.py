"""The dashboard of a fleet with a ring for each service."""

from contextlib import asynccontextmanager

from tests.dashboard.fakes import FakeFeed, FakeListener
from tests.dashboard.samples import START_MS
from tests.dashboard.staging import after, settled, staged
from tests.helpers.member_conditions import marked
from tests.helpers.waiting import until_async
from trex_paxos.core.metadata.commands import (
    ConfigPut,
    LevelRaise,
    MemberJoin,
    MemberUpdate,
    encode_command,
)
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply

NAMES = (
    "search", "accounts", "admin-api", "api", "billing", "cart",
    "catalog", "checkout", "images", "mail", "reviews", "web",
)  # fmt: skip
SICK = (
    marked("search/1", down="failing", since_ms=START_MS, error="HTTP 503"),
    marked("search/2", down="silent", since_ms=START_MS),
    marked("search/3", set_state="draining", set_at_ms=START_MS),
)


def services(rings, *changes, members=6):
    state = apply(EMPTY, 1, encode_command(LevelRaise(5)))[0]
    for at, name in enumerate([*NAMES, *(f"team-{n:03}" for n in range(rings))][:rings]):
        state = after(
            state,
            ConfigPut(f"ring/{name}/prefix", f"{name}/"),
            ConfigPut(f"ring/{name}/tokens_per_weight", "4"),
        )
        for n in range(1, members + 1):
            place = MemberUpdate(f"{name}/{n}", address=f"10.0.{at}.{n}:80", zone="abc"[n % 3])
            state = after(state, marked(place.id, MemberJoin), place)
    return after(state, *changes)


@asynccontextmanager
async def dashboard(state, size, **how):
    stage, running = staged(size, feed=FakeFeed(listener=FakeListener(state)), **how)
    async with running as pilot:
        await until_async(lambda: stage.app.view.rings.counts, 90)
        await settled(stage, pilot)
        yield stage, pilot


async def sees(stage, *texts):
    """Wait until the screen has all ``texts``, whatever the gaps between their words."""
    try:
        await until_async(lambda: all(each in " ".join(stage.text().split()) for each in texts))
    except TimeoutError:
        raise AssertionError(f"{texts} are not on the screen:\n{stage.text()}") from None
