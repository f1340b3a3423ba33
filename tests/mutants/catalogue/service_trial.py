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
        ("is-taken-out", "forms/trial.py", _JUDGING, "pass", _WIDE),
        ("spares-a-bucket", "forms/trial.py", _JUDGING, "pass", _BUCKET),
        ("spares-a-load", "forms/trial.py", _JUDGING, "pass", _LOAD),
        ("is-lax", "forms/trial.py", "is_strict=live.level >=", "is_strict=0 >=", _STRICT),
        ("of-the-live-one", "forms/trial.py", "_memory_of(spare) is", "None is", _BORG),
    ),
    "a snapshot is the state of its slot, also in its second form": (
        ("is-overtaken", "deferred.py", "later.drop_if_optional()", _SKIPPING, _LATE),
        ("never-holds", "state.py", "|= trial.has_failed_late", "= False", _LATE, "StateOvertaken"),
    ),
    "nothing is written that a voter below feature level 7 cannot read": (
        (
            "objects-below-7",
            "forms/trial.py",
            "asks_for_objects, live.level >= OBJECTS_LEVEL",
            "asks_for_objects, True",
            _BELOW_7,
        ),
        ("zones-below-7", "forms/trial.py", "more=live.level >=", "more=7 >=", _CONVERTED),
    ),
    "a group takes no bucket that one of its voters may be unable to read": (
        ("zone-is-unmarked", "forms/trial.py", "= walk.has_kept_more", "= False", _DECLINED),
        ("objects-move-down", "forms/restoring.py", ", OBJECTS: OBJECTS_LEVEL}", "}", _DECLINED),
        ("zones-move-down", "forms/restoring.py", "7: OBJECTS_LEVEL", "7: 0", _DECLINED),
    ),
}
"""By rule: a name, a file, a text, its replacement, and the test."""

_GUARDS = {
    "the judge sees each kind of difference": (
        ("value", "judge/portrait.py", "not _are_exactly_equal(live.atoms, found)"),
        ("atom-class", "judge/portrait.py", "not all(map(is_, map(type, live), map(type, res"),
        ("number-class", "judge/atoms.py", "cls is not type(back)"),
        ("sign", "judge/atoms.py", "cls in _BY_REPR:"),
        ("zone", "judge/atoms.py", "cls in _TIMES:\n        return _time"),
        ("class", "judge/portrait.py", "(classes, is_object) != (live.classes, live.is_object)"),
        ("merging", "judge/portrait.py", "not is_value(type(back))"),
        ("splitting", "judge/portrait.py", "back is not objects[live[at]]"),
        ("surplus", "judge/looks.py", "value is not default"),
        ("shared-dict", "judge/looks.py", "survey.has_shared_dicts"),
        ("factory", "judge/looks.py", "base is defaultdict:\n            pairs"),
        ("maxlen", "judge/looks.py", "base is deque"),
        ("items", "judge/looks.py", "self._base is not None"),
    ),
    "a snapshot makes a replica load and call only what is listed": (
        ("import", "objects/names.py", "not is_usual and", _NOT_IMPORTED),
        ("import-for-a-constant", "objects/names.py", _UNLISTED + "first", _NOT_IMPORTED),
        ("import-for-a-lambda", "objects/names.py", _UNLISTED + "if", _NOT_IMPORTED),
        ("any-constant", "objects/reading.py", "not is_constant(found", _NO_WAY),
        ("any-callable", "objects/reading.py", "not isinstance(make, type)", _NO_WAY),
        ("any-attrgetter", "objects/reading.py", "make is operator.attrgetter", _NO_WAY),
        ("special-method", "objects/reading.py", "is_special or", _NO_WAY),
        ("changed-class", "objects/reading.py", "(state is not None or rest)", _NO_WAY),
    ),
    "a new version of a class that would misread stored objects does not start": (
        ("other-base", "objects/versions.py", "anatomy.is_opaque or", _MISREAD),
        ("lost-field", "objects/versions.py", "lost and not is_newer", _MISREAD),
        ("moved-field", "objects/versions.py", "shape.declared[:common] !=", _MISREAD),
        ("missing-field", "objects/versions.py", "not _is_in_class(anatomy, name)", _MISREAD),
        ("varying-default", "objects/versions.py", "name in self._unchecked", _MISREAD),
        ("lost-attribute", "objects/reading.py", "not self._is_newer", _RENAMED),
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
            _SERVICE + "objects/names.py",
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
