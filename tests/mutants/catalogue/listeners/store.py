# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the files in ``listeners/store/``."""

from tests.mutants.tree import one

BACKFILL = "listeners/store/backfill.py"
DATABASE = "listeners/store/database.py"
FILE = "listeners/store/file.py"
SCHEMA = "listeners/store/schema.py"
WRITER = "listeners/store/writer.py"

MUTANTS = (
    one(
        "first-snapshot-offered-is-taken",
        "history begins at a snapshot only if no voter's log reaches back",
        BACKFILL,
        "                if oldest is not None and asked >= len(voters):\n",
        "                if oldest is not None:\n",
        "listeners/store/test_backfill.py::test_another_voters_log_may_reach_back_further",
    ),
    one(
        "state-of-a-later-slot-is-begun-with",
        "the file of the state reached is of use only if the store has got as far",
        BACKFILL,
        "        return past if past.slot <= (self._writer.filled or 0) else self._first\n",
        "        return past\n",
        "listeners/store/test_backfill.py::test_a_file_of_a_later_slot_is_of_no_use",
    ),
    one(
        "rows-and-cursor-apart",
        "rows and the stored slot are one transaction",
        FILE,
        "                self._writer.execute(statement.sql, statement.parameters)\n",
        "                self._writer.execute(statement.sql, statement.parameters)\n                self._writer.commit()\n                self._writer.begin()\n",
        "listeners/store/test_database.py::test_a_failed_transaction_leaves_all_as_it_was",
    ),
    one(
        "failed-transaction-in-memory-is-believed",
        "after a failed transaction the file is believed, not the memory",
        DATABASE,
        "                        self._open()\n                        self._loaded = None\n",
        "                        self._file._failed = False\n",
        "listeners/store/test_database.py::test_what_a_failed_transaction_left_in_memory_is_not_believed",
    ),
    one(
        "commit-that-failed-is-written-twice",
        "a commit that failed but is in the file is not written again",
        DATABASE,
        "                                return  # the failed commit did reach the file\n",
        "                                pass\n",
        "listeners/store/test_database.py::test_a_commit_that_failed_but_is_in_the_file_is_not_written_twice",
        dies_of="StoreMovedError",
    ),
    one(
        "gap-is-stored",
        "slots are stored without a gap",
        DATABASE,
        "            if entry.slot != at:\n",
        "            if entry.slot < at:\n",
        "listeners/store/test_database.py::test_a_gap_or_a_repeat_is_refused",
    ),
    one(
        "expired-session-stays-stored",
        "a session that expired leaves the store",
        DATABASE,
        "            expired = set(names) - after\n",
        "            expired = set()\n",
        "listeners/store/test_database.py::test_an_expired_session_leaves_the_store",
    ),
    one(
        "history-with-a-hole",
        "after a jump history claims nothing below",
        DATABASE,
        "    yield from (Statement(table.clear, ()) for table in LOG_TABLES)\n",
        "    yield from ()\n",
        "listeners/store/test_database.py::test_reset_replaces_everything_and_history_claims_nothing_below",
    ),
    one(
        "store-of-another-cluster",
        "a store of another cluster is refused",
        FILE,
        "        if row[1] != cluster_id:\n",
        "        if not row[1]:\n",
        "listeners/store/test_database.py::test_a_store_of_another_cluster_or_listener_or_a_newer_format_is_refused",
    ),
    one(
        "jump-without-locks-in-sql",
        "a store that takes a snapshot has its claims",
        DATABASE,
        "            inserts(CLAIMS, map(row_json, metadata.claims.rows.values())),\n",
        "",
        "listeners/store/test_locks.py::test_every_slot_is_told_also_after_a_restart_and_a_reset",
    ),
    one(
        "filled-slots-are-added-again",
        "what a restart replays and is there already is not added again",
        DATABASE,
        "        added = [slot for slot in slots if first <= slot.slot <= last]\n",
        "        added = [slot for slot in slots if slot.slot <= last]\n",
        "listeners/store/test_backfill.py::test_it_goes_on_after_any_end",
    ),
    one(
        "newest-slots-are-forgotten",
        "what was stored while history was being filled is in it, too",
        DATABASE,
        "            added.extend(slot for slot in self._recent if slot.slot > last)\n",
        "            pass\n",
        "listeners/store/test_backfill.py::test_what_was_stored_meanwhile_is_added_if_it_is_still_at_hand",
    ),
    one(
        "hole-before-the-oldest-snapshot",
        "where the log no longer reaches back, no older rows stay before the gap",
        DATABASE,
        "        statements = list(_restart_history(begin)) if begin > self._filled + 1 else []\n",
        "        statements = []\n",
        "listeners/store/test_backfill.py::test_where_no_log_reaches_back_history_begins_at_the_oldest_snapshot",
    ),
    one(
        "older-versions-take-a-half-filled-store",
        "a store that lacks slots has a format that only who fills it knows",
        DATABASE,
        "            yield Statement(SET_FORMAT, (number + FILLING_FORMAT,))\n",
        "            yield Statement(SET_FORMAT, (number,))\n",
        "listeners/store/test_backfill.py::test_who_does_not_fill_begins_after_what_is_missing",
    ),
    one(
        "bytes-are-not-stored",
        "a value that is not text is stored, too",
        SCHEMA,
        "    return CONFIG_3 if level >= 3 else CONFIG\n",
        "    return CONFIG\n",
        "listeners/store/test_database.py::test_the_column_for_bytes_comes_with_level_3",
    ),
    one(
        "key-stays-leased-in-sql",
        "a key that left its lease leaves the table of leased keys",
        SCHEMA,
        "                if was or is_:\n",
        "                if is_:\n",
        "listeners/store/test_locks.py::test_every_slot_is_told_also_after_a_restart_and_a_reset",
    ),
    one(
        "slots-of-the-file-are-stored-twice",
        "what the file holds already is left out of what is stored next",
        WRITER,
        "            del slots[:stored]\n",
        "",
        "listeners/store/test_database.py::test_a_store_that_was_away_at_the_start_goes_on_from_what_it_holds",
        dies_of="ExceptionGroup",
    ),
    one(
        "backlog-grows-with-the-outage",
        "what waits for a full disk has a limit",
        WRITER,
        "            self._lacks_whole = timeout.cancelled_caught\n",
        "            return True\n",
        "listeners/store/test_database.py::test_a_backlog_over_its_limit_becomes_one_snapshot",
    ),
)
