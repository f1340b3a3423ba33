"""Mutants of the client's side of shards: the router and the mover."""

from tests.mutants.tree import one

MOVER = "add_ons/service/shards/mover.py"
ROUTER = "add_ons/service/shards/router.py"

TEST_MOVER = "add_ons/service/shards/test_mover.py::"
TEST_ROUTER = "add_ons/service/shards/test_router.py::"
HIGHEST = TEST_ROUTER + "test_the_highest_epoch_wins_also_if_its_group_answers_last"

MUTANTS = (
    one(
        "router-sends-on-after-a-timeout",
        "a command without an answer goes to no other group",
        ROUTER,
        '                vars(error)["routed"] = routed\n',
        '                vars(error)["routed"], routed.ticket = routed, None\n',
        TEST_ROUTER + "test_a_command_without_an_answer_does_not_follow_its_bucket",
    ),
    one(
        "router-resolves-twice-at-once",
        "of several resolves, only one sends the command on",
        ROUTER,
        "default_factory=asyncio.Lock",
        "default_factory=lambda: asyncio.Semaphore(9)",
        TEST_ROUTER + "test_a_resolved_command_follows_its_bucket_once",
        dies_of="Unavailable",
    ),
    one(
        "router-resolves-for-another",
        "only the router that has sent a command sends it on",
        ROUTER,
        " or all(routed.group.driver is not each.driver for each in self._groups):",
        ":",
        TEST_ROUTER + "test_a_resolved_command_follows_its_bucket_once",
    ),
    one(
        "router-sends-what-had-failed",
        "a command that was reported as not applied is never sent again",
        ROUTER,
        "                routed.failure = failure\n",
        "                pass\n",
        TEST_ROUTER + "test_a_command_that_was_resolved_as_not_applied_never_is",
    ),
    one(
        "router-takes-the-first-claim",
        "the highest epoch wins",
        ROUTER,
        "group, place = newest(self._groups, bucket)",
        'claims = [g for g in self._groups if g.table.places[bucket].status == "serving"]\n'
        "            group, place = newest(claims[:1] or self._groups, bucket)",
        HIGHEST,
    ),
    one(
        "router-takes-the-first-answer",
        "a new router waits for the groups that are running",
        ROUTER,
        "        return now >= self._starts_at\n",
        "        return True\n",
        HIGHEST,
    ),
    one(
        "router-waits-for-a-group-that-is-down",
        "a group that is down delays only the calls for its buckets",
        ROUTER,
        " or reaches_no_voter(each.driver)",
        "",
        TEST_ROUTER + "test_a_group_that_is_down_delays_only_the_calls_for_its_buckets",
        dies_of="TimeoutError",
    ),
    one(
        "router-calls-groups-that-disagree",
        "groups that do not belong together get no call",
        ROUTER,
        "            check_together(self._groups, self._keys)\n",
        "            pass\n",
        TEST_ROUTER + "test_groups_that_do_not_belong_together_get_no_call",
        dies_of="Rejected",
    ),
    one(
        "mover-thaws-what-has-arrived",
        "cancel thaws a bucket only if the receiving group has refused it",
        MOVER,
        "        step = last_step(epoch, seen)\n",
        '        step = "thaw"\n',
        TEST_MOVER + "test_cancel_undoes_a_move_unless_its_bucket_has_arrived",
    ),
    one(
        "mover-drops-what-was-refused",
        "a bucket that the receiving group has refused is not dropped",
        MOVER,
        "        step = last_step(epoch, seen)\n",
        '        step = "drop"\n',
        TEST_MOVER + "test_balance_ends_a_move_that_cancel_has_begun_to_undo",
        dies_of="ConfigError",
    ),
    one(
        "mover-freezes-for-another-class",
        "the class is compared before a bucket is frozen",
        MOVER,
        '(BK1)."""\n        self._check_class(source, target)\n',
        '(BK1)."""\n',
        TEST_MOVER + "test_no_bucket_is_frozen_for_a_class_with_other_attributes",
    ),
    one(
        "mover-founds-a-moved-bucket",
        "init does not give a group a bucket that has moved on",
        MOVER,
        "            if place.epoch and newest(self.groups, bucket)[1].epoch:\n",
        "            if False:\n",
        TEST_MOVER + "test_a_founder_that_has_lost_its_state_does_not_serve_a_moved_bucket_anew",
    ),
    one(
        "mover-ends-a-move-of-an-old-copy",
        "a move of a bucket with a fault is not ended",
        MOVER,
        "        if self._fault(bucket) and (why",
        "        if False and (why",
        TEST_MOVER + "test_an_old_copy_is_kept_if_the_newest_is_lost",
    ),
    one(
        "mover-overlooks-a-later-refusal",
        "a copy whose epoch is behind a refusal is a fault",
        MOVER,
        '(2 if other.status == "refused" else 0)',
        '(9 if other.status == "refused" else 0)',
        TEST_MOVER + "test_the_only_copy_is_not_dropped_for_a_refusal_that_its_group_has_forgotten",
    ),
    one(
        "mover-believes-one-look",
        "only what two looks agree on is a fault",
        MOVER,
        "in self.groups]\n        await self.look()\n",
        "in self.groups]\n",
        TEST_MOVER + "test_a_move_between_two_answers_is_no_fault",
    ),
)
