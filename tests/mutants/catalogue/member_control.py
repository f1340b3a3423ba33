# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the leader's controller of members, and of the guard of their leases."""

from tests.mutants.tree import one

CONTROL = "trex_core/metadata/members/control.py"
CONTROLLER = "trex_core/metadata/members/controller.py"
MEMORY = "trex_core/metadata/members/memory.py"
GUARD = "voters/server/members/lease_guard.py"
CORE = "core/metadata/members/test_control.py::test_"
EVERY = CORE + "every_kept_member_becomes_what_it_should_be"
ORDERS = CORE + "no_order_of_events_harms_a_held_member_or_leaves_a_dead_one"
RESTORED = "core/metadata/members/test_restoring.py::test_"
LEADER = "voters/server/test_kept_members.py::test_"
WAITS = LEADER + "a_revocation_waits_for_a_mark_that_is_on_its_way"
KNOWS = LEADER + "the_guard_knows_aliases_and_snapshots"

_EDITS = (
    ("late-step", "a step compares the member's slot", CONTROL, "slot=member.updated_slot", "exists=True", ORDERS),
    ("living-lease", "a step compares that the lease has ended", CONTROL, "compare.append(LeaseCompare(marks.lease, alive=False))", "pass", ORDERS),
    ("drain-removed", "a drain outlasts the grace time", CONTROL, '("draining", "down")', '("down",)', EVERY),
    ("rejected-step", "a dead member without room goes down", CONTROL, "if changes:", "if True:", CORE + "a_member_without_room_for_marks_goes_down_and_is_removed"),
    ("pause-counts", "the grace time needs a leader", CONTROLLER, "min(now_ms - self._advanced_ms, ROUND_MS_MAX)", "now_ms - self._advanced_ms", CORE + "the_grace_time_does_not_run_without_a_leader"),
    ("old-absence", "a holder ends the grace time", CONTROLLER, "self._absent_since_ms.pop(member_id, None)", "pass", CORE + "each_holder_begins_the_grace_time_anew"),
    ("outdated-marks", "old marks do not replace a living holder", MEMORY, "if before.lease in leases and marks.lease not in leases:", "if False:", EVERY),
    ("unguarded", "prefixes guard a kept member's lease", "voters/server/leadership.py", "return self._lease_guard.refusal(command)", "return None", LEADER + "only_a_writer_of_the_member_makes_it_silent"),
    ("one-member-is-enough", "all members of the lease count", GUARD, "not all(", "not any(", KNOWS),
    ("alias", "an alias is guarded", GUARD, "lease_named(replica.metadata.state, revoke.lease)", "revoke.lease", KNOWS),
    ("mark-in-flight", "a proposed mark is guarded", GUARD, "self._named[int(lease)] = slot", "pass", WAITS),
    ("recovered-mark", "a recovered mark is guarded", GUARD, "max(self._barrier,", "max(0,", WAITS),
    ("restored-holder", "no old lease holds a restored member", "trex_core/metadata/members/restoring.py", "lease=0, ", "", LEADER + "the_members_of_a_backup_are_stopped"),
    ("restored-on-lease", "a missed member outlasts its old lease", "trex_core/metadata/members/restoring.py", "MISSED_MS), 0", "MISSED_MS), member.lease", RESTORED + "the_members_that_served_are_missed_for_a_day"),
    ("restored-for-ever", "a ring that is back can be stopped", MEMORY, "up_slot > row.updated_slot", "False", RESTORED + "a_ring_that_is_back_can_be_stopped_on_purpose"),
    ("restored-plain", "a member of the backup is not back", MEMORY, "up_slot > row.updated_slot", "up_slot >= row.updated_slot", RESTORED + "a_plain_member_of_the_backup_is_not_back"),
)  # fmt: skip

MUTANTS = tuple(one(f"member-control-{name}", *rest) for name, *rest in _EDITS)
