"""Mutants of the refusals of the recovery commands."""

from tests.mutants.tree import one

REMAINS = "deploy/install/repair/remains.py"
TEST = "test_repair.py::test_"

MUTANTS = (
    one(
        "repair-any-confirmation",
        "a confirmation names its cluster",
        "deploy/install/repair/console.py",
        """f"ANYWAY={os.environ.get('ANYWAY')}" == confirmation(cluster_id)""",
        """bool(os.environ.get("ANYWAY"))""",
        f"{TEST}a_confirmation_counts_only_for_its_own_cluster",
    ),
    one(
        "repair-intact-majority",
        "no new cluster is made while a majority has its journals",
        REMAINS,
        "elif remains.is_majority(survivors):",
        "elif False:",
        f"{TEST}no_new_cluster_is_made_while_a_majority_has_its_journals",
    ),
    one(
        "repair-survivors-ignored",
        "a backup is not restored while a voter has its journal",
        REMAINS,
        "elif backup and survivors:",
        "elif False:",
        f"{TEST}a_backup_is_not_restored_while_a_voter_has_newer_data",
    ),
    one(
        "repair-two-clusters",
        "an unreachable majority needs a confirmation",
        REMAINS,
        "if remains.is_majority(unreachable):",
        "if False:",
        f"{TEST}an_unreachable_majority_may_be_a_second_cluster",
    ),
    one(
        "repair-sends-revoked",
        "revoked credentials are not sent",
        "deploy/install/repair/machines.py",
        'if states.get(each.name, "revoked") != "revoked"',
        "if each.name in states",
        f"{TEST}revoked_credentials_are_not_sent",
    ),
)
