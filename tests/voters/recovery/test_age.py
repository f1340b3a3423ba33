"""The age that ``trex-voter recover`` shows comes from the data, and never from a file's date."""

from __future__ import annotations

import time
from types import SimpleNamespace

import pytest

from trex_paxos.core.paxos.state import Run
from trex_paxos.core.wire.messages import NO_BALLOT, Kind, Value, encode_value
from trex_paxos.voters.recovery import in_place, salvage


@pytest.mark.parametrize(
    ("time_ms", "words"),
    [
        (0, "Its age is unknown."),
        (1 << 62, "Its age is unknown."),
        (1_767_225_600_000, "It has the writes up to 2026-01-01 00:00:00 UTC, which is "),
        (int(time.time() - 7.5 * 86_400) * 1000, "which is 7 days, 1"),
        (int(time.time() + 86_400) * 1000, "which is ahead of this machine's clock."),
    ],
    ids=["none", "absurd", "date", "a week", "tomorrow"],
)
def test_the_age_is_shown_whatever_the_clock_was(time_ms, words):
    assert words in in_place._age_in_words(time_ms)


def test_values_beyond_a_gap_do_not_make_a_disk_look_newer():
    def at(time_ms):
        return encode_value(Value(Kind.NOOP, NO_BALLOT, time_ms))

    runs = tuple(Run(slot, NO_BALLOT, (at(slot * 10),)) for slot in (6, 7, 9))
    assert salvage._time_ms([at(50)], SimpleNamespace(fixed=5, accepted=runs)) == 70
    assert salvage._time_ms([at(50)], SimpleNamespace(fixed=5, accepted=runs[1:])) == 50
