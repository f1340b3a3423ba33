"""Mutants of ``dashboard/admin/successor.py``."""

from tests.mutants.tree import one

SUCCESSOR = "dashboard/admin/successor.py"

MUTANTS = (
    one(
        "like-ignores-the-backup",
        "a holder that the backup knows as revoked gets no certificate",
        SUCCESSOR,
        "each.revoked or () for each in knowing",
        "() for each in knowing",
        "dashboard/admin/test_successor.py::test_revoked_and_expired_holders_are_left_out_and_named",
    ),
    one(
        "like-renews-the-expired",
        "a holder whose certificate has expired gets no new one",
        SUCCESSOR,
        "holder.not_after_s <= time.time() and not is_standard",
        "False",
        "dashboard/admin/test_successor.py::test_revoked_and_expired_holders_are_left_out_and_named",
    ),
    one(
        "like-takes-the-oldest",
        "the newest certificate of a name has its rights",
        SUCCESSOR,
        "            newest = history[-1]\n",
        "            newest = history[0]\n",
        "dashboard/admin/test_successor.py::test_settings_and_certificates_are_taken_over",
    ),
    one(
        "like-keeps-removed-voters",
        "a removed voter gets no certificate",
        SUCCESSOR,
        'grant.role == "voter" and not is_needed',
        "False",
        "dashboard/admin/test_successor.py::test_the_voters_are_those_of_the_backup",
    ),
)
