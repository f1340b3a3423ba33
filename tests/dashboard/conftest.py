"""Fixtures that make Textual's pilot wait until nothing is queued, laid out or drawn any more.

Textual's own pilot treats a process as idle after 20 ms without CPU use. On a loaded machine the
process may just not have been scheduled, and a test would then see a half-finished screen.
"""

import asyncio

import pytest
from textual.pilot import Pilot

from trex_paxos.cli.commands import cluster

PASSES_MAX = 1000
PASS_S = 0.005
PATIENCE_S = 120.0
"""The deadline for work that is instant on an idle machine, but slow on a busy one."""


def _settled(app) -> bool:
    screen = app.screen
    if (
        screen._layout_required
        or screen._scroll_required
        or screen._repaint_required
        or screen._recompose_required
        or screen._dirty_widgets
        or screen._callbacks
    ):
        return False
    pumps = [app, *screen.walk_children(with_self=True)]
    return all(
        not pump._next_callbacks and (pump._message_queue is None or pump._message_queue.empty())
        for pump in pumps
    )


@pytest.fixture(autouse=True)
def voters_are_given_time(monkeypatch):
    """If all voters answer, a busy machine must not make one look silent."""
    monkeypatch.setattr(cluster, "STATUS_S", PATIENCE_S)


@pytest.fixture(autouse=True)
def pilots_wait_until_settled(monkeypatch):
    """Make ``Pilot.pause``, ``press`` and ``click`` wait until the screen shows their effect."""
    wait_for_messages = Pilot._wait_for_screen

    async def wait(pilot, timeout=PATIENCE_S):
        done = await wait_for_messages(pilot, timeout)
        for _ in range(PASSES_MAX):
            if pilot.app._exit or not pilot.app.screen_stack or _settled(pilot.app):
                break
            await asyncio.sleep(PASS_S)
            done = await wait_for_messages(pilot, timeout)
        return done

    monkeypatch.setattr(Pilot, "_wait_for_screen", wait)
