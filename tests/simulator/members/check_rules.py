"""MS7 to MS10 and MS12: what today's holder makes of the results of its check."""

from __future__ import annotations

from itertools import groupby, pairwise

from trex_paxos.core.metadata.members.conditions import cause_of, condition_of
from trex_paxos.core.metadata.members.marks import Cause, marks_of
from trex_paxos.core.metadata.members.serving import is_suspect

OVERDUE_S = 180
ERRORS = {
    "fails": "an error whose text changes",
    "hangs": "has not ended",
    "is slow": "has not ended",
    "says no": "returned False",
    "is refused": "the port is closed",
}


def judge_write(server, member, now_s):
    """``server`` has written ``member``."""
    setting = server.machine.setting
    assert not (setting("strict") and is_suspect(member)), f"MS8: {member} is suspect"
    if marks_of(member).down == "failing":
        rows = groupby(server.checks, key=lambda check: bool(check.answer))
        most = max((len(list(row)) for passed, row in rows if not passed), default=0)
        # A pause can make a check time out that has returned.
        is_early = most < setting("check_failures") and not server.was_paused
        assert not is_early, f"MS7: {server} is down after {most} failures"
    if cause_of(member) is Cause.OVERDUE:
        failed_s = now_s - server.checks[0].began_s
        assert failed_s >= OVERDUE_S, f"MS10: {server} is overdue after {failed_s} s"


def judge_rest(server, member):
    """``server`` holds ``member``, and its check has long had one result."""
    machine = server.machine
    for first, second in pairwise(server.checks[-5:]):
        pause_s = round(second.began_s - first.began_s, 3)
        assert pause_s >= machine.setting("check_interval_s"), f"MS7: checks every {pause_s} s"
    if member.state != "down":
        return
    answers = {check.answer for check in server.checks}
    is_strict = machine.setting("strict")
    if is_strict and machine.health == "says no":
        expected = "standby", Cause.STANDBY, False
    elif True not in answers and not (is_strict and False in answers):
        expected = "starting", Cause.OVERDUE, False
    elif is_strict or machine.health == "is refused":
        expected = "failing", Cause.BROKEN, False
    else:
        expected = "failing", None, True
    condition = condition_of(member)
    found = condition.why, cause_of(member), is_suspect(member)
    assert found == expected, f"MS9 and MS10: a check {machine.health}, and gives {member}"
    assert ERRORS[machine.health] in condition.error, f"MS12: {machine.health}: {condition}"
