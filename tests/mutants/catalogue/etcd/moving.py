"""Mutants of the import from a running etcd. Their tests need `etcd` on the PATH."""

from tests.mutants.tree import one

MOVE = "add_ons/etcd/cli/move.py"
READING = "add_ons/etcd/importer/reading.py"
DIFFERENCE = "add_ons/etcd/importer/difference.py"
TARGET = "add_ons/etcd/importer/target.py"
WRITING = "add_ons/etcd/importer/writing.py"
IDENTITY = "add_ons/etcd/importer/identity.py"
TEST = "add_ons/etcd/moving/test_moving.py::test_"

MUTANTS = (
    one(
        "move-trusts-the-cluster-id",
        "a record counts only for the etcd that it was made from",
        IDENTITY,
        "not target.revision or await _is_recorded(source, copy, target)",
        "True",
        f"{TEST}a_second_etcd_with_the_same_cluster_id_deletes_nothing[busier-today]",
    ),
    one(
        "move-source-not-asked-again",
        "the import ends with 0 only if etcd has not changed since the copy",
        READING,
        "    if header.revision != copy.revision:\n",
        "    if False:\n",
        f"{TEST}it_names_what_still_writes[put]",
    ),
    one(
        "move-new-lease-unnoticed",
        "a lease that begins in etcd is a change, although it makes no revision",
        READING,
        "await _lease_ids(source) ^ copy.leases.keys():",
        "set():",
        f"{TEST}it_names_what_still_writes[grant]",
    ),
    one(
        "move-pages-of-several-revisions",
        "all pages are read at one revision",
        READING,
        '"range_end": end, "revision": revision,',
        '"range_end": end,',
        f"{TEST}it_copies_one_revision_and_a_compaction_costs_a_repeat",
    ),
    one(
        "move-not-compared-after-writing",
        "the import ends with 0 only after it has compared what it wrote",
        MOVE,
        "steps, renewed, told)\n",
        "steps, renewed, told)\n                return target\n",
        f"{TEST}it_compares_after_it_has_written",
    ),
    one(
        "move-lost-lease-unnoticed",
        "the import ends with 0 only if its leases are alive",
        MOVE,
        "len(alive) < len(renewed)",
        "False",
        f"{TEST}a_lease_that_ends_after_the_comparison_is_noticed",
    ),
    one(
        "move-from-itself",
        "a cluster is not compared with its own endpoint",
        MOVE,
        "if header.cluster_id == id_of(",
        "if -1 == id_of(",
        f"{TEST}its_own_endpoint_is_no_source",
    ),
    one(
        "move-from-a-part",
        "a source that hides keys is refused",
        READING,
        "status.size == _HIDDEN_SIZE",
        "False",
        f"{TEST}an_endpoint_that_hides_keys_is_no_source",
    ),
    one(
        "move-owns-every-key",
        "only a key that one of the import's slots wrote last is its own",
        TARGET,
        "in_use & {*accumulate(recorded.steps), *self._marked}",
        "in_use",
        f"{TEST}a_key_that_another_has_written_again_is_no_longer_its_own",
    ),
    one(
        "move-overwrites-unasked",
        "a key of another is replaced only with --overwrite",
        DIFFERENCE,
        "if found and found.slot not in target.own_slots and not permits.overwrite:",
        "if False:",
        f"{TEST}keys_of_others_stay_unless_it_is_asked",
    ),
    one(
        "move-prunes-unasked",
        "a key of another is deleted only with --prune",
        DIFFERENCE,
        "if permits.prune or target",
        "if True or target",
        f"{TEST}keys_of_others_stay_unless_it_is_asked",
    ),
    one(
        "move-writes-unguarded",
        "a key that has changed since the comparison is not written",
        TARGET,
        "KvTxn(unchanged, ",
        "KvTxn((), ",
        f"{TEST}a_key_that_another_writes_during_the_copy_stays",
    ),
    one(
        "move-revokes-with-keys-of-others",
        "a lease is ended only if it holds nothing",
        WRITING,
        "KvRevoke(lease, (target.record_key,))",
        "KvRevoke(lease)",
        f"{TEST}no_key_of_another_ends_with_a_lease",
    ),
    one(
        "move-ends-a-moved-lease",
        "a lease that its holder may renew in the cluster is ended only with --overwrite",
        TARGET,
        "now_s() >= self.run_out_s.get(each, 0)",
        "False",
        f"{TEST}after_the_move_it_ends_no_lease_that_may_be_held_here",
    ),
    one(
        "move-undoes-a-deletion",
        "a key that was deleted in the cluster comes back only with --overwrite",
        DIFFERENCE,
        "each.modified <= target.equal_revision",
        "False",
        f"{TEST}after_the_move_it_brings_back_no_deleted_key",
    ),
    one(
        "move-forgets-the-last-slot",
        "after a kill, the slot of the mark is the import's own",
        TARGET,
        "[*_parsed(mark, list[int]), mark.slot]",
        "_parsed(mark, list[int])",
        f"{TEST}a_run_after_a_kill_knows_what_was_written[SIGKILL--9]",
    ),
    one(
        "move-in-order-of-names",
        "keys are written in the order of their creation",
        READING,
        "        self.keys.sort(key=lambda each: each.created)\n",
        "",
        f"{TEST}the_holder_keeps_its_lock_and_the_waiters_their_places",
    ),
    one(
        "move-locks-share-a-revision",
        "keys on leases get revisions of their own",
        WRITING,
        "if are_few or any(each.lease for each in keys):",
        "if are_few:",
        f"{TEST}many_keys_share_revisions_but_never_those_of_a_lock",
    ),
    one(
        "move-keeps-an-old-place",
        "a key that was created again in etcd loses its place in the cluster too",
        DIFFERENCE,
        " or found[each.key].created < earliest:",
        ":",
        f"{TEST}the_holder_keeps_its_lock_and_the_waiters_their_places",
    ),
    one(
        "move-accepts-two-holders",
        "the comparison finds keys on leases that share a revision",
        DIFFERENCE,
        "before + 1 if each.lease else before",
        "before",
        f"{TEST}keys_that_shared_a_revision_are_parted_when_they_get_leases",
    ),
)
