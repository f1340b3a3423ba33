"""When an agent's problem counts, and how reports and voters carry it."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.core.stream.test_census import census_of, listed
from tests.core.stream.test_listener_faults import WELL
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.monitoring.metrics import VOTER
from trex_paxos.core.monitoring.problems import COUNTS_MS, LOOK_MS, ProblemClock, Undone
from trex_paxos.core.stream.listener_faults import PROBLEMS, Fault, faults_of
from trex_paxos.core.stream.roster import DIGEST_BYTES, Roster, sane
from trex_paxos.core.wire.frames import DATAGRAM_BODY_BYTES_MAX, encode_body
from trex_paxos.core.wire.messages import ListenerRow, Problem

FILE = Undone(Fault.STALE_FILE, "files.a")
STALE = Problem("stale_file", 1, ("files.a",))
IDLE = Problem("idle_ring", 1, ("files.b",))


class Agent:
    def __init__(self, lasted_ms=()):
        self.clock, self.confirmed_ms = ProblemClock(dict(lasted_ms)), 1_000_000

    def after(self, ms, *undone):
        """The problems after ``undone`` has been so for ``ms`` more, in touch with the voters."""
        problems = self.clock.look(undone, self.confirmed_ms)
        for _ in range(ms // LOOK_MS):
            self.confirmed_ms += LOOK_MS
            problems = self.clock.look(undone, self.confirmed_ms)
        return problems


def test_a_problem_counts_after_a_minute_and_ends_at_once():
    agent = Agent()
    assert agent.after(COUNTS_MS - LOOK_MS, FILE) == ()
    assert agent.after(LOOK_MS, FILE) == (STALE,)
    assert agent.after(0) == ()
    assert agent.after(COUNTS_MS - LOOK_MS, FILE) == ()


def test_the_time_of_absent_voters_and_of_a_pause_does_not_count():
    agent = Agent()
    agent.after(COUNTS_MS - LOOK_MS, FILE)
    agent.confirmed_ms += 10 * COUNTS_MS
    assert agent.after(0, FILE) == ()
    assert agent.after(10 * COUNTS_MS, FILE._replace(is_paused=True)) == ()
    assert agent.after(LOOK_MS, FILE) == (STALE,)
    assert agent.after(LOOK_MS, FILE._replace(is_paused=True)) == (STALE,)


def test_a_file_that_is_always_pending_but_often_written_is_no_problem():
    agent = Agent()
    for successes in range(10):
        assert agent.after(COUNTS_MS // 2, FILE._replace(successes=successes)) == ()


def test_the_next_program_goes_on_with_the_time_until_it_succeeds():
    old = Agent()
    old.after(COUNTS_MS - LOOK_MS, FILE._replace(successes=7))
    assert Agent(old.clock.lasted_ms).after(LOOK_MS, FILE) == (STALE,)
    assert Agent(old.clock.lasted_ms).after(LOOK_MS, FILE._replace(successes=1)) == ()


@pytest.mark.parametrize(("name", "named"), [("a", 3), ("x" * 30, 2), ("\x1b\udc80é" * 300, 1)])
def test_the_largest_report_fits_into_a_datagram(name, named):
    undone = [Undone(fault, f"{number}{name}") for fault in PROBLEMS for number in range(400)]
    problems = Agent().after(COUNTS_MS, *undone)
    assert [(each.total, len(each.tables)) for each in problems] == [(400, named)] * len(PROBLEMS)
    assert all(table.isprintable() for each in problems for table in each.tables)
    numbers = {
        name: 2**63 - 1 for name in WELL.__struct_fields__ if type(getattr(WELL, name)) is int
    }
    report = replace(
        replace(WELL, **numbers),
        name="n" * 128, version="v" * 64, helps="10.100.100.100:65535", sent_epoch=0,
        problems=problems,
    )  # fmt: skip
    assert sane(report) and len(encode_body(report)) <= DATAGRAM_BODY_BYTES_MAX
    assert not sane(replace(report, problems=problems * 100))


def test_a_kind_of_a_later_version_is_ignored():
    report = replace(WELL, problems=(Problem("later", 1, ()), STALE))
    assert list(faults_of(report, LEVEL, is_silent=False)) == [Fault.STALE_FILE]


def test_a_voter_names_the_tables_among_thousands_of_listeners():
    roster = Roster()
    for number in range(3000):
        problems = {0: (STALE,), 1: (IDLE,)}.get(number % 1000, ())
        roster.heard(replace(WELL, name=f"agent,{number}", problems=problems), 0)
    assert roster.size(1_000) == 3000
    digest = roster.digest(1_000, DIGEST_BYTES + roster.problem_row_bytes)
    assert digest.with_problem == 3 and digest.rows[0].report.problems == (STALE,)
    faults = roster.faults(LEVEL, 1_000, names_max=1)
    assert [(each.fault, each.total) for each in faults] == [("idle_ring", 3), ("stale_file", 3)]
    (metric,) = (each for each in VOTER if each.name == "trex_agent_problem")
    assert metric.of(SimpleNamespace(status=SimpleNamespace(listener_faults=faults)), 0) == {
        ("agent,0", "stale_file", "files.a"): 1,
        ("agent,1", "idle_ring", "files.b"): 1,
    }


@pytest.mark.parametrize(("newest", "shown"), [(None, (STALE,)), ((), ())])
def test_the_copy_of_an_old_voter_hides_no_problem(newest, shown):
    rows = [ListenerRow(5, replace(WELL, problems=(STALE,)), False)]
    rows += [ListenerRow(0, replace(WELL, applied=11, problems=newest), False)]
    (listener,) = census_of(*map(listed, rows)).listeners()
    assert (listener.report.applied, listener.report.problems) == (11, shown)
