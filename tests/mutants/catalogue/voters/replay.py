"""Mutants of what keeps an edited command from rewriting the past."""

from tests.mutants.tree import one

CHECK = "voters/server/admin/replay_check.py"
FILES = "voters/storage/results.py"
STARTUP = "voters/server/startup.py"
VOTER = "voters/server/voter.py"
LIVE = "voters/server/test_replay.py::test_"
WAYS = "voters/recovery/test_ways_out.py::test_"
CRASH = LIVE + "other_results_after_a_crash_are_refused_until_the_old_code_ran"

MUTANTS = (
    one(
        "replay-meaning-is-not-checked",
        "logged calls keep their meaning, also where no result shows it",
        STARTUP,
        "        results.record_meaning(snapshot_slot)\n",
        "",
        LIVE + "an_edit_that_changes_no_result_but_the_state_is_refused",
    ),
    one(
        "replay-new-disk-runs-old-calls",
        "a new disk begins with the newest snapshot of a user's code",
        "voters/net/catchup.py",
        "state = first == 1 and",
        "state = False and",
        LIVE + "a_new_disk_does_not_run_the_calls_from_before_a_bug_fix",
    ),
    one(
        "replay-stop-leaves-a-backlog",
        "the snapshot of a clean stop holds every fixed slot",
        VOTER,
        "            await self._apply_rest(until_s)\n",
        "            pass\n",
        LIVE + "a_clean_stop_leaves_nothing_to_replay",
        dies_of="VoterFailedError",
    ),
    one(
        "replay-with-other-results-starts",
        "a replay with other results is refused",
        STARTUP,
        "new_results=accept_new_results, edited_commands",
        "new_results=True, edited_commands",
        CRASH + "[True]",
    ),
    one(
        "replay-skips-unmarked-slots",
        "slots that were applied are checked, also if the journal does not mark them as fixed",
        CHECK,
        "            found = FixedRecord(slot, chain)\n",
        "            pass\n",
        CRASH + "[False]",
    ),
    one(
        "replay-trusts-results-of-another-log",
        "a recorded result proves only the chain that it was recorded with",
        FILES,
        "            if entry == self._entry(chain, checksum):\n",
        "            if entry == self._entry(entry, checksum):\n",
        "voters/storage/test_results.py::test_entries_are_read_back_across_files_and_only_for_their_log_and_journal",
    ),
    one(
        "replay-of-salvage-is-not-checked",
        "a salvage with other results is refused",
        "voters/recovery/salvage.py",
        "new_results=accept_new_results, edited_commands",
        "new_results=True, edited_commands",
        LIVE + "a_machine_and_its_salvage_are_checked",
    ),
    one(
        "replay-failed-stop-ends-well",
        "a stop whose snapshot has failed says so",
        VOTER,
        "if why_unsaved and self.failure is None:",
        "if False:",
        LIVE + "a_stop_without_its_snapshot_fails_and_loses_nothing",
    ),
    one(
        "replay-under-changed-code-is-silent",
        "a replay under changed code says so, also where the results agree",
        STARTUP,
        "        results.warn_of_changed_code()\n",
        "",
        WAYS + "an_edit_is_rejected_or_else_named_until_the_old_code_is_back",
    ),
    one(
        "replay-known-edit-is-accepted",
        "a service does not replay an edited command unasked",
        "voters/server/admin/replay_check.py",
        "if self._edits and not edited_commands:",
        "if False:",
        WAYS + "an_edit_is_rejected_or_else_named_until_the_old_code_is_back",
    ),
    one(
        "replay-known-loss-is-written",
        "a snapshot that is known to lose a variable does not replace the journal",
        "add_ons/service/snapshots/state.py",
        "            if is_own:\n",
        "            if False:\n",
        WAYS + "a_class_variable_is_moved_into_the_state_although_the_stop_fails",
    ),
    one(
        "replay-known-divergence-is-served",
        "a read replica that has diverged rejects queries",
        "add_ons/service/listener/read_replica.py",
        "if why := self._replica.differences.why:",
        'if why := "":',
        "add_ons/service/listener/test_differences.py::test_other_results_are_logged_reported_and_end_readiness_until_a_snapshot",
    ),
    one(
        "replay-notes-stay-outdated",
        "the notes of an earlier run never describe the slots of a later one",
        FILES,
        "            self._delete_outdated_notes()\n",
        "",
        "voters/storage/test_results.py::test_notes_that_a_full_disk_refused_are_never_left_outdated",
    ),
    one(
        "replay-kept-calls-lose-their-time",
        "the calls in a restored state see the time that they first saw",
        "add_ons/service/calls/kept_calls.py",
        "partial(int, call.time_ms)",
        "int",
        WAYS + "a_state_that_cannot_be_written_is_restored",
    ),
)
