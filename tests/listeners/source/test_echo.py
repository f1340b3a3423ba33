"""A listener notices that the leader does not hear it, and only then."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from tests.core.stream.reports import report
from tests.listeners.backbone import BALLOT, DIGEST
from trex_paxos.core.stream.roster import Roster, mean_interval_ms
from trex_paxos.core.wire.messages import StreamTip
from trex_paxos.listeners.source.echo import ReportEcho

ME = 70_000
TIP_MS = 80


def noticed_ms(for_ms, is_heard, *, others=0, every_ms=0, has_leader=lambda _: True):
    """When a listener among ``others`` finds that it is not heard; None: never. A tenth of the
    leader's heartbeats is lost."""
    roster, echo, draw = Roster(), ReportEcho(ME), random.Random(1).random
    every_ms = every_ms or mean_interval_ms(others + 1)
    for now_ms in range(0, for_ms, TIP_MS):
        if now_ms % every_ms < TIP_MS:
            for other in range(others):
                roster.heard(replace(report(str(other)), instance=other), now_ms)
            echo.sent(now_ms / 1000)
            if is_heard(now_ms):
                roster.heard(replace(report("me"), instance=ME), now_ms)
        digest = replace(DIGEST, listeners=roster.digest(now_ms, 400))
        tip = StreamTip(BALLOT, True, 0, b"", digest)
        if has_leader(now_ms) and draw() > 0.1 and echo.is_missing(tip, now_ms / 1000):
            return now_ms
    return None


@pytest.mark.parametrize("others", [0, 500])
def test_a_listener_that_is_heard_never_doubts_it(others):
    assert noticed_ms(120_000, lambda _: True, others=others) is None


@pytest.mark.parametrize(("others", "within_ms"), [(0, 9_000), (500, 50_000)])
@pytest.mark.parametrize("since_ms", [0, 20_000])
def test_a_listener_notices_that_it_is_not_heard(others, within_ms, since_ms):
    noticed = noticed_ms(90_000, lambda now_ms: now_ms < since_ms, others=others)
    assert noticed is not None and since_ms < noticed <= since_ms + within_ms


def test_a_few_lost_reports_are_no_evidence():
    assert noticed_ms(60_000, lambda now_ms: now_ms % 6_000 < 2_000) is None
    assert noticed_ms(60_000, lambda now_ms: now_ms % 4_000 < 160, every_ms=160) is None


def test_reports_that_were_sent_while_no_leader_was_heard_do_not_count():
    def is_up(now_ms):
        return not 10_000 < now_ms < 30_100

    assert noticed_ms(60_000, is_up, has_leader=is_up) is None
