"""Mutants of the marks, which keep an engine's divergence with its state (P12)."""

from tests.mutants.tree import one

MARKS = "core/engine/test_marks.py::"
COPIES = MARKS + "test_copies_of_a_wrong_state_are_reported"
RESTART = MARKS + "test_a_restart_of_all_voters_keeps_the_report"
CLEARED = MARKS + "test_a_wrong_voter_that_catches_up_by_a_right_snapshot_is_cleared"

MUTANTS = (
    one(
        "engine-marks-not-written",
        "P12: a finding is stored at once",
        "trex_core/engine/store.py",
        "self.marks, self._must_replace = marks, True",
        "self.marks = marks",
        MARKS + "test_a_voter_that_is_down_stays_in_the_report",
    ),
    one(
        "engine-marks-not-compared",
        "P12: stored marks keep the report up",
        "trex_core/engine/marks.py",
        "is_marked = newest is not None and newest.differs",
        "is_marked = False",
        RESTART,
    ),
    one(
        "engine-marks-silent-voter-forgotten",
        "P12: a voter that is down stays in the report",
        "trex_core/engine/comparing.py",
        "differs = disk in marks.differing",
        "differs = False",
        MARKS + "test_a_voter_that_is_down_stays_in_the_report",
    ),
    one(
        "engine-marks-opposite-not-taken",
        "P12: both states get their side of a finding",
        "trex_core/engine/marks.py",
        "if mark.other == me and",
        "if False and",
        MARKS + "test_one_voter_that_has_stored_the_finding_tells_the_other",
    ),
    one(
        "engine-marks-not-copied",
        "P12: a snapshot carries the marks of its state",
        "trex_core/engine/store.py",
        "marks=self.marks.held",
        "marks=()",
        COPIES,
    ),
    one(
        "engine-marks-earlier-snapshot-served",
        "P12: a marked voter serves no snapshot from before the finding",
        "trex_core/engine/store.py",
        "if reply.slot >= self.marks.slot:",
        "if True:",
        COPIES,
    ),
    one(
        "engine-marks-any-side-differs",
        "P12: two right voters do not differ by their marks",
        "trex_core/engine/marks.py",
        "if mark in opposed or",
        "if mark not in theirs.held or",
        MARKS + "test_a_copy_of_either_right_voter_ends_the_report",
    ),
    one(
        "engine-marks-ended-by-earlier-equality",
        "P12: states that were equal before a copy prove nothing",
        "trex_core/engine/marks.py",
        "if equal < copied:",
        "if False:",
        MARKS + "test_states_that_were_equal_before_a_copy_do_not_end_the_report",
    ),
    one(
        "engine-marks-end-not-stored",
        "P12: equal states end a divergence for good",
        "trex_core/engine/marks.py",
        "return with_finding(equal, differs=False), False",
        "return mine, False",
        MARKS + "test_equal_states_end_the_report_for_good",
    ),
    one(
        "engine-marks-equal-state-gets-no-side",
        "P12: a voter that has missed the finding learns its side",
        "trex_core/engine/marks.py",
        "if mark.slot <= equal)",
        "if False)",
        MARKS + "test_a_voter_that_has_missed_the_finding_takes_the_side_of_its_equal",
    ),
    one(
        "engine-marks-finding-outlives-its-state",
        "P12: a finding is about a state, not about a storage",
        "trex_core/engine/marks.py",
        "slot if held else self.copied",
        "self.copied",
        CLEARED,
    ),
    one(
        "engine-marks-late-message-counts",
        "P4: a late message does not bring back the marks of a replaced state",
        "trex_core/engine/comparing.py",
        "if (boot, marks.copied) >= (known_boot, known.copied):",
        "if True:",
        CLEARED,
    ),
    one(
        "engine-warning-copy-silent",
        "P12: a voter reports that it has copied a state from which it differed",
        "trex_core/engine/node.py",
        "self._comparing.before_copy(sender[:2], snapshot.slot, marks)",
        "pass",
        MARKS + "test_only_a_voter_that_copies_a_state_from_which_it_differed_warns",
    ),
    one(
        "engine-warning-copy-of-a-copy-silent",
        "P12: a voter reports that it has copied a state from which it differed",
        "trex_core/engine/comparing.py",
        "if is_marked or source in",
        "if source in",
        MARKS + "test_a_voter_warns_if_it_copies_a_new_storage_that_has_copied_the_other_side",
    ),
    one(
        "engine-warning-unmarked-copy-silent",
        "P12: a voter reports that it has copied a state from which it differed",
        "trex_core/engine/comparing.py",
        "is_marked or source in mine.differing",
        "is_marked",
        MARKS + "test_a_voter_warns_if_it_copies_a_differing_voter_that_sends_no_marks",
    ),
    one(
        "engine-warning-equal-snapshots-trusted",
        "P12: equal snapshots may omit a field in which the voters still differ",
        "trex_core/engine/comparing.py",
        "self.warnings.add(ONLY_SNAPSHOTS_EQUAL)",
        "pass",
        MARKS + "test_a_warning_stays_until_a_restart_if_only_equal_snapshots_end_the_report",
    ),
)
