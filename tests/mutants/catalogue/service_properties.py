"""Mutants of the checks of a service's state, which the property tests alone must notice."""

from tests.mutants.tree import one

_SERVICE, _TEST = "add_ons/service/", "add_ons/service/test_properties.py::test_"
_SUPPORTED = _TEST + "what_is_supported_comes_back_without_an_alarm_or_a_hook"
_VERSIONS = _TEST + "a_new_version_reads_the_same_state_or_is_refused"
_RULES = {
    _SUPPORTED: "what is supported comes back as it was, without an alarm",
    _VERSIONS: "a class that would read a snapshot otherwise is refused",
}

_ROWS = (
    ("no-hidden", "values/objects.py", "self._needs_more(hidden)", _SUPPORTED),
    (
        "no-fold",
        "values/kinds.py",
        "value.fold and (cls is dt.time or value.tzinfo is None)",
        _SUPPORTED,
    ),
    (
        "any-order",
        "values/layout.py",
        'old.sort.startswith("array") and now[: len(before)] != before',
        _VERSIONS,
    ),
    ("any-members", "values/layout.py", "kept != {value} and (kept or is_taken)", _VERSIONS),
    (
        "any-type",
        "values/layout.py",
        'old.sort != "NoneType" and (old.sort in _NUMBERS or not is_narrowed)',
        _VERSIONS,
    ),
)
"""Each has a condition that the mutant makes false."""

MUTANTS = tuple(
    one(
        f"property-{name}",
        _RULES[test],
        _SERVICE + file,
        f"if {condition}:",
        "if False:",
        test,
        dies_of="StateUnwritable" if test == _SUPPORTED else "",  # the trial's alarm
    )
    for name, file, condition, test in _ROWS
)
