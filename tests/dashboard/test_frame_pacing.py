"""Frame pacing on a slow terminal connection: one frame in flight, and its measured delay."""

from __future__ import annotations

from textual import events

from tests.dashboard.staging import settled, staged
from trex_paxos.dashboard import app as app_module
from trex_paxos.dashboard.frame_pacing import LATE_S, LOST_S, QUESTION, Delay


def test_a_terminal_that_never_answers_is_taken_for_a_quick_one():
    delay = Delay()
    assert delay.ask(0.0) and not delay.ask(1.0), "one question at a time"
    assert not delay.busy(1.0) and delay.late_ms == 0
    assert delay.ask(LOST_S + 0.1), "the answer was lost"


def test_a_picture_on_its_way_holds_back_the_next_and_its_time_is_told():
    delay = Delay()
    delay.ask(0.0)
    delay.answered(0.1)
    assert not delay.busy(0.2) and delay.late_ms == 0
    delay.ask(1.0)
    assert delay.busy(5.0)
    delay.answered(10.0)
    assert not delay.busy(10.0) and delay.late_ms == 9000
    delay.ask(11.0)
    delay.answered(11.0 + LATE_S / 2)
    assert delay.late_ms == 0


async def test_pictures_that_were_overtaken_are_not_drawn(monkeypatch):
    now_s = 0.0
    monkeypatch.setattr(app_module, "monotonic", lambda: now_s)
    stage, test = staged()
    asked: list[str] = []
    async with test as pilot:
        await settled(stage, pilot)
        app = stage.app
        app.delay = Delay()
        app.write_to_terminal = asked.append
        drawn: list[float] = []
        show = app.show
        monkeypatch.setattr(app, "show", lambda: (drawn.append(now_s), show()))
        app.fold()
        await pilot.pause()
        assert asked[0] == QUESTION
        app.post_message(events.CursorPosition(2, 3))
        await pilot.pause()
        app.fold()
        await pilot.pause()
        before = len(drawn)
        now_s = 8.0
        app.fold()
        assert len(drawn) == before, "the last picture has not arrived"
        app.post_message(events.CursorPosition(2, 3))
        await pilot.pause()
        app.fold()
        await pilot.pause()
        assert len(drawn) > before and "8 s late: slow connection" in stage.text()


async def test_keys_typed_after_q_do_nothing():
    """In one burst, faster than the dashboard ends."""
    stage, test = staged(admin=True)
    async with test as pilot:
        await settled(stage, pilot)
        for key in ("q", "e", "j", "question_mark", "g", "h", "4", "x"):
            stage.app.post_message(events.Key(key, None))
        await pilot.pause()
    assert stage.app.return_code == 0


async def test_keys_before_a_box_is_drawn_do_no_harm():
    stage, test = staged()
    async with test as pilot:
        await settled(stage, pilot)
        for key in ("e", "j", "q", "question_mark", "j", "escape", "e", "e", "q", "q"):
            stage.app.post_message(events.Key(key, None))
        await pilot.pause()
    assert stage.app.return_code == 0
