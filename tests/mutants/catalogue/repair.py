"""Mutants of the refusals of the recovery commands."""

from tests.mutants.tree import one

REPAIR = "deploy/install/repair"
REMAINS = f"{REPAIR}/remains.py"
DELIVERY = f"{REPAIR}/on_server/delivery.py"
TEST = "deploy/test_repair.py::test_"
STEPS = "deploy/test_repair_steps.py::test_"
POLICY = "deploy/test_recovery_policy.py::test_both_recoveries_refuse_and_choose_data_alike"

MUTANTS = (
    one(
        "repair-any-confirmation",
        "a confirmation names its cluster",
        f"{REPAIR}/console.py",
        "return kinds if named == short(cluster_id) else []",
        "return kinds",
        f"{TEST}a_confirmation_counts_only_for_its_own_cluster_and_kinds",
    ),
    one(
        "repair-any-kind",
        "a confirmation covers only the refusals that printed it",
        f"{REPAIR}/console.py",
        "return kind in _confirmed_kinds(cluster_id)",
        "return bool(_confirmed_kinds(cluster_id))",
        f"{TEST}a_confirmation_counts_only_for_its_own_cluster_and_kinds",
    ),
    one(
        "repair-intact-majority",
        "no new cluster is made while a majority has its journals",
        REMAINS,
        "if not remains.is_majority(survivors := remains.survivors):",
        "if True:",
        f"{TEST}no_new_cluster_is_made_while_a_majority_has_its_journals",
    ),
    one(
        "repair-survivors-ignored",
        "a backup is not restored while a voter has its journal",
        f"{REPAIR}/restore.py",
        "if left.survivors:",
        "if False:",
        f"{TEST}a_backup_is_not_restored_while_a_voter_has_newer_data",
    ),
    one(
        "repair-two-clusters",
        "an unreachable majority needs a confirmation",
        REMAINS,
        "if not remains.is_majority(unreachable):",
        "if True:",
        f"{TEST}an_unreachable_majority_may_be_a_second_cluster",
    ),
    one(
        "repair-foreign-backup",
        "another cluster's backup needs a confirmation",
        REMAINS,
        "if each.cluster_id and each.cluster_id not in lineage.own()",
        "if False",
        f"{POLICY}[staging's backup-over_ssh]",
    ),
    one(
        "repair-foreign-machine",
        "no step changes a machine of another cluster",
        f"{REPAIR}/on_server/entry.py",
        """if cluster_id_in(ETC) not in ("", *json.loads(accepted)):""",
        "if False:",
        f"{STEPS}no_step_changes_a_machine_of_another_cluster",
    ),
    one(
        "repair-earlier-keys",
        "a server rejects keys from an earlier step of a rotation",
        DELIVERY,
        "if _phase(ours) < _phase(theirs):",
        "if _phase(ours)[0] < _phase(theirs)[0]:",
        f"{STEPS}no_earlier_step_of_a_rotation_replaces_a_later_one",
    ),
    one(
        "repair-other-key",
        "a server rejects another key under the same number",
        DELIVERY,
        "if dict(theirs).get(number, secret) != secret:",
        "if False:",
        f"{STEPS}no_earlier_step_of_a_rotation_replaces_a_later_one",
    ),
    one(
        "repair-altered-upload",
        "a server stores only files that arrived intact",
        DELIVERY,
        """if digest(data) != file["digest"]:""",
        "if False:",
        f"{STEPS}a_login_that_breaks_a_transfer_changes_no_file_and_shows_no_key",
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
