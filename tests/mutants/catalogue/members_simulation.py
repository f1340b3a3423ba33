# ruff: noqa: E501 - edits and test names are copied whole
"""A mutant for each rule of the simulation of members. The number in a name is the rule's."""

from tests.mutants.tree import Mutant

CONTROL = "trex_core/metadata/members/control.py"
MEMORY = "trex_core/metadata/members/memory.py"
CONTROLLER = "trex_core/metadata/members/controller.py"
MARKS = "trex_core/metadata/members/marks.py"
SILENCE = "trex_core/metadata/members/silence.py"
CHECKS = "src/trex_paxos/client/holding/checks.py"
HEALTH = "src/trex_paxos/client/holding/health.py"
HOLDER = "src/trex_paxos/client/holding/holder.py"
TEST = "tests/simulation/test_members.py::test_"
STORM = TEST + "the_rules_hold_under_every_kind_of_fault"
LATE = TEST + "a_late_step_of_the_leader_spares_the_next_holder"
DRAIN = TEST + "a_drain_counts_while_the_marks_are_erased"
COPY = TEST + "the_marks_of_a_crashed_process_do_not_give_the_id_to_a_waiting_one"
UNDO = TEST + "a_client_without_marks_ends_its_drain"
SETTINGS = TEST + "a_check_runs_by_its_settings"
STRICT = TEST + "a_strict_member_is_never_suspect"
CLOSED = TEST + "only_a_closed_port_is_no_doubt"
OVERDUE = TEST + "a_member_that_does_not_come_up_is_overdue"
CUT_OFF = TEST + "a_ring_that_was_cut_off_loses_nobody_under_changing_leaders"
ERROR = TEST + "the_error_follows_the_cause_once_a_minute"

_EDITS = (
    ("1-lease-unseen", "a process waits for the lease in the marks", HOLDER, ("ttl_s = await self._ttl_s(other)\n        if not", "ttl_s = await self._ttl_s(found.lease)\n        if not"), ("compare=compare, then", "compare=compare[:2], then"), STORM),
    ("1-outdated-marks", "and goes on waiting if a tool writes older marks", HOLDER, ("if not ttl_s and self._awaited:", "if False:"), COPY),
    ("2-late-step", "a step that comes late does nothing", CONTROL, ("Txn(tuple(compare), (write,))", "Txn((), (write,))"), LATE),
    ("2-no-grace", "a member stays for its grace time", CONTROL, (" and absent_ms >= marks.grace_ms + delay_ms", ""), STORM),
    ("3-drained-removed", "a drain outlasts the grace time", CONTROL, ('not in ("draining", "down")', '!= "down"'), DRAIN),
    ("3-drain-unseen", "a drain counts while the marks are erased", MEMORY, ("= _with_drain_of(member, known)", "= known"), DRAIN),
    ("3-holder-drains-again", "any client's up ends a drain, at the holder", MARKS, ('if member.state != "up":', "if True:"), UNDO),
    ("3-leader-drains-again", "and at the leader", MEMORY, ('damaged.state == "up" or lacks_drain', "lacks_drain"), UNDO),
    ("4-never-fails", "a member whose check fails goes down", HEALTH, ("length=self.length + 1", "length=1"), STORM),
    ("5-writes-at-rest", "only a difference is written", HEALTH, ("if self.takes_new_error(new, errors if may_rewrite else ()):", "if True:"), STORM),
    ("6-silence-is-loss", "silent voters are no loss", HOLDER, (", on_revival=lambda: None", ""), STORM),
    ("7-interval", "a check has its interval", HOLDER, ("+ self._options.check_interval_s", "+ 1"), SETTINGS),
    ("7-timeout", "its timeout", CHECKS, ("move_on_after(self.timeout_s)", "move_on_after(1.25)"), SETTINGS),
    ("7-failures", "and its number of failures", HEALTH, ("streak.length >= rules.failures", "streak.length >= 3"), SETTINGS),
    ("8-strict-suspect", "a strict member is never suspect", HEALTH, ("if rules.is_strict or (", "if ("), STRICT),
    ("9-closed-suspect", "a closed port is no doubt", HEALTH, (" or (streak.is_certain and is_settled)", ""), CLOSED),
    ("9-closed-for-ever", "another error is doubt again", HEALTH, ("if rules.is_strict or (", "if rules.is_strict or was_ruled_out or ("), CLOSED),
    ("10-never-overdue", "a member that does not come up is overdue", HEALTH, ("waited_s >= OVERDUE_S", "False"), OVERDUE),
    ("10-soon-overdue", "but only after three minutes", HEALTH, (">= OVERDUE_S", ">= 120"), OVERDUE),
    ("11-silence-removes", "total silence removes nobody", CONTROLLER, ("if silence.spares(member_id):", "if False:"), CUT_OFF),
    ("11-nobody-awaited", "the others may follow a member that has returned", CONTROLLER, ("if silence.awaits(member_id):", "if False:"), CUT_OFF),
    ("11-dead-awaited", "a new member ends the wait at once", SILENCE, ("if member_id in self._returned else", 'if standing == "up" else'), TEST + "a_dead_ring_makes_way_for_a_new_member"),
    ("11-overdue-forgotten", "also under a new leader", CONTROLLER, (" - absent_before_ms(marks)", ""), TEST + "a_dead_ring_makes_way_for_a_new_member"),
    ("11-longer", "the wait ends after 15 minutes", CONTROLLER, ("return DELAY_MS_MAX", "return 2 * DELAY_MS_MAX"), TEST + "a_dead_ring_is_removed_after_15_minutes"),
    ("12-first-error", "the error follows the cause", HEALTH, ("now_s - self.error_since_s >= REWRITE_S", "False"), ERROR),
    ("12-each-error", "at most once a minute", HEALTH, ("now_s - self.error_since_s >= REWRITE_S", "True"), ERROR),
)  # fmt: skip

MUTANTS = tuple(
    Mutant(f"fleet-{name}", rule, file, tuple(edits), test)
    for name, rule, file, *edits, test in _EDITS
)
