"""Mutants of ``src/trex_paxos/admin/successor.py``."""

from tests.mutants.tree import one

SUCCESSOR = "src/trex_paxos/admin/successor.py"

MUTANTS = (
    one(
        "like-ignores-the-backup",
        "a holder that the backup knows as revoked gets no certificate",
        SUCCESSOR,
        "each.revoked or () for each in knowing",
        "() for each in knowing",
        "admin/test_successor.py::test_revoked_and_expired_holders_are_left_out_and_named",
    ),
    one(
        "like-renews-the-expired",
        "a holder whose certificate has expired gets no new one",
        SUCCESSOR,
        "holder.not_after_s <= time.time() and not is_standard",
        "False",
        "admin/test_successor.py::test_revoked_and_expired_holders_are_left_out_and_named",
    ),
    one(
        "like-ignores-the-old-folder",
        "a folder keeps the rights that it had",
        SUCCESSOR,
        "last.is_current and last in valid",
        "False",
        "admin/test_successor.py::test_a_folder_gets_no_wider_rights_than_it_had",
    ),
    one(
        "like-widens-rights",
        "a certificate with wider rights does not stand in for a revoked one",
        SUCCESSOR,
        "if _is_within(grant, limit) and (",
        "if (",
        "admin/test_successor.py::test_revoked_and_expired_holders_are_left_out_and_named",
    ),
    one(
        "like-keeps-removed-voters",
        "a removed voter gets no certificate",
        SUCCESSOR,
        'grant.role == "voter" and not is_needed',
        "False",
        "admin/test_successor.py::test_the_voters_are_those_of_the_backup",
    ),
    one(
        "like-repeats-fencing-tokens",
        "a second restore continues above the slots of the first",
        SUCCESSOR,
        "    return max(slots)\n",
        "    return 0\n",
        "admin/test_successor.py::test_a_second_restore_continues_above_the_first",
    ),
)
