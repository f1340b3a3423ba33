# ruff: noqa: E501 - edits and test names are copied whole
"""A mutant for each rule of the simulation of members. The number in a name is the rule's."""

from tests.mutants.tree import Mutant

CONTROL = "trex_core/metadata/members/control.py"
MEMORY = "trex_core/metadata/members/memory.py"
HEALTH = "voters/client/holding/health.py"
HOLDER = "voters/client/holding/holder.py"
TEST = "tests/simulation/test_members.py::test_"
STORM = TEST + "the_rules_hold_under_every_kind_of_fault"
LATE = TEST + "a_late_step_of_the_leader_spares_the_next_holder"
DRAIN = TEST + "a_drain_counts_while_the_marks_are_erased"
COPY = TEST + "the_marks_of_a_crashed_process_do_not_give_the_id_to_a_waiting_one"

_EDITS = (
    ("1-lease-unseen", "a process waits for the lease in the marks", HOLDER, ("ttl_s = await self._ttl_s(other)\n        if not", "ttl_s = await self._ttl_s(found.lease)\n        if not"), ("compare=compare, then", "compare=compare[:2], then"), STORM),
    ("1-outdated-marks", "and goes on waiting if a tool writes older marks", HOLDER, ("if not ttl_s and self._awaited:", "if False:"), COPY),
    ("2-late-step", "a step that comes late does nothing", CONTROL, ("Txn(tuple(compare), (write,))", "Txn((), (write,))"), LATE),
    ("2-no-grace", "a member stays for its grace time", CONTROL, (" and absent_ms >= marks.grace_ms", ""), STORM),
    ("3-drained-removed", "a drain outlasts the grace time", CONTROL, ('not in ("draining", "down")', '!= "down"'), DRAIN),
    ("3-drain-unseen", "a drain counts while the marks are erased", MEMORY, ("= _with_drain_of(member, known)", "= known"), DRAIN),
    ("4-never-fails", "a member whose check fails goes down", HEALTH, ("length=self.length + 1", "length=1"), STORM),
    ("5-writes-at-rest", "only a difference is written", HEALTH, ("if is_other or (may_rewrite and _has_changed(self.error, errors)):", "if True:"), STORM),
    ("6-silence-is-loss", "silent voters are no loss", HOLDER, (", on_revival=lambda: None", ""), STORM),
)  # fmt: skip

MUTANTS = tuple(
    Mutant(f"fleet-{name}", rule, file, tuple(edits), test)
    for name, rule, file, *edits, test in _EDITS
)
