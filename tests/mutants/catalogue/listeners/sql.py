"""Mutants of the files in ``listeners/sql/``."""

from tests.mutants.tree import one

ALLOWED = "listeners/sql/allowed.py"
QUERIES = "listeners/sql/queries.py"

MUTANTS = (
    one(
        "sql-any-table-function",
        "a table function must be listed",
        ALLOWED,
        "            if name not in TABLE_FUNCTIONS:\n",
        "            if not name:\n",
        "listeners/sql/test_allowed.py::test_every_name_has_been_judged",
    ),
    one(
        "sql-any-function",
        "a function must be listed",
        ALLOWED,
        "if name not in FUNCTIONS and not",
        "if not name and not",
        "listeners/sql/test_allowed.py::test_every_name_has_been_judged",
    ),
    one(
        "sql-file-named-in-with",
        "a name of WITH may be out of scope, and then a file",
        ALLOWED,
        " and not could_be_file(name) and",
        " and",
        "listeners/sql/test_allowed.py::test_only_listed_tables_are_tables",
        dies_of="SqlInvalidError",
    ),
    one(
        "sql-unlisted-is-run",
        "what is not listed does not run",
        QUERIES,
        "        raise _refusal(connection, unlisted)\n",
        "        pass\n",
        "listeners/sql/test_allowed.py::test_what_is_not_listed_is_refused_wherever_it_stands",
    ),
)
