"""Mutants of the trial of a snapshot, of its verifier, and of the object form."""

from tests.mutants.tree import one

_SERVICE = "add_ons/service/"
_TRIAL, _OBJECTS = "add_ons/service/test_trial.py::test_", "add_ons/service/objects/test_"
_WIDE = (
    "add_ons/service/test_properties.py::"
    "test_at_level_7_only_a_wrong_hook_is_refused_and_the_rest_comes_back_exactly"
)
_DIFFERENCES = _TRIAL + "the_verifier_names_the_place_of_each_difference"
_OTHER_NAME = _OBJECTS + "listed_names.py::test_any_other_name_is_refused_and_not_called"
_NOT_IMPORTED = _OBJECTS + "listed_names.py::test_an_unlisted_module_is_not_imported"
_DECLINED = _OBJECTS + "buckets.py::test_a_group_below_level_7_declines_it_until_the_advised_raise"
_BUCKET = _OBJECTS + "buckets.py::test_a_bucket_that_fails_its_trial_does_not_leave"
_LOAD = _OBJECTS + "shown.py::test_the_result_of_a_load_is_tried"
_BELOW_7 = _TRIAL + "below_level_7_it_is_refused_and_the_advised_raise_helps"
_CONVERTED = _TRIAL + "below_level_7_an_int_in_a_float_is_converted_with_a_warning"
_BORG = _TRIAL + "a_class_whose_instances_are_one_is_refused"
_STRICT = _TRIAL + "the_trial_finds_what_a_codec_loses"

_UNLISTED = "not self.is_listed(module):\n            raise self._unlisted(module, path)\n        "
_COMPARING = "context.run(comparing)"
_TRUSTING = 'Findings("", [])'
_HOOKS, _PROCESSES = (
    "add_ons/service/test_copy_hooks.py::test_",
    "add_ons/service/test_trial_processes.py::test_",
)
_ABORTED = _PROCESSES + "a_trial_that_is_aborted_does_not_count_and_is_no_failure_of_the_typed_form"
_DESCRIPTORS = _PROCESSES + "no_child_holds_a_descriptor_of_its_parent"
_REPLACED = (
    _PROCESSES + "a_template_outlasts_signals_is_replaced_if_killed_and_ends_with_its_last_user"
)
_SINGLETON = _HOOKS + "no_snapshot_hash_or_check_restores_into_a_live_singleton"
_LOSS = _HOOKS + "what_a_hook_loses_fails_the_snapshot_but_no_lock_logger_or_cache"
_DECLARED = _HOOKS + "the_advised_declaration_ends_the_failure_also_for_subclasses"
_LATE = _TRIAL + "a_form_that_fails_late_is_never_replaced_by_one_of_a_later_state"
_FORKS = "add_ons/service/test_trial_forks.py::test_"
_RUN_HERE = "return function(self._service, *args)"

