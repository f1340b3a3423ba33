"""The back-off and the window that voters and engines share."""

from trex_paxos.core.pacing import (
    ANSWERS_KEPT,
    HORIZON_TICKS,
    WINDOW_BYTES_MIN,
    Backoff,
    Doubling,
    Window,
)

MIB = 1 << 20


def test_a_pause_doubles_up_to_its_limit_until_it_is_reset():
    pause = Doubling(0.5, 3.0)
    assert [pause.take() for _ in range(5)] == [0.5, 1, 2, 3, 3]
    pause.reset()
    assert pause.current == 0.5
    pause.double()
    assert pause.current == 1


def test_the_wait_doubles_after_a_few_repeats_up_to_its_ceiling():
    backoff = Backoff(4, 100)
    assert [backoff.wait(repeats) for repeats in range(10)] == [4, 4, 4, 4, 8, 16, 32, 64, 100, 100]
    assert backoff.wait(10**9) == 100


def test_the_wait_follows_the_answers_and_forgets_an_overload_at_once():
    backoff = Backoff(4, 100)
    backoff.measure(0)
    for _ in range(ANSWERS_KEPT):
        assert backoff.wait(0) == 4
        backoff.measure(15)
    assert backoff.wait(0) == 30
    backoff.measure(1)
    assert backoff.wait(0) == 4


def delivered(window, tick, size):
    window.flying += size
    window.arrive(tick, size)


def test_a_window_holds_what_has_arrived_lately():
    window = Window()
    assert window.room(0) == WINDOW_BYTES_MIN
    for tick in (1, 1, 2):
        delivered(window, tick, MIB)
    assert window.room(1 + HORIZON_TICKS) == 3 * MIB
    assert window.room(2 + HORIZON_TICKS) == MIB
    assert window.room(3 + HORIZON_TICKS) == WINDOW_BYTES_MIN


def test_a_long_path_has_a_longer_horizon_but_a_long_queue_has_not():
    far, queued, slow = Window(), Window(), Window()
    for window, answers in ((far, [5]), (queued, [0, 50]), (slow, [500])):
        delivered(window, 0, MIB)
        for ticks in answers:
            window.measure(ticks)
    assert queued.room(HORIZON_TICKS + 1) == WINDOW_BYTES_MIN
    assert [far.room(HORIZON_TICKS + ticks) for ticks in (5, 6)] == [MIB, WINDOW_BYTES_MIN]
    assert slow.room(2 * HORIZON_TICKS + 1) == WINDOW_BYTES_MIN


def test_an_idle_link_takes_any_size_and_a_nearly_full_window_nothing():
    window = Window()
    window.flying = WINDOW_BYTES_MIN // 2
    assert window.fits(0, MIB)
    window.flying += 1
    assert window.room(0) == 0
    assert not window.fits(0, 1)
    delivered(window, 0, MIB)
    assert window.fits(0, MIB - window.flying)
    assert not window.fits(0, MIB)
