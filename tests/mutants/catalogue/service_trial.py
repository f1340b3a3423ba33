"""Mutants of the trial of a snapshot, of its judge, and of the object form."""

from tests.mutants.tree import one

_SERVICE = "src/trex_paxos/service/"
_TRIAL, _OBJECTS = "service/test_trial.py::test_", "service/objects/test_"
_WIDE = (
    "service/test_properties.py::"
    "test_at_level_7_only_a_wrong_hook_is_refused_and_the_rest_comes_back_exactly"
)
_DIFFERENCES = _TRIAL + "the_judge_names_the_place_of_each_difference"
_OTHER_NAME = _OBJECTS + "listed_names.py::test_any_other_name_is_refused_and_not_called"
_NOT_IMPORTED = _OBJECTS + "listed_names.py::test_an_unlisted_module_is_not_imported"
_NO_WAY = _OBJECTS + "listed_names.py::test_listed_names_give_no_way_to_others"
_MISREAD = _OBJECTS + "new_versions.py::test_what_would_be_misread_stops_the_start"
_RENAMED = _OBJECTS + "new_versions.py::test_a_renamed_attribute_of_the_service_stops_the_start"
_DECLINED = _OBJECTS + "buckets.py::test_a_group_below_level_7_declines_it_until_the_advised_raise"
_BUCKET = _OBJECTS + "buckets.py::test_a_bucket_that_fails_its_trial_does_not_leave"
_LOAD = _OBJECTS + "shown.py::test_the_result_of_a_load_is_tried"
_BELOW_7 = _TRIAL + "below_level_7_it_is_refused_and_the_advised_raise_helps"
_CONVERTED = _TRIAL + "below_level_7_an_int_in_a_float_is_converted_with_a_warning"
_LATE = _TRIAL + "a_form_that_fails_late_is_never_replaced_by_one_of_a_later_state"
_BORG = _TRIAL + "a_class_whose_spare_would_be_the_live_instance_is_refused"
_STRICT = _TRIAL + "the_trial_finds_what_a_codec_loses"

_UNLISTED = "not self.is_listed(module):\n            raise self._unlisted(module, path)\n        "
_SKIPPING = "if later._is_optional: continue"
_JUDGING = "yield from before_all_time(steps)"

_ROWS = {
    "a snapshot counts only if its restore is the same state": (
        ("is-taken-out", "snapshots/trial.py", _JUDGING, "pass", _WIDE),
        ("spares-a-bucket", "snapshots/trial.py", _JUDGING, "pass", _BUCKET),
        ("spares-a-load", "snapshots/trial.py", _JUDGING, "pass", _LOAD),
        ("is-lax", "snapshots/trial.py", "is_strict=live.level >=", "is_strict=0 >=", _STRICT),
        ("of-the-live-one", "snapshots/trial.py", "_memory_of(spare) is", "None is", _BORG),
    ),
    "a snapshot is the state of its slot, also in its second form": (
        ("is-overtaken", "snapshots/deferred.py", "later.drop_if_optional()", _SKIPPING, _LATE),
        (
            "never-holds",
            "snapshots/state.py",
            "|= trial.has_failed_late",
            "= False",
            _LATE,
            "StateOvertaken",
        ),
    ),
    "nothing is written that a voter below feature level 7 cannot read": (
        (
            "objects-below-7",
            "snapshots/trial.py",
            "asks_for_objects, live.level >= OBJECTS_LEVEL",
            "asks_for_objects, True",
            _BELOW_7,
        ),
        ("zones-below-7", "snapshots/trial.py", "more=live.level >=", "more=7 >=", _CONVERTED),
    ),
    "a group takes no bucket that one of its voters may be unable to read": (
        ("zone-is-unmarked", "snapshots/trial.py", "= walk.has_kept_more", "= False", _DECLINED),
        (
            "objects-move-down",
            "snapshots/restoring.py",
            ", OBJECTS: OBJECTS_LEVEL}",
            "}",
            _DECLINED,
        ),
        ("zones-move-down", "snapshots/restoring.py", "7: OBJECTS_LEVEL", "7: 0", _DECLINED),
    ),
}
"""By rule: a name, a file, a text, its replacement, and the test."""

