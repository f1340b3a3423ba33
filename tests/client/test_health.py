"""A holder's pure decisions: its member's health, and its wait for an id."""

from itertools import groupby, product

import pytest

from trex_paxos.client.holding.decisions import Id, Sighting, wait_after, with_health
from trex_paxos.client.holding.health import STOPPED, Outcome, Result, Rules, failed_server
from trex_paxos.core.metadata.members.marks import Cause, Marks

OUTCOMES = {".": Outcome.PASSED, "n": Outcome.NO, "c": Outcome.CLOSED, "e": Outcome.ERROR}
LETTERS = {Cause.STARTING: "s", Cause.OVERDUE: "O", Cause.STANDBY: "y", Cause.BROKEN: "B"}
USUAL, STRICT = Rules(), Rules(is_strict=True)


def healths(results, rules=USUAL, health=STOPPED):
    """The health after each of ``results``, which come a second apart."""
    for now_s, result in enumerate(results):
        yield (health := health.after(result, rules, now_s))


def written(checks, rules, first=STOPPED):
    """A letter for the marks after each check: "." is up, "F" is failing, and see LETTERS."""
    letters = ""
    for health in healths((Result(OUTCOMES[each], each) for each in checks), rules, first):
        marks = with_health(Marks(grace_ms=0), health, 1)
        letters += LETTERS.get(marks.cause) or {None: ".", "failing": "F"}[marks.down]
    return letters


@pytest.mark.parametrize(
    ("rules", "checks", "expected"),
    [
        (USUAL, "ccc.ee.nen.", "sss......F."),
        (Rules(failures=1), ".e.c", ".F.B"),
        (USUAL, ".ccceccc.", "...BFFFB."),
        (STRICT, "cn.nnn.eee", "sy...y...B"),
        (STRICT, "nenecennn", "yyyyyBBBy"),
    ],
)
def test_what_follows_from_a_row_of_checks(rules, checks, expected):
    assert written(checks, rules) == expected


def test_every_short_row_of_checks():
    for checks in map("".join, product(OUTCOMES, repeat=5)):
        usual, strict = written(checks, USUAL)[-1], written(checks, STRICT)[-1]
        assert (usual == ".") == (strict == ".") == ("." in checks[-3:]), checks
        assert (usual == "s") == ("." not in checks), checks
        assert (usual == "B") == ("." in checks and checks.endswith("ccc")), checks
        assert strict != "F", checks


def test_a_start_is_overdue_after_three_minutes_but_a_standby_never():
    assert written("n" * 182, USUAL) == written("c" * 182, STRICT) == "s" * 180 + "OO"
    assert written("n" * 182, STRICT) == "y" * 182


def test_a_failed_server_is_out_of_order_until_it_answers():
    crashed = failed_server("signal")
    assert written("cen" * 70 + ".eee", USUAL, crashed) == "B" * 210 + "...F"
    assert written("cennn", STRICT, crashed) == "BBBBy"
    *_, last = healths([Result(Outcome.NO, "status 503")] * 100, health=crashed)
    assert last.error == crashed.error and last.report.endswith("status 503")


def changes(texts):
    """The seconds at which the text changes."""
    return [next(same)[0] for _, same in groupby(enumerate(texts), lambda each: each[1])]


@pytest.mark.parametrize(
    ("error_at", "writes", "logs"),
    [
        (lambda s: "status 500" if s < 10 else "status 503", [60], [12]),
        (lambda s: "no disk" if s < 90 else f"request {s} has failed", [92], [92]),
        (lambda s: f"request {s} has failed", [], []),
        (lambda s: "ab"[s % 2], [], []),
    ],
)
def test_the_error_follows_a_lasting_change_once_a_minute(error_at, writes, logs):
    seen = list(healths(Result(Outcome.ERROR, error_at(s)) for s in range(170)))
    assert changes(each.error for each in seen) == [0, *writes]
    assert changes(each.report for each in seen) == [0, 2, *logs]


def test_the_output_is_only_for_the_holders_log():
    seen = list(healths(Result(Outcome.NO, "no", output) for output in "aaabbb"))
    assert {each.error for each in seen} == {"no"}
    assert (seen[2].report, seen[5].report) == ("no. Output: a", "no. Output: b")


@pytest.mark.parametrize(
    ("lease", "first", "last"), [(7, Id.EXPIRING, Id.IN_USE), (0, Id.UNMARKED, Id.FREE)]
)
def test_a_wait_for_an_id_counts_only_unbroken_time(lease, first, last):
    wait, states = None, []
    for now_s, connection in ((0, 1), (11, 1), (30, 2), (41, 2), (42, 2)):
        seen = Sighting(lease, not lease, connection)
        wait = wait_after(wait, seen, asked_s=now_s, ends_s=now_s + 12)
        states.append(wait.state)
    assert states == [first] * 4 + [last]