_ROWS = {
    "no trial or check restores next to live objects": (
        (
            "runs-here",
            "snapshots/state.py",
            "return worker.call(function, *args)",
            _RUN_HERE,
            _SINGLETON,
        ),
        (
            "hashes-here",
            "snapshots/state.py",
            "hasher().call(_own_basis, data)",
            "_own_basis(service, data)",
            _SINGLETON,
        ),
    ),
    "a trial restores only into an instance that nothing has used, or will use": (
        (
            "uses-an-instance-twice",
            "snapshots/trial.py",
            " or any(each is instance for each in _restored):",
            ":",
            _PROCESSES + "each_bucket_of_such_a_class_is_restored_into_an_unused_instance",
        ),
        (
            "uses-the-replica-s-instance",
            "snapshots/trial.py",
            "is_in_worker() and ",
            "",
            _PROCESSES + "a_trial_in_this_process_leaves_the_unused_instance_alone",
        ),
    ),
    "an aborted trial decides no form, and its processes hold and leave nothing": (
        (
            "abort-falls-back",
            "snapshots/trial.py",
            "if TrialAborted.is_cause_of(error):",
            "if False:",
            _ABORTED,
        ),
        (
            "keeps-descriptors",
            "snapshots/processes.py",
            "os.dup2(nothing, descriptor)",
            "pass",
            _DESCRIPTORS,
        ),
        (
            "dead-template",
            "snapshots/processes.py",
            " or not child.is_running",
            "",
            _REPLACED,
            "TrialAborted",
        ),
        ("leaves-zombies", "snapshots/processes.py", "posix.waitpid(pid, 0)", "pass", _REPLACED),
    ),
    "a trial does not act on the world, and takes no memory that is not there": (
        (
            "changes-files",
            "snapshots/confinement.py",
            "            on_write(file)",
            "            pass",
            _FORKS + "a_restore_that_changes_a_file_is_not_tried",
        ),
        (
            "imports-new-code",
            "snapshots/confinement.py",
            "                on_import(file)",
            "                pass",
            _FORKS + "a_file_that_only_a_hook_imports_is_not_run_once_it_has_changed",
        ),
        (
            "starts-exporters",
            "snapshots/forking.py",
            "if _parent.get() in (None, os.getpid()):",
            "if True:",
            _FORKS + "no_handler_of_a_fork_starts_a_thread",
        ),
        (
            "ignores-the-size",
            "snapshots/state.py",
            "check_memory(_COPIES * size())",
            "pass",
            _FORKS + "a_trial_that_cannot_fit_is_not_started",
        ),
    ),
    "a state that no fork can try is written whole, and never restored beside the live one": (
        (
            "restores-unforked",
            "snapshots/state.py",
            "Trial(self._service, why)",
            "Trial(self._service)",
            _FORKS + "hooks_that_need_a_pool_get_snapshots_and_one_warning",
        ),
        (
            "drops-untried-caches",
            "snapshots/trial.py",
            "if not form.drops_caches:",
            "if True:",
            _FORKS + "without_a_trial_a_cached_value_is_kept",
        ),
    ),
    "what a copy hook loses is named": (
        ("trusts-hooks", "snapshots/verify/record.py", "self._with_hooks += alike", "pass", _LOSS),
        (
            "misses-an-emptied-list",
            "snapshots/verify/attributes.py",
            "len(value) < before.lengths[name]",
            "False",
            _LOSS,
        ),
        ("asks-too-late", "snapshots/trial.py", "self.held = live.held", "pass", _LOSS),
        (
            "names-locks",
            "snapshots/verify/attributes.py",
            "exempt.add((type(each), name))",
            "pass",
            _LOSS,
        ),
        (
            "any-declaration",
            "snapshots/verify/attributes.py",
            'any(f"{each}.{self.name}" in titles for each in self.classes)',
            "bool(titles)",
            _DECLARED,
        ),
        ("cache-by-chance", "snapshots/verify/views.py", "del vars(value)[name]", "pass", _LATE),
    ),
    "a snapshot counts only if its restore is the same state": (
        ("is-taken-out", "snapshots/trial.py", _COMPARING, _TRUSTING, _WIDE),
        ("skips-a-bucket", "snapshots/trial.py", _COMPARING, _TRUSTING, _BUCKET),
        ("skips-a-load", "snapshots/trial.py", _COMPARING, _TRUSTING, _LOAD),
        ("is-lax", "snapshots/trial.py", "is_strict = level >=", "is_strict = 0 >=", _STRICT),
        ("of-the-live-one", "instances.py", "_memory_of(instance) is", "None is", _BORG),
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
        (
            "zone-is-unmarked",
            "snapshots/trial.py",
            "and walk.has_kept_more",
            "and False",
            _DECLINED,
        ),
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
    "the verifier sees each kind of difference": (
        ("value", "snapshots/verify/record.py", "(leaves := _encoded(found)) !="),
        ("number-class", "snapshots/verify/leaves.py", "class_of(live) != class_of(back)"),
        ("sign", "snapshots/verify/leaves.py", "type(live) is float"),
        (
            "class",
            "snapshots/verify/record.py",
            "(classes, is_object) != (live.classes, live.is_object)",
        ),
        ("merging", "snapshots/verify/record.py", "not is_value(type(back))"),
        ("splitting", "snapshots/verify/record.py", "back is not objects[live[at]]"),
        ("surplus", "snapshots/verify/views.py", "value is not default"),
        ("shared-dict", "snapshots/verify/views.py", "plan.has_shared_dicts"),
        ("factory", "snapshots/verify/views.py", "base is defaultdict:\n            pairs"),
        ("maxlen", "snapshots/verify/views.py", "base is deque"),
        ("items", "snapshots/verify/views.py", "self._base is not None"),
    ),
    "a snapshot makes a replica load and call only what is listed": (
        ("import", "definition/listed_names.py", "not is_usual and", _NOT_IMPORTED),
        ("import-for-a-constant", "definition/listed_names.py", _UNLISTED + "first", _NOT_IMPORTED),
        ("import-for-a-lambda", "definition/listed_names.py", _UNLISTED + "if", _NOT_IMPORTED),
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
