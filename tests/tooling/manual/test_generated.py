"""What the documentation takes from the code is current."""

from __future__ import annotations

import pytest

from tests.tooling.manual import cluster_keys, sql_tables
from tests.tooling.manual.generated import DOCS, PARTS, page
from trex_paxos.core.cluster import ClusterConfig


@pytest.mark.parametrize("name", PARTS)
def test_the_page_is_as_the_code_says(name):
    assert (DOCS / name).read_text() == page(name), "run `just docs`"


def test_a_key_without_a_meaning_is_an_error():
    class Later(ClusterConfig, frozen=True):
        colour: str = ""

    with pytest.raises(LookupError, match="colour"):
        cluster_keys.keys(Later)


def test_a_table_or_column_without_a_meaning_is_an_error():
    schema = sql_tables.real_schema()
    for table in ("members", "elections", "members_at", "new_table"):
        later = schema | {table: schema.get(table, {}) | {"colour": "VARCHAR"}}
        with pytest.raises(LookupError, match=rf"py lacks \['{table}.colour'\]"):
            sql_tables.tables(later)
    del schema["leases"]["alias"]
    with pytest.raises(LookupError, match=r"schema lacks \['leases.alias'\]"):
        sql_tables.tables(schema)
