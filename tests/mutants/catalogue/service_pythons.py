"""Mutants of what keeps a service's state the same across Pythons and their lazy imports."""

from tests.mutants.tree import one

_OLDER = "src/trex_paxos/runtime/interpreter/older_pythons.py"
_RULE = "what a service has stored opens, and means the same"
_OPENS = "test_older_pythons.py::test_a_snapshot_opens_and_its_code_is_unchanged"
_REPLAY = "test_older_pythons.py::test_a_replay_finds_no_edit"
_IDENTITY = "objects/test_lazy_imports.py::test_a_constant_keeps_its_identity"

MUTANTS = tuple(
    one(f"pythons-{name}", _RULE, file, old, new, f"add_ons/service/{test}")
    for name, file, old, new, test in (
        (
            "import-field-counts",
            _OLDER,
            """text.replace("[('is_lazy', 0), ", "[")""",
            "text",
            _OPENS,
        ),
        ("new-character-counts", _OLDER, "if older.isascii():", "if True:", _REPLAY),
        (
            "older-checksum-is-written",
            "add_ons/service/definition/inner_functions.py",
            '[""])[-1]',
            '[""])[0]',
            "test_older_pythons.py::test_what_is_written_is_what_0_14_0_writes",
        ),
        (
            "kept-calls-count-as-edited",
            "src/trex_paxos/runtime/interpreter/code_fingerprint.py",
            "in_this_python(code, self._cls)",
            "code",
            _REPLAY,
        ),
        (
            "lazy-name-stays",
            "add_ons/service/definition/lazy_imports.py",
            "    _resolve(module, _lazy_names(module))\n",
            "",
            _IDENTITY,
        ),
        (
            "lazy-submodule-stays",
            "add_ons/service/definition/lazy_imports.py",
            "if name in sys.lazy_modules:",
            "if False:",
            _IDENTITY,
        ),
    )
)
