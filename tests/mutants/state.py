"""Mutants of how a listener begins with the state and gets its history later."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import STORE, one

HISTORY: Final = "listeners/store/backfill.py"
_TEST: Final = "listeners/store/test_backfill.py::"

STATE: Final = (
    one(
        "filled-slots-are-added-again",
        "what a restart replays and is there already is not added again",
        STORE,
        "        added = [slot for slot in slots if first <= slot.slot <= last]\n",
        "        added = [slot for slot in slots if slot.slot <= last]\n",
        _TEST + "test_it_goes_on_after_any_end",
    ),
    one(
        "newest-slots-are-forgotten",
        "what was stored while history was being filled is in it, too",
        STORE,
        "            added.extend(slot for slot in self._recent if slot.slot > last)\n",
        "            pass\n",
        _TEST + "test_what_was_stored_meanwhile_is_added_if_it_is_still_at_hand",
    ),
    one(
        "hole-before-the-oldest-snapshot",
        "where the log no longer reaches back, no older rows stay before the gap",
        STORE,
        "        statements = list(_beginning(begin)) if begin > self._filled + 1 else []\n",
        "        statements = []\n",
        _TEST + "test_where_no_log_reaches_back_history_begins_at_the_oldest_snapshot",
    ),
    one(
        "older-versions-take-a-half-filled-store",
        "a store that lacks slots has a format that only who fills it knows",
        STORE,
        "            yield Statement(SET_FORMAT, (number + FILLING_FORMAT,))\n",
        "            yield Statement(SET_FORMAT, (number,))\n",
        _TEST + "test_who_does_not_fill_begins_after_what_is_missing",
    ),
    one(
        "first-snapshot-offered-is-taken",
        "history begins at a snapshot only if no voter's log reaches back",
        HISTORY,
        "                if oldest is not None and asked >= len(voters):\n",
        "                if oldest is not None:\n",
        _TEST + "test_another_voters_log_may_reach_back_further",
    ),
    one(
        "state-of-a-later-slot-is-begun-with",
        "the file of the state reached is of use only if the store has got as far",
        HISTORY,
        "        return past if past.slot <= (self._writer.filled or 0) else self._first\n",
        "        return past\n",
        _TEST + "test_a_file_of_a_later_slot_is_of_no_use",
    ),
)
