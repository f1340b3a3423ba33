"""Mutants of a group of a sharded service: the steps BK1 to BK5, parts, keys and rights."""

from tests.mutants.tree import one

RULES = "add_ons/service/shards/buckets.py"
GROUP = "add_ons/service/shards/machine.py"
CALLS = "trex_core/metadata/calls.py"

MODEL = "add_ons/service/test_moves_model.py::test_no_state_has_two_servers_or_loses_a_write"
TABLE = (
    "add_ons/service/test_moves_model.py::test_each_step_does_what_the_table_says_and_nothing_else"
)
ADMINS = "core/test_access_to_buckets.py::test_only_an_admin_moves_or_reads_a_bucket"
PARTS = "add_ons/service/test_sharded.py::test_"


def step(name, rule, old, new, test=MODEL):
    return one(f"bucket-{name}", rule, RULES, old, new, test)


def group(name, rule, old, new, test):
    return one(f"bucket-{name}", rule, GROUP, old, new, PARTS + test)


# A group is never at epoch e in another status once it was frozen there, but for the end of that
# move. So the model cannot miss the status in BK3 and BK5, and only the table's test does.
# fmt: off
MUTANTS = (
    step("s1-any-status", "only a serving group freezes",
         '"freeze" if place.status == "serving" and', '"freeze" if'),
    step("s1-any-epoch", "a group freezes only at the step's epoch",
         " and place.epoch == epoch:  # BK1", ":"),
    step("s2-any-epoch", "an install needs an epoch below e + 1",
         " if place.epoch < epoch + 1:  # BK2", ":"),
    step("s2-at-its-own-epoch", "an install at e + 1 has no effect",
         "< epoch + 1:  # BK2", "<= epoch + 1:"),
    step("s3-any-status", "only a frozen group drops",
         '"drop" if place.status == "frozen" and', '"drop" if', TABLE),
    step("s3-any-epoch", "a group drops only at the step's epoch",
         " and place.epoch == epoch:  # BK3", ":"),
    step("s3-forgets-the-epoch", "a group that drops keeps the epoch",
         '"dropped", epoch,', '"dropped", 0,'),
    step("s4-any-epoch", "a refusal needs an epoch below e + 1",
         " if place.epoch < epoch + 1:  # BK4", ":"),
    step("s4-at-its-own-epoch", "a refusal at e + 1 has no effect",
         "< epoch + 1:  # BK4", "<= epoch + 1:"),
    step("s5-any-status", "only a frozen group thaws",
         '"thaw" if place.status == "frozen" and', '"thaw" if', TABLE),
    step("s5-any-epoch", "a group thaws only at the step's epoch",
         " and place.epoch == epoch:  # BK5", ":"),
    step("s5-keeps-the-epoch", "a thaw goes above the refusal",
         '"serving", epoch + 2', '"serving", epoch'),
    step("s3-sent-early", "a drop is sent only after the receiver was seen above e",
         "if seen.epoch <= epoch:", "if seen.epoch < epoch:", TABLE),
    step("s3-sent-at-once", "a drop waits for the receiver",
         "if seen.epoch <= epoch:", "if False:"),
    step("s3-sent-after-a-refusal", "no drop is sent after a refusal at e + 1",
         'return "thaw" if', 'return "drop" if'),
    step("s5-sent-without-a-refusal", "a thaw is sent only after a refusal",
         'seen.status == "refused" and ', ""),
    step("s5-sent-after-a-later-refusal", "a thaw is sent only after a refusal at exactly e + 1",
         " and seen.epoch == epoch + 1 else", " else"),
    group("frozen-is-served", "a frozen bucket takes no call",
          'if place.status == "serving" else', 'if place.status in ("serving", "frozen") else',
          "only_a_served_bucket_is_called_and_only_a_frozen_one_is_read"),
    group("read-at-any-epoch", "a bucket is read only at the epoch of its move",
          '(place.status, place.epoch) != ("frozen", request.epoch)', 'place.status != "frozen"',
          "only_a_served_bucket_is_called_and_only_a_frozen_one_is_read"),
    group("export-outlives-a-thaw", "a move carries the newest data",
          "        held.exports.pop(bucket, None)\n", "",
          "a_bucket_that_is_frozen_again_is_encoded_again"),
    one("bucket-changes-under-a-snapshot", "a snapshot has the state of its slot",
        "add_ons/service/shards/machine.py", "        return chunks()",
        "        yield from chunks()",
        "add_ons/service/test_large_bucket.py::"
        "test_snapshots_hold_the_state_of_their_slot_wherever_a_command_meets_their_readers"),
    group("init-again", "init touches only buckets at epoch 0",
          "if not held.table.founders:  # so", "if True:  # so",
          "init_is_repeated_without_effect_and_another_assignment_is_refused"),
    group("source-refuses", "a group does not refuse the bucket that it holds",
          'request.step == "refuse" and', "False and",
          "the_source_of_a_move_does_not_refuse_its_own_bucket"),
    group("parts-in-any-order", "only the next part counts",
          "if part.data and part.offset == arriving.size:", "if part.data:",
          "parts_count_only_in_order_and_once"),
    group("parts-of-an-older-move", "a delayed part does not disturb a later move",
          " or (arriving and arriving.epoch > step.epoch)", "",
          "parts_of_an_older_epoch_give_way_and_do_not_disturb"),
    group("installed-without-a-trial", "the class does not decide a move",
          "        if not is_last:\n", "        if False:\n",
          "a_class_that_can_load_a_cancelled_bucket_replays_the_log_without_it"),
    group("time-goes-back", "the time of a bucket moves with it",
          "max(self._time_ms, part.source.time_ms)", "self._time_ms",
          "the_time_of_a_bucket_never_goes_back"),
    group("part-for-another-class", "no part stops the replicas of the leader's class",
          "if part.shape not in self._shapes:  # a replica", "if False:  # a replica",
          "only_a_replica_with_another_class_than_its_leader_stops"),
    one("bucket-any-digest", "the last part checks the digest", GROUP,
        "if hashed.digest() != part.digest:", "if False:",
        PARTS + "a_wrong_digest_installs_nothing_and_the_move_can_begin_again"),
    one("bucket-of-the-callers-choice", "a replica checks the bucket of a key",
        "add_ons/service/definition/methods.py", "if call.bucket != bucket:", "if False:",
        "add_ons/service/test_keys.py::test_a_call_with_other_keys_is_never_proposed_and_never_applied"),
    one("bucket-right-of-any-role", "only an admin moves or reads a bucket",
        "trex_core/access/roles.py", "if is_for_admins(request) else", "if False else", ADMINS),
    one("bucket-right-to-init", "only an admin gives out the buckets", CALLS,
        "data), ShardsInit | BucketStep", "data), BucketStep", ADMINS),
    one("bucket-right-to-move", "only an admin takes a step", CALLS,
        "BucketStep | BucketRead)", "BucketRead)", ADMINS),
    one("bucket-right-to-read", "only an admin reads a bucket", CALLS,
        "BucketStep | BucketRead)", "BucketStep)", ADMINS),
    one("bucket-right-by-nesting", "a request that is too deep to tell needs an admin", CALLS,
        "isinstance(error.__cause__, RecursionError)", "False",
        "core/test_access_to_buckets.py::test_a_request_that_nests_too_deep_to_tell_is_only_for_admins"),
)
# fmt: on
