"""Mutants of what a restore does with a state that other code has written."""

from tests.mutants.tree import one

_SNAPSHOTS = "add_ons/service/snapshots/"
_TEST = "add_ons/service/test_migration.py::test_"
_VERSIONS = "add_ons/service/objects/test_new_versions.py::test_"
_MISREAD = _VERSIONS + "what_would_be_misread_stops_the_start"
_WRONG = _TEST + "a_wrong_hook_stops_the_start"
_UNSEEN = _TEST + "an_attribute_that_an_object_would_not_see_stops_the_start"
_HARMLESS = _TEST + "a_harmless_refactoring_is_accepted"
_WAY_BACK = _TEST + "old_code_does_not_take_a_rename_for_an_addition_and_its_hook_leads_back"
_RETYPED = _TEST + "a_field_gets_another_type"
_MEMBER = _TEST + "a_member_of_an_enum_is_gone"

_CLASSES, _READING = "objects/class_changes.py", "objects/reading.py"
_MIGRATING, _HOOK = "objects/migrating.py", "changes/hook.py"
_VALUES, _STATE = "changes/typed_values.py", "changes/typed_state.py"

_GUARDS = {
    "what the new code would misread or not see stops the start": (
        (
            "thawed",
            _READING,
            "thawed := set",
            _TEST + "equal_values_do_not_become_one_object_when_their_class_is_no_longer_frozen",
        ),
        ("lost-field", _CLASSES, "is_gone:", _MISREAD),
        (
            "wiped",
            _MIGRATING,
            "not is_kept and name",
            _TEST + "a_new_setstate_that_expects_other_keys_does_not_wipe_the_objects",
        ),
        ("hidden", _CLASSES, "not is_position and (why", _UNSEEN),
        ("renamed-by-newer", _STATE, "lacking and (unknown", _WAY_BACK),
        ("retyped", _VALUES, "name in numbers and self._layout", _RETYPED),
        ("retyped-object", _MIGRATING, "(title, name) in self._retyped", _RETYPED),
        (
            "any-layout",
            _STATE,
            "faults := _faults_of",
            "add_ons/service/test_versions.py::test_a_class_that_would_read_a_snapshot_otherwise_is_refused",
        ),
    ),
    "what the hook returns is checked": (
        ("forgotten", _HOOK, "name != FIELDS_SET and", _WRONG),
        (
            "forgotten-items",
            _HOOK,
            "old.items and not",
            _TEST + "a_container_of_the_user_s_keeps_its_items",
        ),
        ("clock", _HOOK, "observation is not None and observation.uses", _WRONG),
        ("unrepeatable", _HOOK, "first != second", _WRONG),
        ("left-field", _VALUES, "fault := self._fault_of(kind, old)", _WRONG),
        (
            "left-attribute",
            _VALUES,
            "left := _lost",
            _TEST + "a_misspelt_new_name_does_not_empty_the_service",
        ),
        ("merged-keys", _VALUES, "len(entries) < len(value)", _MEMBER),
        ("merged-objects", _MIGRATING, "issubclass(cls, dict) and 2 *", _MEMBER),
    ),
}
"""By rule: a name, a file, the start of a condition that the mutant makes false, and the test."""

_ROWS = (
    (
        "varying-default",
        _CLASSES,
        "if _differs_each_time(make, None)",
        "if False",
        _TEST + "other_changes_of_fields",
        "StateError",
    ),
    (
        "empty-cycle",
        _READING,
        "if is_cycle and",
        "if False and",
        _TEST + "shared_objects_and_cycles_stay_as_they_are",
        "StateError",
    ),
    (
        "name-left-in-code",
        "changes/attributes.py",
        "code.assigned if has_new else code.used",
        "code.used",
        _TEST + "a_name_that_only_remains_in_the_code_does_not_keep_a_renamed_attribute",
    ),
    ("other-base", _READING, "info.is_opaque or info.base != shape.base", "False", _MISREAD),
    ("moved-field", _READING, "elif is_row and", "elif False and", _MISREAD),
    ("new-attribute", _CLASSES, "not _is_in_class(info, name)", "False", _MISREAD),
    ("renamed-outside-init", _CLASSES, "= bool(others),", "= False,", _UNSEEN),
    ("renamed-object-by-newer", _CLASSES, "is_newer and not self.new", "is_newer", _WAY_BACK),
    ("moved-assignment", _CLASSES, "has_fields or not", "True or not", _HARMLESS, "StateError"),
    (
        "other-order",
        "changes/attributes.py",
        "return first | attributes",
        "return attributes",
        _TEST + "the_hook_moves_an_attribute_behind_its_property",
    ),
)
_RULE = "a restore by new code gives the state that this code would have made, or none"


def _never(condition):
    return (
        condition.replace(":= ", ":= False and ")
        if ":= " in condition
        else f"False and {condition}"
    )


MUTANTS = (
    *(
        one(f"changes-{name}", rule, _SNAPSHOTS + file, f"if {old}", f"if {_never(old)}", test)
        for rule, rows in _GUARDS.items()
        for name, file, old, test in rows
    ),
    *(one(f"changes-{name}", _RULE, _SNAPSHOTS + file, *rest) for name, file, *rest in _ROWS),
)
