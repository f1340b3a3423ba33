"""Mutants of the line between a state and an argument: only a state keeps more than in 0.2.0."""

from tests.mutants.tree import one

_VALUES, _TEST = "add_ons/service/values/", "add_ons/service/test_kept.py::test_"

MUTANTS = (
    one(
        "argument-takes-a-zone",
        "a voter refuses the arguments that an older voter refuses",
        _VALUES + "untyped.py",
        "        if IS_STATE.get():",
        "        if True:",
        _TEST + "an_argument_gets_nothing_of_it",
    ),
    one(
        "argument-takes-a-logger",
        "a caller cannot make a voter create locks and loggers",
        _VALUES + "untyped.py",
        "name in LOCALS and IS_STATE.get()",
        "name in LOCALS",
        _TEST + "no_call_carries_a_lock_or_a_logger",
    ),
    one(
        "argument-skips-its-descriptor",
        "a logged command keeps its result",
        _VALUES + "objects.py",
        "self._has_setters and not RUNS_SETTERS.get()",
        "self._has_setters",
        _TEST + "an_argument_passes_through_its_descriptor_again_only_in_an_older_log",
    ),
    one(
        "zone-is-kept-below-level-7",
        "older voters can read a snapshot below feature level 7",
        _VALUES + "kinds.py",
        "walk.keeps_more and _would_lose_zone(value)",
        "_would_lose_zone(value)",
        _TEST + "below_level_7_a_state_has_the_bytes_that_it_had",
    ),
)
