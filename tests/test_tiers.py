# ruff: noqa: E501 - the names of tests are long
"""The quick tier, `just test`, has every feature at least once with real processes."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

# fmt: off
FEATURES = {
    "the README's cluster": "e2e/docs/test_readme.py::test_a_cluster_of_your_own_and_a_program_that_follows_it",
    "the API's programs": "e2e/docs/test_readme.py::test_each_program_of_the_api_runs_as_often_as_you_like",
    "durability": "e2e/faults/test_durable.py::test_kill_9_of_all_five_under_load_loses_no_acknowledged_write",
    "failover, exactly once": "e2e/test_client.py::test_an_unknown_outcome_is_resolved_under_the_next_leader",
    "connection states": "e2e/test_states.py::test_a_stopped_leader_no_majority_and_its_return",
    "a state machine of your own": "e2e/docs/test_readme.py::test_each_program_of_the_api_runs_as_often_as_you_like",
    "members and leases": "e2e/test_client.py::test_a_kept_lease_holds_its_member_until_its_holder_is_killed",
    "locks and fencing": "e2e/test_locks.py::test_a_holder_stopped_past_its_lease_writes_nothing_past_the_token_check",
    "trex lock": "dashboard/cli/test_locks.py::test_a_command_runs_while_its_lock_is_held",
    "transactions": "dashboard/cli/test_txn.py::test_all_or_nothing_and_what_became_of_each_part",
    "trex watch": "e2e/test_client.py::test_watch_prints_each_change_as_it_is_fixed",
    "trex config apply": "e2e/operations/test_config_apply.py::test_an_interrupted_apply_is_completed_by_the_same_command",
    "trex import": "e2e/test_client.py::test_an_import_goes_on_through_killed_leaders",
    "plans of the ring": "e2e/operations/test_changing_ring.py::test_the_commands_of_the_page_move_the_data_first",
    "nodes of a store": "node/test_node.py::test_a_node_returns_with_what_it_has_missed_and_nothing_moves",
    "shared work": "partitions/test_worker.py::test_a_join_and_a_stop_move_only_what_they_must",
    "changing the voters": "e2e/operations/test_voters_verbs.py::test_the_commands_of_the_page_replace_add_and_remove",
    "backup and restore": "e2e/operations/test_recovery.py::test_all_five_voters_are_lost_and_a_backup_brings_them_back",
    "salvage": "e2e/operations/test_recovery.py::test_two_survivors_of_five_are_put_together",
    "services, and feature levels": "e2e/docs/test_examples.py::test_a_rolling_upgrade_of_the_user_service_fails_no_request",
    "SQL": "listeners/test_main.py::test_the_process_serves_sql_and_stops_clean",
    "repair and catch-up": "listeners/test_real_voters.py::test_all_converge_without_gap_or_repeat_whatever_happens",
    "a start from a snapshot": "listeners/test_real_voters.py::test_a_cold_listener_starts_from_a_snapshot_of_real_voters",
    "linearizable reads": "listeners/test_reads.py::test_a_majority_of_the_voters_is_enough_and_needed",
    "unicast": "e2e/stream/test_unicast.py::test_no_gap_lasts_when_archives_and_the_leader_are_killed",
    "listeners that help listeners": "e2e/stream/test_stream.py::test_when_every_voter_is_gone_a_new_listener_still_learns_all_from_another",
    "IPv6": "e2e/stream/test_ipv6.py::test_a_cluster_on_the_ipv6_loopback_address",
    "HTTP": "e2e/docs/test_http_manual.py::test_its_commands_print_what_stands_below_them",
    "health and metrics": "e2e/operations/test_monitoring.py::test_probes_tell_who_has_a_quorum_and_who_is_stopped",
    "systemd": "e2e/operations/test_monitoring.py::test_systemd_is_told_when_a_voter_runs_lives_and_stops",
    "roles": "e2e/security/test_security.py::test_each_role_may_do_what_it_is_for_and_is_told_what_it_lacks",
    "revocation": "e2e/security/test_security.py::test_a_revoked_certificate_is_turned_away_within_seconds",
    "renewal and rotation": "e2e/security/test_security.py::test_keys_rotate_under_load_and_nothing_stops",
    "status, doctor, cert show": "e2e/security/test_security.py::test_no_secret_is_in_any_log_or_listing",
    "trex-dash": "e2e/test_dash.py::test_a_cluster_is_watched_recorded_and_replayed",
    "trex dev, and etcd's API": "e2e/test_dev.py::test_two_run_at_once_and_their_commands_work_as_printed",
    "an embedded voter": "e2e/test_embedded_voter.py::test_a_machine_is_replicated_from_threads_and_survives_a_restart",
    "trex demo": "e2e/test_demo.py::test_nothing_is_left_running_when_the_demo_is_killed",
}
# fmt: on


@pytest.mark.parametrize("feature", FEATURES)
def test_a_feature_has_a_quick_test(feature):
    file, name = FEATURES[feature].split("::")
    module = ast.parse((Path(__file__).parent / file).read_text())
    (test,) = (node for node in module.body if getattr(node, "name", "") == name)
    of_file = [node for node in module.body if ast.unparse(node).startswith("pytestmark =")]
    marks = " ".join(map(ast.unparse, (*of_file, *test.decorator_list)))
    assert "mark.slow" not in marks and "mark.long" not in marks