_GUARDS = {
    "the judge sees each kind of difference": (
        ("value", "snapshots/verify/portrait.py", "not _are_exactly_equal(live.atoms, found)"),
        (
            "atom-class",
            "snapshots/verify/portrait.py",
            "not all(map(is_, map(type, live), map(type, res",
        ),
        ("number-class", "snapshots/verify/atoms.py", "cls is not type(back)"),
        ("sign", "snapshots/verify/atoms.py", "cls in _BY_REPR:"),
        ("zone", "snapshots/verify/atoms.py", "cls in _TIMES:\n        return _time"),
        (
            "class",
            "snapshots/verify/portrait.py",
            "(classes, is_object) != (live.classes, live.is_object)",
        ),
        ("merging", "snapshots/verify/portrait.py", "not is_value(type(back))"),
        ("splitting", "snapshots/verify/portrait.py", "back is not objects[live[at]]"),
        ("surplus", "snapshots/verify/looks.py", "value is not default"),
        ("shared-dict", "snapshots/verify/looks.py", "survey.has_shared_dicts"),
        ("factory", "snapshots/verify/looks.py", "base is defaultdict:\n            pairs"),
        ("maxlen", "snapshots/verify/looks.py", "base is deque"),
        ("items", "snapshots/verify/looks.py", "self._base is not None"),
    ),
    "a snapshot makes a replica load and call only what is listed": (
        ("import", "definition/listed_names.py", "not is_usual and", _NOT_IMPORTED),
        ("import-for-a-constant", "definition/listed_names.py", _UNLISTED + "first", _NOT_IMPORTED),
        ("import-for-a-lambda", "definition/listed_names.py", _UNLISTED + "if", _NOT_IMPORTED),
        ("any-constant", "snapshots/objects/recipes.py", "not is_constant(found", _NO_WAY),
        ("any-callable", "snapshots/objects/recipes.py", "not isinstance(make, type)", _NO_WAY),
        ("any-attrgetter", "snapshots/objects/recipes.py", "make is operator.attrgetter", _NO_WAY),
        ("special-method", "snapshots/objects/recipes.py", "is_special or", _NO_WAY),
        ("changed-class", "snapshots/objects/recipes.py", "(state is not None or rest)", _NO_WAY),
    ),
    "a new version of a class that would misread stored objects does not start": (
        ("other-base", "snapshots/objects/class_changes.py", "info.is_opaque or", _MISREAD),
        ("lost-field", "snapshots/objects/class_changes.py", "lost and not is_newer", _MISREAD),
        (
            "moved-field",
            "snapshots/objects/class_changes.py",
            "shape.declared[:common] !=",
            _MISREAD,
        ),
        (
            "missing-field",
            "snapshots/objects/class_changes.py",
            "not _is_in_class(info, name)",
            _MISREAD,
        ),
        (
            "varying-default",
            "snapshots/objects/class_changes.py",
            "name in self._unchecked",
            _MISREAD,
        ),
        ("lost-attribute", "snapshots/objects/reading.py", "not self._is_newer", _RENAMED),
    ),
}
"""By rule: a name, a file, the start of a condition that the mutant makes false, and the test."""


def _without_guard(rule, name, file, condition, test=_DIFFERENCES):
    old, new = f"if {condition}", f"if False and {condition}".replace(" or", " and")
    return one(f"trial-{name}", rule, _SERVICE + file, old, new, test)


MUTANTS = (
    *(
        one(f"trial-{name}", rule, _SERVICE + file, *rest)
        for rule, rows in _ROWS.items()
        for name, file, *rest in rows
    ),
    *(_without_guard(rule, *row) for rule, rows in _GUARDS.items() for row in rows),
    *(
        one(
            f"trial-{name}",
            "a listed module gives no way to what it has imported or inherited",
            _SERVICE + "definition/listed_names.py",
            old,
            "",
            _OTHER_NAME,
        )
        for name, old in (
            ("imported-name", " or not is_at_home"),
            ("special-name", ' or ".__" in path.removesuffix(_private_end(path))'),
        )
    ),
)
