# ruff: noqa: E501 - edits and test names are copied whole
"""Mutants of the rules that even out a new cluster's ring, and keep the owners of all others."""

from tests.mutants.tree import one

LEVELS = "voters/server/admin/feature_levels.py"
EVEN = "voters/server/test_even_ring.py::test_"

_EDITS = (
    ("never", "a new cluster has the setting before any member", LEVELS, "if role.next_slot == 2 and", "if False and", EVEN + "the_setting_precedes_a_member_that_waits_for_the_first_leader"),
    ("later", "the setting is never written after a member", LEVELS, "if role.next_slot == 2 and", "if", EVEN + "a_later_leader_writes_it_only_if_nothing_has_happened"),
    ("upgraded", "an older cluster does not get the setting", LEVELS, " and replica.level_first and", " and", EVEN + "raising_the_level_of_an_older_cluster_writes_no_setting"),
    ("service", "a cluster with a service starts empty", "voters/server/replica.py", "self.metadata is None or self.is_service", "self.metadata is None", EVEN + "a_cluster_with_a_service_is_empty"),
    ("applied", "a file does not change the tokens of members", "src/trex_paxos/cli/edits.py", "if ring.members else", "if False else", "cli/keyfiles/test_ring_tokens.py::test_a_command_refuses_and_names_the_one_that_changes_the_tokens"),
)  # fmt: skip

MUTANTS = tuple(one(f"even-ring-{name}", *rest) for name, *rest in _EDITS)
