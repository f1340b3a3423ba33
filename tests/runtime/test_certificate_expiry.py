"""Warnings before a certificate expires: logged early enough, and not repeated too often."""

from __future__ import annotations

import logging
import time

from trex_paxos.core.access import Grant, Holder
from trex_paxos.runtime import certificate_expiry
from trex_paxos.runtime.certificate_expiry import Expiry

DAY_S = 86400
LOG = logging.getLogger("trex.tested")


def ending(days: float, serial: str = "1") -> Holder:
    return Holder(Grant("voter-1", "voter"), serial, 0, int(time.time() + days * DAY_S))


def test_it_warns_for_30_days_once_a_day_and_then_says_that_it_is_over(caplog, monkeypatch):
    watch = Expiry(LOG, {"voter": 1})

    def logged() -> list[tuple[int, str]]:
        found = [(record.levelno, record.getMessage()) for record in caplog.records]
        caplog.clear()
        return found

    assert watch.look(ending(31)) == "" and logged() == []
    soon = [(logging.WARNING, "tested.certificate.ends")]
    assert watch.look(ending(29)) == "" and logged() == soon
    assert watch.look(ending(29)) == "" and logged() == []
    now_s = time.monotonic()
    monkeypatch.setattr(certificate_expiry.time, "monotonic", lambda: now_s + DAY_S + 1)
    assert watch.look(ending(28)) == "" and logged() == soon
    for count in (1, 0):
        assert "expired on" in watch.look(ending(-1))
        assert logged() == [(logging.ERROR, "tested.certificate.invalid")] * count
    assert watch.look(ending(365, "2")) == "" and logged() == []


def test_a_warning_says_when_and_what_to_do(caplog):
    Expiry(LOG, {"voter": 1}).look(ending(3))
    fields = caplog.records[0].trex_fields
    assert fields["voter"] == 1
    assert "ends on 2" in fields["why"] and "trex cert renew voter-1" in fields["advice"]
