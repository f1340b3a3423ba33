"""Mutants of the origin of a snapshot, and of the rehearsal of a deployment."""

from tests.mutants.tree import one

_TESTS = "dashboard/cli/test_rehearse.py::"

MUTANTS = (
    one(
        "origin-is-compared",
        "equal replicas with other versions raise no alarm",
        "trex_core/monitoring/fingerprints.py",
        "written.common if isinstance(written, LocalChunk) else written",
        "written",
        _TESTS
        + "test_a_snapshot_names_its_origin_from_level_8_on_and_replicas_do_not_compare_that",
    ),
    one(
        "origin-below-its-level",
        "below level 8, a snapshot has the bytes that 0.3.0 writes",
        "trex_core/levels.py",
        "ORIGIN_LEVEL: Final = 8",
        "ORIGIN_LEVEL: Final = 7",
        _TESTS
        + "test_a_snapshot_names_its_origin_from_level_8_on_and_replicas_do_not_compare_that",
    ),
    one(
        "rehearsal-passes-misread-calls",
        "code that misreads the old calls is not deployed beside the old code",
        "src/trex_paxos/service/cli/service.py",
        "not found.starts or (found.calls and not is_after_stop)",
        "not found.starts",
        _TESTS + "test_code_that_would_misread_the_old_calls_needs_a_stop",
    ),
)
