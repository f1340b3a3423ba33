"""The dashboard on a staged cluster, and reading its tab of members."""

from __future__ import annotations

import anyio
import anyio.lowlevel

from tests.dashboard import samples
from tests.dashboard.fakes import FakeFeed, opens
from tests.dashboard.pictures import screen_text
from trex_paxos.core.metadata.commands import MemberJoin, encode_command
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.dashboard.app import DashApp
from trex_paxos.dashboard.widgets.lines import Lines
from trex_paxos.dashboard.widgets.rows import RowTable


class Stage:
    """A dashboard on a fake feed, and what was asked of the cluster."""

    def __init__(self, *, feed=None, view=None, admin=False, answer="done", **how):
        self.feed = feed or FakeFeed()
        self.asked = []
        self.answer = answer
        self.app = DashApp(opens(self.feed, **how), admin=admin, act=self.act)
        self.app.NOTIFICATION_TIMEOUT = 3600  # a busy machine may take longer than a reader
        self.app.view = samples.healthy() if view is None else view

    async def act(self, cluster, action):
        assert cluster is self.feed.cluster
        self.asked.append(action)
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    def text(self):
        return screen_text(self.app)

    def notes(self):
        return [each.message for each in self.app._notifications]


def staged(size=(80, 24), **how):
    stage = Stage(**how)
    return stage, stage.app.run_test(size=size)


async def settled(stage, pilot):
    """The feed is open, and what it gave is drawn."""
    with anyio.fail_after(90):
        while stage.app.feed is None:
            await pilot.pause()
    stage.app.fold()
    await pilot.pause()


def after(state, *given):
    for command in given:
        state, _, changes = apply(state, state.slot + 1, encode_command(command))
        assert changes, f"{command} was refused"
    return state


def joined(count, zones=3):
    return after(
        EMPTY,
        *(
            MemberJoin(
                f"node-{at:03}", f"10.0.0.{at}:7000", f"zone-{at % zones}" if zones else None
            )
            for at in range(count)
        ),
    )


def ids(stage):
    return list(stage.query_one(RowTable)._rows)


def words(stage, name):
    return stage.query_one(f".{name}", Lines).text()
