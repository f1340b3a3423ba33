"""Mutants of an outvoted engine's rejections (P13), and of the checks in ``salvage``."""

from tests.mutants.tree import one

OUTVOTED = "core/engine/test_outvoted.py::"
NODE = "trex_core/engine/node.py"
COMPARING = "trex_core/engine/comparing.py"
RECOVERY = "src/trex_paxos/engine/recovery.py"

MUTANTS = (
    one(
        "engine-outvoted-serves",
        "P13: an outvoted voter rejects requests",
        NODE,
        "is not Standing.OUTVOTED:",
        "is not None:",
        OUTVOTED + "test_an_outvoted_voter_rejects_requests_but_votes_and_gives_out_its_data",
    ),
    one(
        "engine-outvoted-serves-at-start",
        "P13: a restart does not end the rejections",
        NODE,
        " and self._standing() is not Standing.UNDECIDED",
        "",
        OUTVOTED + "test_no_restart_lets_an_outvoted_voter_answer",
    ),
    one(
        "engine-outvoted-by-silence",
        "P13: only a reported agreement outvotes a voter",
        COMPARING,
        " and self._comparison.all_agree(group)",
        "",
        OUTVOTED + "test_a_voter_that_notices_first_that_all_differ_keeps_serving",
    ),
    one(
        "engine-outvoted-by-late-report",
        "P13: a report from before the divergence does not count",
        COMPARING,
        " if self._disk in each",
        "",
        OUTVOTED + "test_voters_that_all_differ_serve_after_a_restart_in_spite_of_late_messages",
    ),
    one(
        "engine-outvoted-salvage-picks",
        "P12: salvage rejects storages that differ",
        RECOVERY,
        "if one.differs_from(other):",
        "if False:",
        OUTVOTED + "test_salvage_rejects_storages_that_differ_until_one_is_chosen",
    ),
    one(
        "engine-outvoted-salvage-replays",
        "P10: salvage rejects other results",
        RECOVERY,
        "if is_strict:",
        "if False:",
        "core/engine/test_deploys.py::test_salvage_rejects_changed_results_unless_they_are_accepted",
    ),
)
