"""The partitions of groups of workers in SQL: the results of ``partitions.core.view``, as
a view of ``config``. Any writer may have put anything below ``partitions/``, so no value may fail a
query.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.metadata.partitions.layout import GROUP_CHARS_MAX, PARTITIONS_MAX, PREFIX

_KEY: Final = f"(?s)^{PREFIX}([A-Za-z0-9][A-Za-z0-9._-]{{0,{GROUP_CHARS_MAX - 1}}})/(.*)$"


def _number(field: str, most: int = 1 << 47) -> str:
    """A condition: ``record`` has a whole number from 0 to ``most`` in ``field``."""
    return (
        f"json_type(record, '{field}') = 'UBIGINT'"
        f" AND TRY_CAST(record->>'{field}' AS UBIGINT) <= {most}"
    )


PARTITION_VIEWS: Final = (
    """CREATE OR REPLACE MACRO main.partition_of(key, count) AS
    CASE WHEN count = 0 THEN key::VARCHAR
        ELSE (('0x' || left(sha256(key), 8))::BIGINT % count)::VARCHAR END""",
    f"""CREATE OR REPLACE VIEW main.partitions AS
    WITH group_keys AS (
        SELECT regexp_extract(key, '{_KEY}', 1) AS group_name,
            regexp_extract(key, '{_KEY}', 2) AS path, TRY_CAST(value AS JSON) AS record, slot
        FROM main.config WHERE starts_with(key, '{PREFIX}')
    ), group_counts AS (
        SELECT group_name, TRY_CAST(record->>'count' AS BIGINT) AS count FROM group_keys
        WHERE path = 'group' AND {_number("count", PARTITIONS_MAX)} AND {_number("created_ms")}
    ), group_partitions AS (
        SELECT group_name, unnest(range(count))::VARCHAR AS partition, count FROM group_counts
        UNION ALL SELECT group_name, path[7:], count
        FROM group_counts JOIN group_keys USING (group_name)
        WHERE count = 0 AND starts_with(path, 'names/')
    ), group_owners AS (
        SELECT group_name, path[8:] AS partition, record->>'worker' AS owner,
            nullif(record->>'address', '') AS address, slot,
            TRY_CAST(record->>'since_ms' AS BIGINT) AS since_ms
        FROM group_keys WHERE starts_with(path, 'owners/') AND {_number("since_ms")}
            AND json_type(record, 'worker') = 'VARCHAR' AND json_type(record, 'address') = 'VARCHAR'
    )
    SELECT group_name, partition, owner, address, coalesce(slot, 0) AS token,
        epoch_ms(since_ms) AS since, count
    FROM group_partitions LEFT JOIN group_owners USING (group_name, partition)
    ORDER BY group_name, CASE WHEN count = 0 THEN 0 ELSE length(partition) END,
        partition""",  # noqa: S608
)
