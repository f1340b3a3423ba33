"""Mutants of the refusals of the recovery commands."""

from tests.mutants.tree import one

REPAIR = "deploy/install/repair"
RINGS = f"{REPAIR}/rings.py"
DELIVERY = f"{REPAIR}/on_server/delivery.py"
TEST = "deploy/test_repair.py::test_"
STEPS = "deploy/test_repair_steps.py::test_"
ROTATION = f"{STEPS}an_older_copy_takes_the_keys_from_the_voters_at_each_step_of_a_rotation"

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
        "repair-old-plan",
        "a recovery that 0.14.0 left unfinished is refused",
        f"{REPAIR}/__main__.py",
        "        files.refuse_old_plan()\n",
        "",
        f"{TEST}a_recovery_that_0_14_0_left_unfinished_is_refused_and_left_alone",
    ),
    one(
        "repair-backup-by-name",
        "the newest backup is the one with the highest slot",
        f"{REPAIR}/on_server/followers.py",
        "(_slot(path), path.name)",
        "path.name",
        "deploy/test_hourly_backups.py::test_the_intact_backup_with_the_highest_slot_is_fetched",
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
        "keys from an earlier step of a rotation replace none from a later step",
        RINGS,
        "return max(ring.epochs), ring.first.epoch, min(ring.epochs)",
        "return max(ring.epochs), 0, 0",
        ROTATION,
    ),
    one(
        "repair-other-key",
        "at the same step of a rotation, the voters' keys win",
        RINGS,
        "[*filter(None, pool.map(_keys_on, voters)), *ours]",
        "[*ours, *filter(None, pool.map(_keys_on, voters))]",
        ROTATION,
    ),
    one(
        "repair-foreign-keys",
        "the keys of another cluster are not taken",
        DELIVERY,
        """.get("cluster") == cluster_id""",
        """.get("cluster")""",
        f"{STEPS}the_keys_of_another_cluster_are_not_taken",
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
    one(
        "repair-sends-replaced-keys",
        "the keys are taken from the voters just before they are sent",
        f"{REPAIR}/sending.py",
        "rings.take_from(cluster.voters.values())  # a colleague",
        "# a colleague",
        "deploy/test_colleagues_keys.py::test_repeating_a_colleagues_move_keeps_the_keys_that_it_has_replaced",
    ),
)
