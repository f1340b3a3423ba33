"""Mutants of the origin of a snapshot, and of the rehearsal of a deployment."""

from tests.mutants.tree import one

_TESTS = "add_ons/service/tools/test_rehearse.py::"
_EDITS = "add_ons/service/test_edits.py::"
_NAMED = _EDITS + "test_each_edit_is_named"
_CANNOT_TELL = _EDITS + "test_without_a_source_or_fingerprints_the_rehearsal_cannot_tell"
_TRUE = "the rehearsal never says unchanged of something changed"
_FINGERPRINT = "src/trex_paxos/runtime/interpreter/code_fingerprint.py"
_REHEARSAL = "add_ons/service/cli/rehearsal.py"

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
        "add_ons/service/cli/service.py",
        "not found.starts or (found.calls and not is_after_stop)",
        "not found.starts",
        _TESTS + "test_code_that_would_misread_the_old_calls_needs_a_stop",
    ),
    one(
        "unchanged-despite-edited-code",
        _TRUE,
        _REHEARSAL,
        "differences = (found.edited_code, ",
        "differences = (",
        _NAMED + "[helper]",
    ),
    one(
        "unchanged-despite-a-constant",
        _TRUE,
        "add_ons/service/calls/edits.py",
        "now.constants.get(name) != checksum",
        "name not in now.constants",
        _NAMED + "[constant from a file]",
    ),
    one(
        "unchanged-despite-a-package",
        _TRUE,
        _FINGERPRINT,
        "_modules_of(cls, with_packages=True):",
        "_modules_of(cls):",
        _NAMED + "[package]",
    ),
    one(
        "unchanged-despite-a-base",
        _TRUE,
        _FINGERPRINT,
        "[node.decorator_list, node.bases, node.keywords]",
        "[node.decorator_list, node.keywords]",
        _NAMED + "[base]",
    ),
    one(
        "unchanged-without-fingerprints",
        _TRUE,
        _REHEARSAL,
        "elif self._can_tell:",
        "else:",
        _CANNOT_TELL + "[level 8]",
    ),
    one(
        "unchanged-without-a-source",
        _TRUE,
        _FINGERPRINT,
        "if not module.portable:",
        "if False:",
        _CANNOT_TELL + "[no source]",
    ),
    one(
        "typed-hook-below-its-level",
        "below level 9, a typed state is restored as 0.4.0 restores it",
        "add_ons/service/snapshots/changes/typed_state.py",
        "migrator.is_always_asked &= may_always_ask",
        "pass",
        _EDITS + "test_a_hook_that_is_always_asked_gets_a_typed_state_from_level_9_on[8]",
    ),
)
