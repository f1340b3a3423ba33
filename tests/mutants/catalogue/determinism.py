"""Mutants of ``check_deterministic``, and of what it must find."""

from tests.mutants.tree import one

CHECK = "add_ons/service/testing/determinism.py"
REPLAY = "add_ons/service/testing/replay.py"
SURROUNDINGS = "add_ons/service/testing/surroundings.py"
TESTS = "add_ons/service/testing/test_determinism.py"
LUCK = f"{TESTS}::test_what_two_processes_may_have_alike_by_luck_is_found"

MUTANTS = (
    one(
        "determinism-tosses-one-coin",
        "a service that uses chance runs in more than two processes",
        CHECK,
        "range(2, PROCESSES_MAX, 2)",
        "range(0)",
        f"{LUCK}[coin-random]",
    ),
    one(
        "determinism-keeps-the-year",
        "datetime.now reads the false clock",
        SURROUNDINGS,
        '        _replace(datetime, "now", classmethod(now))\n',
        "",
        f"{LUCK}[year-clock]",
    ),
    one(
        "determinism-sorts-sets-alike",
        "sets have opposite orders in the two processes",
        SURROUNDINGS,
        "reverse=self._odd",
        "reverse=False",
        f"{LUCK}[pop-over a set]",
    ),
    one(
        "determinism-misses-globals",
        "global variables differ between the processes",
        REPLAY,
        "(self._previous, self._machine))",
        "(self._machine,))",
        f"{LUCK}[global-global variable]",
    ),
    one(
        "determinism-never-restores",
        "one process is restored after every call",
        REPLAY,
        "restores=bool(variant)",
        "restores=False",
        f"{TESTS}::test_what_two_processes_may_have_alike_by_luck_is_found[global-global variable]",
    ),
    one(
        "determinism-lets-queries-write",
        "a query that changes the state is found",
        REPLAY,
        "used, is_command=is_command)",
        "used, is_command=True)",
        f"{TESTS}::test_a_query_that_changes_the_state_is_found[SQLite]",
    ),
    one(
        "determinism-sees-old-data-in-sqlite",
        "the unused bytes of a database are not in its snapshot",
        "add_ons/service/snapshots/pieces.py",
        "in scrubbing(image):",
        "in [image]:",
        "add_ons/service/test_databases.py::test_a_snapshot_has_nothing_of_a_deleted_row",
    ),
)
