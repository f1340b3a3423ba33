"""Mutants of the object form: what a restore may call, and what it must not lose."""

from tests.mutants.tree import one

_SERVICE, _TESTS = "add_ons/service/", "add_ons/service/objects/test_"
_RIGHTS, _RECIPES = "snapshots/objects/rights.py", "snapshots/objects/recipes.py"
_STANDARD, _INNER = "snapshots/objects/standard.py", "definition/inner_functions.py"
_NO_WAY = "listed_names.py::test_listed_names_give_no_way_to_others"
_NO_METHOD = "listed_names.py::test_a_restore_calls_no_method_of_a_value_type"
_NO_FILE = "listed_names.py::test_a_backup_cannot_make_a_file_by_a_method_of_a_path"
_KEEPS = "subclasses.py::test_a_subclass_keeps_its_attributes"
_RANDOM = "subclasses.py::test_a_generator_of_random_numbers_keeps_them_from_level_8_on"
_TYPED = "subclasses.py::test_a_typed_state_keeps_them_too_or_is_refused"
_INTERNED = "subclasses.py::test_an_interned_object_is_the_one_that_its_class_gives"
_COUNTERS = "subclasses.py::test_the_counters_of_a_library_give_a_warning_and_its_caches_none"
_MIXED = "other_pythons.py::test_lambdas_with_the_same_checksum_of_bytecode_are_not_mixed_up"
_STAYS = "subclasses.py::test_a_set_event_and_a_taken_semaphore_stay_so"

_ROWS = {
    "a restore calls only what listed packages define, and constructors with plain data": (
        ("any-constant", _RECIPES, "if not is_constant(found, self._rules.names)", "if 0", _NO_WAY),
        ("special-method", _RECIPES, "if is_special or ", "if ", _NO_WAY),
        ("python-method", _RECIPES, " or not isinstance(found, _NATIVE)", "", _NO_FILE),
        ("any-name", _RECIPES, "if shape.recipe in _BY_TEXT", "if 0", _NO_METHOD),
        ("any-attributes", _RECIPES, "rights.check_dict(attributes)", "pass", _NO_METHOD),
        ("any-state", _RECIPES, "rights.check_state(new, state)", "pass", _NO_METHOD),
        ("any-callable", _RIGHTS, "elif not names.defines(make)", "elif 0", _NO_METHOD),
        ("any-attrgetter", _RIGHTS, "if cls is operator.attrgetter", "if 0", _NO_WAY),
        ("changed-class", _RIGHTS, "if isinstance(new, shared)", "if 0", _NO_WAY),
        ("any-argument", _RIGHTS, "elif not issubclass(cls, _HOLDERS)", "elif 0", _NO_METHOD),
        ("posing-method", _RIGHTS, "if has_posing_method or ", "if ", _NO_METHOD),
        ("any-pair", _RIGHTS, "elif has_pairs and", "elif 0 and", _NO_METHOD),
        ("any-append", _RIGHTS, "if is_pythons(cls) and", "if 0 and", _NO_METHOD),
        ("inside-of-a-value", _RIGHTS, "if is_value and", "if 0 and", _NO_METHOD),
    ),
    "a restart loses nothing that an object holds": (
        ("attributes", _STANDARD, "    return added\n", "    return state\n", _KEEPS),
        ("uuid", _STANDARD, "state | {ATTRIBUTES: added}", "state", _KEEPS),
        ("event", _STANDARD, "        new.set()\n", "        pass\n", _STAYS),
        ("semaphore", _STANDARD, "new.acquire(blocking=False)", "pass", _STAYS),
        ("level", "snapshots/objects/rows.py", "level > OBJECTS", "level >= OBJECTS", _RANDOM),
        ("new", "definition/class_info.py", " or self._has_new_arguments", "", _INTERNED),
        ("counter", "definition/variables.py", "or each.module in held", "", _COUNTERS),
        ("lambda", _INNER, "if checksum and all(", "if 0 and all(", _MIXED),
    ),
}
"""By rule: a name, a file, the text that the mutant replaces, the new text, and the test."""

MUTANTS = (
    *(
        one(f"objects-{name}", rule, _SERVICE + file, old, new, _TESTS + test)
        for rule, rows in _ROWS.items()
        for name, file, old, new, test in rows
    ),
    one(
        "objects-typed-path",
        "a path with attributes of its own is saved whole",
        _SERVICE + "values/kinds.py",
        "if _attributes_of(path) !=",
        "if 0 and 0 !=",
        _TESTS + _TYPED,
        dies_of="StateLossError",
    ),
)
