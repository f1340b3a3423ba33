"""Mutants of the rule for disks and labels (15 in ``nodes/__init__.py``), and of deleting."""

from tests.mutants.tree import one

HOLDING = "add_ons/node/core/holding.py"
LABELS = "add_ons/node/core/labels.py"
PROCESS = "add_ons/node/core/process.py"
STEPS = "trex_core/metadata/nodes/steps.py"
TRANSFERS = "add_ons/node/core/transfers.py"

STORY = "add_ons/node/simulation/test_leases_and_plans.py::test_"
DISKS = "add_ons/node/simulation/test_disks.py::test_"

MUTANTS = (
    # --- data that the ring does not know
    one(
        "disks-other-cluster",
        "a label of another cluster is refused",
        LABELS,
        "if label.cluster != cluster.hex():",
        "if False:",
        DISKS + "a_foreign_disk_is_refused",
    ),
    one(
        "disks-other-ring",
        "a label of another ring is refused",
        LABELS,
        "if label.ring != view.name:",
        "if False:",
        DISKS + "a_foreign_disk_is_refused",
    ),
    one(
        "disks-other-node",
        "the disk of another member is refused, unless that is being renamed",
        LABELS,
        "if not _is_renamed(view, holder, name):",
        "if False:",
        DISKS + "swapped_disks_are_refused",
    ),
    one(
        "disks-never-renamed",
        "an operator can give a member a new name",
        LABELS,
        "if not _is_renamed(view, holder, name):",
        "if True:",
        DISKS + "an_operator_gives_a_node_a_new_name",
    ),
    one(
        "disks-joins-with-others-disk",
        "a node with an owner's disk joins only in its place",
        STEPS,
        "joining = _with_own_disks(view, ",
        "joining = (lambda _, rows: rows)(view, ",
        DISKS + "a_node_whose_renaming_is_cancelled_does_not_join_with_the_data_of_another",
    ),
    one(
        "disks-removed-node",
        "the label of a removed node is refused",
        STEPS,
        "keys = holder_key(name), ",
        "keys = ",
        DISKS + "the_disk_of_a_removed_node_is_refused",
    ),
    one(
        "disks-removed-namesake",
        "the label of a removed node is refused, also if its name is used again",
        LABELS,
        " or label.slot < own.joined_slot",
        "",
        DISKS + "the_disk_of_a_removed_node_is_refused",
    ),
    one(
        "disks-restored-counts",
        "a disk that was put back from a copy is no source",
        HOLDING,
        "return disk if self.hold.has_data and not",
        "return disk if not",
        DISKS + "an_earlier_disk_is_no_source",
    ),
    one(
        "disks-label-overwritten",
        "a disk that is mounted while a node takes its lease keeps its label",
        HOLDING,
        "text in (self.label, self.new_label)",
        "True",
        DISKS + "a_disk_that_is_mounted_while_a_node_takes_its_lease_keeps_its_label",
    ),
    one(
        "disks-label-late",
        "a new disk gets its label before the view shows the lease",
        HOLDING,
        "= outcome.slot, 0",
        "= outcome.slot, outcome.slot",
        DISKS + "a_node_with_a_new_disk_stores_writes_before_its_view_shows_its_lease",
    ),
    one(
        "disks-label-outdated",
        "a label is written again after a renaming, and at a second attempt to join",
        HOLDING,
        " and not is_outdated(view, me.name, self.label)",
        "",
        DISKS + "an_earlier_disk_is_not_taken_for_that_of_a_removed_node",
    ),
    # --- a disk that changes under its node
    one(
        "disks-wiped-labelled",
        "a disk whose data is gone does not get its label again",
        HOLDING,
        "else not self.sent.has_data",
        "else True",
        DISKS + "a_disk_that_is_wiped_while_its_label_is_renewed_is_no_source",
    ),
    one(
        "disks-wiped-answers",
        "an answer counts only if the label is still there",
        PROCESS,
        "self.show_label(label, begun.request.lease)",
        "pass",
        DISKS + "a_node_that_is_wiped_answers_nothing",
    ),
    one(
        "disks-wiped-reads",
        "a read without a stamp counts only if the label is still there",
        PROCESS,
        "self.show_label(label, begun.lease)",
        "pass",
        DISKS + "a_node_that_is_wiped_answers_nothing",
    ),
    one(
        "disks-wiped-unnoticed",
        "an idle node looks at its label",
        HOLDING,
        "me.show_label(text, self.lease)",
        "pass",
        DISKS + "an_idle_node_notices_that_it_is_wiped_and_copies_again",
    ),
    one(
        "disks-wiped-reports",
        "a node looks at its label before it reports its copies",
        TRANSFERS,
        "if not is_label_checked:\n",
        "if False:\n",
        DISKS + "a_gainer_that_is_wiped_during_its_copy_does_not_let_the_last_copy_be_deleted",
    ),
    one(
        "disks-foreign-deleted",
        "a node looks at its label before it deletes",
        TRANSFERS,
        "if not is_label_checked:  #",
        "if False:  #",
        DISKS + "a_node_deletes_nothing_from_a_disk_that_is_mounted_under_it",
    ),
    # --- copying and deleting never overlap
    one(
        "disks-deletes-beside-copy",
        "a deletion waits for the copies that were given up",
        TRANSFERS,
        " or me.copies:",
        ":",
        STORY + "a_copy_that_outlasts_its_lease_ends_before_the_next_deletion",
    ),
    one(
        "disks-returns-during-deletion",
        "a node takes no new lease while it deletes",
        HOLDING,
        "if me.is_removed or me.is_deleting:",
        "if me.is_removed:",
        STORY + "a_deletion_that_outlasts_its_lease_ends_before_the_next_copy",
    ),
)
