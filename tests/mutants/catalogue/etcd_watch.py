"""Mutants of the watches of the etcd endpoint."""

from tests.mutants.tree import Mutant, one

MODEL = "model.py::test_no_watcher_misses_repeats_or_reorders_an_event[20]"


def _of(module: str, name: str, rule: str, old: str, new: str, test: str) -> Mutant:
    test = test if test == MODEL else f"rules.py::test_{test}"
    file = f"add_ons/etcd/watch/{module}.py"
    return one(f"etcd-watch-{name}", rule, file, old, new, f"add_ons/etcd/watch/test_watch_{test}")


# fmt: off
MUTANTS = (
    _of("streams", "reuses-an-id", "a new id is not in use",
        "while self._is_in_use(self._next_id):", "while False:",
        "ids_count_from_0_on_each_stream_and_skip_given_ones"),
    _of("streams", "empty-range", "an empty range is refused",
        "and key >= end:", "and key > end:",
        "a_refusal_leaves_the_stream_as_it_was"),
    _of("streams", "leaks-places", "a watcher that ends gives back its place",
        "self.hub.shares.add(self._who, -1)", "pass",
        "the_limits_refuse_by_name_and_places_come_back"),
    _of("streams", "answers-without-end", "a client that does not read gets few answers",
        "if unread > UNREAD_ANSWERS_MAX:", "if False:",
        "a_client_that_does_not_read_gets_few_answers"),
    _of("streams", "ends-at-half-close", "a stream goes on after the client has closed its half",
        "await asyncio.gather(*tasks)", "await tasks[0]",
        "it_goes_on_after_the_client_has_closed_its_half"),
    _of("streams", "starts-before-told", "a new watcher begins after what was told",
        "revision = self._keyspace.revision\n", "revision = self._keyspace.history.revision\n",
        "a_watcher_without_a_start_begins_after_what_was_told"),
    _of("streams", "ignores-the-mark", "no watcher starts below the compaction mark",
        "following.revision < history.oldest", "following.revision < history.first",
        "below_the_compaction_mark_it_is_created_and_then_cancelled"),
    _of("streams", "early-progress", "progress comes after all events",
        "self.behind.items or self._early.items", "self._early.items", MODEL),
    _of("streams", "progress-amid-events", "no progress is sent while the hub sends",
        "if not hub.is_sending:", "if True:", MODEL),
    _of("streams", "progress-before-start", "progress is never before a watcher's start",
        " and self._latest_start <= self.hub.taken + 1", "",
        "progress_is_never_before_the_start_of_a_watcher"),
    _of("streams", "notifies-the-busy", "only a quiet watcher is notified",
        "watcher.is_quiet = False", "pass",
        "progress_notify_is_for_quiet_watchers_every_five_seconds"),
    _of("hub", "overlooks-a-jump", "a jump cancels the watchers that miss events",
        "history.first > self._seen + 1 or ", "",
        "a_jump_cancels_only_those_that_miss_events"),
    _of("hub", "queues", "a watcher that is not read gets no queue",
        "if watcher.receiver.blocked:", "if False:",
        "a_watcher_that_is_not_read_keeps_its_place_until_the_history_drops_it"),
    _of("hub", "skips-what-is-dropped", "a watcher whose events are dropped is cancelled",
        "if start < history.first:", "if False:",
        "a_watcher_that_is_not_read_keeps_its_place_until_the_history_drops_it"),
    _of("hub", "forgets-its-place", "a watcher that falls behind repeats nothing",
        "watcher.next = batch.events[0].revision", "pass", MODEL),
    _of("hub", "live-too-soon", "a watcher is live only when it has all events",
        "                if watcher.next > hub.taken:\n", "                if True:\n", MODEL),
    _of("batches", "large-batches", "at most 1 MiB of revisions go together",
        "if taken and size > BATCH_BYTES_MAX:", "if False:",
        "at_most_a_mebibyte_of_whole_revisions_goes_together"),
    _of("batches", "always-fragments", "a revision is split only with fragment",
        "if view.fragment and size", "if size",
        "a_large_revision_is_split_only_with_fragment"),
    _of("batches", "no-filters", "filters drop events",
        " or not (view.puts and view.deletes):", ":",
        "filters_prev_kv_and_hidden_keys"),
    _of("index", "asks-each", "ranges are looked up, not asked one by one",
        "    size = len(key)\n", '    size = len(key)\n    return b""\n',
        "watchers_of_other_keys_and_ranges_cost_an_event_nothing"),
    _of("pace", "no-turns", "catching up leaves turns to others",
        "if self._left <= 0:", "if False:",
        "catching_up_leaves_turns_to_others"),
)
# fmt: on
