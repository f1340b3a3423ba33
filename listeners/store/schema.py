"""Defines the tables, views and macros in a listener's DuckDB file, and the SQL that fills them.

This module only builds the statements and rows, and ``database`` runs them. docs/sql.md describes
each public table and column, using the descriptions in tests/tooling/manual/sql_tables.py.

How the schema is organized:

- The tables ``internal.*`` hold the parts of the state that the public tables do not, and their
  layout may change.
- Many public tables are really views, so they have no ``rowid``.
- LEVEL_STEPS lists what each feature level adds to the schema.
- A query about a past slot starts from the present rows, and undoes the later changes that the
  table ``history`` records.
- Views and macros use CASE instead of ``if()``. DuckDB 2 stores ``if()`` as a call to a function
  that DuckDB 1.5 does not have, which matters when 1.5 opens a saved copy of the file.

Some values that may be surprising:

- The column ``writer`` is NULL for the leader's own changes, such as expiring a lease, and for
  writes that were applied after the client's session had ended.
- A slot's time comes from the leader's clock. Around a change of leader, the macro ``slot_at``,
  which finds the slot for a time, can be off by the difference between the two leaders' clocks.
- If the cluster runs a custom state machine, only the tables ``commits``, ``ballots``, ``voters``
  and ``listener`` have rows. The ``kind`` of its commands is shown as ``malformed``, and the
  columns ``writer`` and ``caller`` do not exist.

Rows are inserted as JSON lines, for speed. DuckDB spends 1 to 3 ms planning each statement, and
holds the GIL for 0.4 µs for each Python object that it binds. So ``msgspec`` encodes a table's rows
as one string, which DuckDB splits with ``unnest`` without holding the GIL. Inserting 32,000 ranges
of a ring takes 45 ms this way. It takes 200 ms with bound lists, 155 ms with DuckDB's appender, and
minutes one row at a time.

The tables have no indexes. Deleting rows by key takes just one scan and a hash join, and the
replicated state already guarantees that keys are unique. A primary key would cost each batch of
writes more than it saves.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from trex_paxos.core.levels import (
    BYTES_LEVEL,
    ETCD_LEVEL,
    NAMES_LEVEL,
    NODES_LEVEL,
    RINGS_LEVEL,
    TXN_LEVEL,
)
from trex_paxos.core.metadata.calls import describe_request, is_service
from trex_paxos.core.metadata.commands import (
    BytesEntry,
    Change,
    Claim,
    ConfigEntry,
    Lease,
    Member,
    Row,
    describe_command,
)
from trex_paxos.core.metadata.rings.ring import Range, RingSettings
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.sessions import encode_session
from trex_paxos.core.wire.messages import Kind, Seat, Value
from trex_paxos.listeners.store.member_health import (
    IS_PREFIX,
    MEMBERS_DOWN_AT,
    member_events,
    member_health,
)
from trex_paxos.listeners.store.partition_views import PARTITION_VIEWS
from trex_paxos.listeners.store.slot_times import SLOT_TIMES

STATEMENT_BYTES_MAX: Final = 4 << 20
"""Approximate limit on the text of one insert statement, in bytes."""
LITERAL_CHARS_MAX: Final = 16 << 10
"""Rows up to this many characters go through a prepared statement."""
TIME_MS_MAX: Final = 253_402_300_799_999
"""The latest time that ``commits.time`` shows: the end of the year 9999."""


class AppliedSlot(msgspec.Struct, frozen=True, gc=False):
    """One applied slot: the decoded value, the size of the encoded value, the hash chain at the
    slot, the rows that the slot changed, and who wrote the slot."""

    slot: int
    value: Value
    size_bytes: int
    chain: bytes
    changes: tuple[Change, ...] = ()
    writer: str | None = None
    caller: str | None = None

    @classmethod
    def of(
        cls, replica: MachineReplica[Any], data: bytes, changes: tuple[Change, ...]
    ) -> AppliedSlot:
        """The slot that ``replica`` has just applied. ``data`` is the slot's encoded value."""
        names = replica.who_wrote(data)
        return cls(replica.applied, replica.value, len(data), replica.chain, changes, *names)


# --- tables -----------------------------------------------------------------------------------


class _Column(NamedTuple):
    name: str
    sql_type: str
    json_type: object
    """The type in the notation of ``from_json``."""
    take: str = "r.{}"
    """The expression that takes the column from the parsed line ``r``."""


class _Table:
    """One table and the statements that fill it from JSON lines; the first column is the key."""

    def __init__(self, name: str, *columns: _Column) -> None:
        described = ", ".join(f'"{column.name}" {column.sql_type}' for column in columns)
        names = ", ".join(f'"{column.name}"' for column in columns)
        taken = ", ".join(column.take.format(f'"{column.name}"') for column in columns)
        shape = msgspec.json.encode({column.name: column.json_type for column in columns}).decode()
        key = columns[0]
        self.empty: Final = ", ".join(f'NULL::{c.sql_type} AS "{c.name}"' for c in columns)
        """A select list of typed NULLs, for a branch without rows."""
        self.past: Final = (
            f'SELECT {names} FROM {name} WHERE "{key.name}" NOT IN (SELECT key FROM changed)'  # noqa: S608
            f" UNION ALL SELECT {taken} FROM (SELECT from_json(old, '{shape}') AS r"
            " FROM changed WHERE old IS NOT NULL)"
        )
        """A query for the rows as they were before the changes in ``changed``, which has the oldest
        (key, old) of each key.
        """
        self.name: Final = name
        self.columns: Final = columns
        self.create: Final = f"CREATE TABLE {name} ({described})"
        self.insert: Final = (
            f"INSERT INTO {name} ({names}) SELECT {taken}"  # noqa: S608
            f" FROM (SELECT from_json(line, '{shape}') AS r"
            " FROM (SELECT unnest(string_split($1, chr(10))) AS line))"
        )
        self.delete: Final = (
            f'DELETE FROM {name} WHERE "{key.name}" IN'  # noqa: S608 - names of our own
            f" (SELECT unnest(from_json($1, '[\"{key.json_type}\"]')))"
        )
        self.clear: Final = f"DELETE FROM {name}"  # noqa: S608
        prepared = "put_" + name.replace(".", "_")
        self.prepare: Final = f"PREPARE {prepared} AS {self.insert}"
        self.execute: Final = f"EXECUTE {prepared}"


def _column(name: str, sql_type: str, json_type: object = None, take: str = "r.{}") -> _Column:
    return _Column(name, sql_type, sql_type if json_type is None else json_type, take)


_BYTES: Final = "from_base64(r.{})"

MEMBERS: Final = _Table(
    "main.members",
    _column("id", "VARCHAR"),
    _column("address", "VARCHAR"),
    _column("zone", "VARCHAR"),
    _column("weight", "BIGINT"),
    _column("state", "VARCHAR"),
    _column("attributes", "JSON"),
    _column("tokens", "UBIGINT[]", ["UBIGINT"]),
    _column("joined_slot", "BIGINT"),
    _column("updated_slot", "BIGINT"),
    _column("lease", "BIGINT"),
)
MEMBERS_7: Final = _Table(MEMBERS.name, *MEMBERS.columns, _column("node", "JSON"))
"""The table ``members`` from feature level 7 on."""
RING: Final = _Table(
    "main.ring",
    _column("end_token", "UBIGINT"),
    _column("start_token", "UBIGINT"),
    _column("replicas", "VARCHAR[]", ["VARCHAR"]),
)
RINGS: Final = _Table(
    "main.rings",
    _column("name", "VARCHAR"),
    _column("prefix", "VARCHAR"),
    _column("replication_factor", "BIGINT"),
    _column("spread", "VARCHAR"),
    _column("tokens_per_weight", "BIGINT"),
)
NAMED_RANGES: Final = _Table("internal.named_ranges", _column("ring", "VARCHAR"), *RING.columns)
"""The ranges of the named rings. This table's ``delete`` removes whole rings."""
PLANS: Final = _Table(
    "main.ring_plans",
    _column("ring", "VARCHAR"),
    _column("member", "VARCHAR"),
    _column("change", "VARCHAR"),
    _column("step", "VARCHAR"),
    _column("since", "TIMESTAMP", "BIGINT", "epoch_ms(r.{})"),
    _column("waits_for", "VARCHAR[]", ["VARCHAR"]),
    _column("why", "VARCHAR"),
    _column("stuck", "BOOLEAN"),
)
DELETE_NAMED_RANGES: Final = """DELETE FROM internal.named_ranges
    WHERE ring = $1 AND end_token IN (SELECT unnest(from_json($2, '["UBIGINT"]')))"""
CONFIG: Final = _Table(
    "main.config",
    _column("key", "VARCHAR"),
    _column("value", "VARCHAR"),
    _column("slot", "BIGINT"),
)
CONFIG_3: Final = _Table(CONFIG.name, *CONFIG.columns, _column("value_base64", "VARCHAR"))
"""The table ``config`` at feature level 3."""
CONFIG_4: Final = _Table(
    CONFIG.name,
    *CONFIG_3.columns,
    _column("created", "BIGINT", take="coalesce(r.{}, r.slot)"),
    _column("version", "BIGINT", take="coalesce(r.{}, 1)"),
)
"""The table ``config`` from feature level 4 on. The line of a key that was written once lacks the
last two columns."""
LEASES: Final = _Table(
    "main.leases",
    _column("lease", "BIGINT"),
    _column("ttl_ms", "BIGINT"),
    _column("granted_slot", "BIGINT"),
)
LEASES_4: Final = _Table(LEASES.name, *LEASES.columns, _column("alias", "BIGINT"))
"""The table ``leases`` from feature level 4 on."""
LEASED: Final = _Table(
    "main.leased",
    _column("key", "VARCHAR"),
    _column("lease", "BIGINT"),
)
CLAIMS: Final = _Table(
    "internal.claims",
    _column("claim", "BIGINT"),
    _column("kind", "VARCHAR"),
    _column("name", "VARCHAR"),
    _column("value", "VARCHAR"),
    _column("lease", "BIGINT"),
    _column("shared", "BOOLEAN"),
    _column("permits", "BIGINT"),
    _column("token", "BIGINT"),
)
_COMMITS: Final = _Table(
    "main.commits",
    _column("slot", "BIGINT"),
    _column("ballot", "VARCHAR"),
    _column("voter", "BIGINT"),
    _column("time", "TIMESTAMP", "BIGINT", "epoch_ms(r.{})"),
    _column("kind", "VARCHAR"),
    _column("key", "VARCHAR"),
    _column("bytes", "BIGINT"),
    _column("chain", "BLOB", "VARCHAR", _BYTES),
)
_HISTORY: Final = _Table(
    "main.history",
    _column("slot", "BIGINT"),
    _column("kind", "VARCHAR"),
    _column("key", "VARCHAR"),
    _column("old", "JSON"),
    _column("new", "JSON"),
    _column("op", "VARCHAR"),
)
BRIDGES: Final = _Table("internal.bridges", *_HISTORY.columns)
"""The table of the net changes across each gap of ``history``, filed under the last slot of the
gap."""
VOTERS: Final = _Table(
    "main.voters",
    _column("id", "BIGINT"),
    _column("host", "VARCHAR"),
    _column("peer_port", "BIGINT"),
    _column("client_port", "BIGINT"),
    _column("archive_port", "BIGINT"),
    _column("key", "BLOB", "VARCHAR", _BYTES),
    _column("first_slot", "BIGINT"),
    _column("last_slot", "BIGINT"),
)
SESSIONS: Final = _Table(
    "internal.sessions",
    _column("session", "BIGINT"),
    _column("state", "BLOB", "VARCHAR", _BYTES),
)
STATE_TABLES: Final = (MEMBERS, RING, CONFIG, LEASES, SESSIONS)
LOG_TABLES: Final = (_COMMITS, _HISTORY)
_NAMES: Final = (_column("writer", "VARCHAR"), _column("caller", "VARCHAR"))
_EARLIER_LOG: Final = tuple(_Table(f"{each.name}_before_6", *each.columns) for each in LOG_TABLES)
_NAMED_LOG: Final = tuple(
    _Table(each.name.replace("main.", "internal."), *each.columns, *_NAMES) for each in LOG_TABLES
)
"""From feature level 6 on, ``commits`` and ``history`` are views of these and of the rows that
were stored earlier. Adding a column to a table takes up to 256 bytes of memory for each row."""


def log_tables(level: int) -> tuple[_Table, ...]:
    """The tables that hold ``commits`` and ``history`` at the feature level ``level``. New rows go
    to the last two."""
    return (*_EARLIER_LOG, *_NAMED_LOG) if level >= NAMES_LEVEL else LOG_TABLES


CREATE: Final = (
    "CREATE SCHEMA internal",
    "CREATE TABLE internal.identity (format BIGINT, cluster_id BLOB, name VARCHAR)",
    """CREATE TABLE internal.cursor (slot BIGINT, chain BLOB, metadata_slot BIGINT,
    applied BIGINT, tip BIGINT, genesis BLOB, history_from_slot BIGINT)""",
    *(table.create for table in (*STATE_TABLES, *LOG_TABLES)),
    """CREATE VIEW main.listener AS SELECT name, applied, slot AS stored, tip,
    greatest(tip - slot, 0) AS lag, history_from_slot FROM internal.identity, internal.cursor""",
    "CREATE TABLE internal.retention AS SELECT true AS has_default",
)
"""``internal.retention`` exists only in stores that were created with a default limit on history.
``has_default`` is false while the last limit that the user has set may keep more than that."""
GAP_TABLES: Final = (
    """CREATE TABLE IF NOT EXISTS internal.earlier_history (first_slot BIGINT, last_slot BIGINT,
    gap_end BIGINT, is_reachable BOOLEAN)""",
    BRIDGES.create.replace("TABLE", "TABLE IF NOT EXISTS", 1),
)
"""Statements that create the tables of ``history``'s gaps. A stretch of history before a gap
``is_reachable`` for queries of past states if the net changes across all later gaps are stored."""
ADD_VOTERS: Final = ("ALTER TABLE internal.cursor ADD COLUMN eras BLOB", VOTERS.create)
"""Statements that add what a store of the first release lacks. A new store runs them too."""
VOTERS_CHANGED: Final = "UPDATE internal.identity SET format = format + 1 WHERE format % 65536 = 1"
"""Raises the format number, so that the first release refuses the store."""
MOVE_CURSOR: Final = (
    "UPDATE internal.cursor SET slot = $1, chain = $2, metadata_slot = $3, applied = $4, tip = $5"
)
MOVE_CURSOR_4: Final = (
    f"{MOVE_CURSOR}, revision = $6, compacted = $7, deleted = coalesce($8::BLOB, deleted)"
)
"""MOVE_CURSOR from feature level 4 on. ``deleted`` is MessagePack; NULL leaves the column
unchanged.
"""
SET_GENESIS: Final = "UPDATE internal.cursor SET genesis = $1"
END_VOTERS: Final = "UPDATE main.voters SET last_slot = $1 WHERE last_slot IS NULL"
ORDER_VOTERS: Final = """UPDATE main.voters SET last_slot = (
    SELECT min(later.first_slot) - 1 FROM main.voters AS later
    WHERE later.first_slot > voters.first_slot)"""
"""Run after earlier voters were added: each set of voters ends where the next set begins."""
LEAVE_VOTERS: Final = """UPDATE main.voters SET last_slot = greatest(first_slot, $1)
    WHERE last_slot IS NULL AND first_slot < $2"""
"""Run before a snapshot skips slots: the voters are known only up to the stored slot."""
SET_ERAS: Final = "UPDATE internal.cursor SET eras = $1"
SET_FORMAT: Final = "UPDATE internal.identity SET format = $1"
SET_HISTORY: Final = "UPDATE internal.cursor SET history_from_slot = $1"
SET_HAS_DEFAULT: Final = "UPDATE internal.retention SET has_default = $1"
BEGIN_FILLING: Final = (
    """CREATE TABLE IF NOT EXISTS internal.filling AS
    SELECT slot, false AS begun FROM internal.cursor""",
    "UPDATE internal.filling SET begun = false",
)
"""Statements that create ``internal.filling``. That table exists only while a backfill is needed,
and has the last slot that ``commits`` and ``history`` hold. Until ``begun`` is true,
``history_from_slot`` may change, because the log may no longer reach back."""
SET_FILLED: Final = "UPDATE internal.filling SET slot = $1, begun = true"
END_FILLING: Final = "DROP TABLE IF EXISTS internal.filling"
NEW_MACHINE: Final = "CREATE OR REPLACE TABLE internal.machine (name VARCHAR NOT NULL)"
"""``internal.machine`` names the cluster's state machine. The table exists only if that machine
holds more than the metadata. The results in ``internal.sessions`` are then not the voters' results.
"""
SET_MACHINE: Final = "INSERT INTO internal.machine VALUES ($1)"
HAS_MACHINE: Final = (
    "SELECT 1 FROM duckdb_tables() WHERE schema_name = 'internal' AND table_name = 'machine'"
)


# --- time travel ------------------------------------------------------------------------------

_CHANGES: Final = """(SELECT slot, kind, key, old, new FROM main.history
    UNION ALL SELECT slot, kind, key, old, new FROM internal.bridges)"""


def _past(table: _Table, changes: str, slot: str) -> str:
    """A query for ``table`` as it was at ``slot``. ``changes`` is the condition for that table's
    rows in ``history``. Rows that have not changed since come from the table, and the others from
    ``old`` of their first change after the slot. The first branch has no rows, but makes a bad slot
    an error even if everything else is empty."""
    return f"""WITH moment AS (SELECT slot FROM internal.known_slot({slot})),
    changed AS (
        SELECT key, arg_min_null(old, slot) AS old FROM {_CHANGES}
        WHERE {changes} AND slot > (SELECT slot FROM moment) GROUP BY key
    )
    SELECT {table.empty} FROM moment WHERE slot IS NULL UNION ALL {table.past}"""  # noqa: S608


def _at(name: str, table: _Table, kind: str) -> str:
    """The macro ``name``, which returns ``table`` as it was at a slot. ``kind`` is the kind of that
    table's changes in ``history``."""
    past = _past(table, f"kind = '{kind}'", "at_slot")
    return f"CREATE OR REPLACE MACRO main.{name}(at_slot) AS TABLE {past}"


MACROS: Final = (
    *GAP_TABLES,
    """CREATE OR REPLACE VIEW main.history_gaps AS
    SELECT last_slot + 1 AS first_slot, gap_end AS last_slot FROM internal.earlier_history
    ORDER BY gap_end""",
    # DuckDB pastes an argument into the body. So no macro uses one where a column, alias or WITH
    # table of its own is in scope, which would hide the caller's of the same name.
    """CREATE OR REPLACE MACRO internal.known_slot(asked) AS TABLE
    SELECT CASE
        WHEN asked_slot IS NULL THEN error('the slot is NULL; give the number of a slot')
        WHEN gap IS NOT NULL THEN error(
            'slot ' || asked_slot || ' is in a gap of history: slots ' || gap[1] || ' to '
            || gap[2] || ' were skipped by a recovery, or had left the log of the voters before '
            || 'this listener got them. Ask another listener, or for a slot outside history_gaps')
        WHEN asked_slot < first_slot - 1 THEN error(
            'history begins at slot ' || first_slot || ' here. Ask for slot '
            || first_slot - 1 || ' or a later one, not ' || asked_slot)
        WHEN asked_slot > slot THEN error(
            'stored is slot ' || slot || ' so far, not ' || asked_slot)
        ELSE asked_slot END AS slot
    FROM (
        SELECT asked_slot, slot, coalesce(earlier_slot, history_from_slot) AS first_slot,
            list_filter(gaps, lambda one: asked_slot >= one[1] AND asked_slot < one[2])[1] AS gap
        FROM (
            SELECT CASE WHEN regexp_matches(given::VARCHAR, '[0-9][-/:][0-9]')
                THEN error(given || ' is a time, not a slot. Give slot_at(time) in its place')
                ELSE CAST(given AS BIGINT) END AS asked_slot
            FROM (SELECT asked) AS argument(given)
        ), internal.cursor, (
            SELECT min(first_slot) FILTER (is_reachable) AS earlier_slot,
                list([last_slot + 1, gap_end]) AS gaps
            FROM internal.earlier_history
        )
    )""",
    _at("members_at", MEMBERS, "member"),
    _at("config_at", CONFIG, "config"),
    """CREATE OR REPLACE MACRO internal.content(line) AS
    json_merge_patch(
        line, '{"slot": null, "updated_slot": null, "created": null, "version": null}')""",
    f"""CREATE OR REPLACE MACRO main.diff(slot_a, slot_b) AS TABLE
    WITH moments(a, b) AS (
        SELECT (FROM internal.known_slot(slot_a)), (FROM internal.known_slot(slot_b))
    ),
    changed AS (
        SELECT kind, key, arg_min_null(old, slot) AS earlier, arg_max_null(new, slot) AS later
        FROM {_CHANGES}
        WHERE slot > (SELECT least(a, b) FROM moments)
            AND slot <= (SELECT greatest(a, b) FROM moments)
        GROUP BY kind, key
    )
    SELECT NULL::VARCHAR AS kind, NULL::VARCHAR AS key, NULL::JSON AS old, NULL::JSON AS new
    FROM moments WHERE a IS NULL OR b IS NULL
    UNION ALL SELECT kind, key, CASE WHEN a <= b THEN earlier ELSE later END,
        CASE WHEN a <= b THEN later ELSE earlier END
    FROM changed, moments WHERE internal.content(earlier) IS DISTINCT FROM internal.content(later)
    ORDER BY kind, key""",  # noqa: S608
    """CREATE OR REPLACE VIEW main.ballots AS
    SELECT ballot, any_value(voter) AS voter, min(slot) AS first_slot, max(slot) AS last_slot,
        count(*) AS slots, min(time) AS first_time, max(time) AS last_time
    FROM main.commits GROUP BY ballot ORDER BY first_slot""",
    *PARTITION_VIEWS,
    *SLOT_TIMES,
    *member_health(
        "SELECT 'default' AS ring, * FROM main.members",
        "SELECT 'default' AS ring, * FROM main.members_at(health_slot)",
    ),
    member_events(writer="NULL::VARCHAR"),
    MEMBERS_DOWN_AT,
)
"""Macros and views that are recreated whenever a store is opened. They hold no data, and older
files get them this way."""


def _claims(view: str, kind: str, source: str) -> str:
    return f"""CREATE OR REPLACE VIEW main.{view} AS
    SELECT name, claim, value, lease, shared, permits, token, token IS NULL AS waiting
    FROM {source} WHERE kind = '{kind}' ORDER BY name, claim"""  # noqa: S608


def _with_ring(members: str, config: str) -> str:
    """A query for the rows of ``members``, each with the member's ring according to the keys of
    ``config``.
    """
    return f"""SELECT coalesce(named.ring, 'default') AS ring, member.* FROM {members} AS member
    LEFT JOIN (
        SELECT split_part(key, '/', 2) AS ring, value AS prefix FROM {config}
        WHERE key LIKE 'ring/%/prefix'
    ) AS named ON starts_with(member.id, named.prefix)"""  # noqa: S608


_PAST_PREFIXES: Final = _past(CONFIG, IS_PREFIX, "(FROM ring_moment)")
"""Only its prefixes of rings are those of the past. ``config_at`` would read all keys' history."""
_RING_MEMBERS: Final = (
    f"CREATE OR REPLACE VIEW main.ring_members AS {_with_ring('main.members', 'main.config')}",
    "CREATE OR REPLACE MACRO main.ring_members_at(ring_slot) AS TABLE "
    "WITH ring_moment AS (FROM internal.known_slot(ring_slot)) "
    + _with_ring("main.members_at((FROM ring_moment))", f"({_PAST_PREFIXES})"),
)
"""To be created again whenever ``members`` gains a column."""
_RING_VIEWS: Final = (
    """CREATE OR REPLACE VIEW main.ring_ranges AS
    SELECT 'default' AS ring, start_token, end_token, replicas FROM main.ring
    UNION ALL SELECT ring, start_token, end_token, replicas FROM internal.named_ranges""",
    """CREATE OR REPLACE VIEW main.ring_shares AS
    SELECT ring, member, count(*) FILTER (owns) AS ranges,
        coalesce(sum(tokens) FILTER (owns), 0) / 2::DOUBLE ** 64 AS share,
        sum(tokens) / 2::DOUBLE ** 64 AS copies
    FROM (
        SELECT ring, member, member = owner AS owns, tokens FROM (
            SELECT ring, unnest(replicas) AS member, replicas[1] AS owner,
                end_token::HUGEINT - start_token + 1 AS tokens FROM main.ring_ranges
        )
    ) GROUP BY ring, member ORDER BY ring, member""",
    *_RING_MEMBERS,
    *member_health("FROM main.ring_members", "FROM main.ring_members_at(health_slot)"),
)


def _short_shares(copies: str) -> str:
    """The SQL of the columns ``degraded``, ``unwritable`` and ``unreadable``: the shares of a ring
    that have too few in-sync copies (``health.ShortShares``). The expression ``copies`` gives the
    number of such copies for a row of ``internal.ring_copies``."""
    needs = {"degraded": "replication_factor", "unwritable": "min_current", "unreadable": "1"}
    return ", ".join(
        f"coalesce(sum(tokens) FILTER ({copies} < {need}), 0) / 2::DOUBLE ** 64 AS {name}"
        for name, need in needs.items()
    )


_NODE_VIEWS: Final = (
    f"""CREATE OR REPLACE VIEW main.ring_nodes AS
    SELECT ring, id, zone,
        CASE WHEN state = 'up' THEN 'current' WHEN state != 'down' THEN 'joining'
            WHEN lease IS NULL THEN 'down' ELSE 'returning' END AS status,
        epoch_ms(least((node->>'since_ms')::HUGEINT, {TIME_MS_MAX})::BIGINT) AS since,
        (node->>'since_slot')::BIGINT AS since_slot, (node->>'has_data')::BOOLEAN AS has_data
    FROM main.ring_members WHERE node IS NOT NULL ORDER BY ring, id""",  # noqa: S608
    # For each ring: how many tokens have their current copies in these zones (NULL: in none).
    """CREATE OR REPLACE VIEW internal.ring_copies AS
    WITH needs AS (
        SELECT name AS ring, replication_factor, least(replication_factor, coalesce(
            TRY_CAST(value AS BIGINT),
            CASE replication_factor WHEN 2 THEN 1 ELSE replication_factor // 2 + 1 END
        )) AS min_current
        FROM main.rings LEFT JOIN main.config
            ON key = 'ring/' || CASE prefix WHEN '' THEN '' ELSE name || '/' END || 'min_current'
    ), owners AS (
        SELECT ring, end_token, end_token::HUGEINT - start_token + 1 AS tokens,
            unnest(replicas) AS id FROM main.ring_ranges
    ), ranges AS (
        SELECT ring, any_value(owners.tokens) AS tokens,
            coalesce(list_sort(list(zone) FILTER (state = 'up')), []) AS zones
        FROM owners JOIN main.members USING (id) GROUP BY ring, end_token
    )
    SELECT ring, replication_factor, min_current, zones, sum(tokens) AS tokens
    FROM needs LEFT JOIN ranges USING (ring) GROUP BY ALL""",
    f"""CREATE OR REPLACE VIEW main.ring_health AS
    SELECT ring, min_current, {_short_shares("len(zones)")}
    FROM internal.ring_copies GROUP BY ring, min_current ORDER BY ring""",  # noqa: S608
    f"""CREATE OR REPLACE VIEW main.ring_zone_loss AS
    SELECT ring, zone, {_short_shares("copies")} FROM (
        SELECT ring, zone, replication_factor, min_current, tokens,
            len(list_filter(zones, lambda other: other IS DISTINCT FROM zone)) AS copies
        FROM internal.ring_copies JOIN (
            SELECT DISTINCT ring, zone FROM main.ring_members
            WHERE zone IS NOT NULL AND state IN ('up', 'down')
        ) USING (ring)
    ) GROUP BY ring, zone ORDER BY ring, zone""",  # noqa: S608
)
"""The answers of ``core.metadata.nodes.health``, in SQL."""


def _with_names(table: _Table, earlier: _Table, named: _Table) -> str:
    """The SQL of the view that replaces ``table``: the rows of ``earlier``, and the rows of
    ``named``, which also have the columns ``writer`` and ``caller``. The columns are listed
    because, with ``*``, DuckDB could not list a query's tables."""
    columns = ", ".join(f'"{column.name}"' for column in table.columns)
    return f"""CREATE OR REPLACE VIEW {table.name} AS
    SELECT {columns}, NULL::VARCHAR AS writer, NULL::VARCHAR AS caller FROM {earlier.name}
    UNION ALL SELECT {columns}, writer, caller FROM {named.name}"""  # noqa: S608


class LevelStep(NamedTuple):
    """What a feature level adds to the file: state ``tables``, the statements that create them
    (``changes``), and ``views`` and macros."""

    tables: tuple[_Table, ...]
    changes: tuple[str, ...]
    views: tuple[str, ...]


LEVEL_STEPS: Final = {
    TXN_LEVEL: LevelStep(
        (LEASED, CLAIMS),
        (LEASED.create, CLAIMS.create),
        (_claims("locks", "lock", CLAIMS.name), _claims("elections", "election", CLAIMS.name)),
    ),
    BYTES_LEVEL: LevelStep(
        (CONFIG_3,),
        ("ALTER TABLE main.config ADD COLUMN value_base64 VARCHAR",),
        (_at("config_at", CONFIG_3, "config"),),
    ),
    ETCD_LEVEL: LevelStep(
        (CONFIG_4, LEASES_4),
        (
            "ALTER TABLE main.config ADD COLUMN created BIGINT",
            "ALTER TABLE main.config ADD COLUMN version BIGINT",
            "UPDATE main.config SET created = slot, version = 1",
            "ALTER TABLE main.leases ADD COLUMN alias BIGINT",
            "ALTER TABLE internal.cursor ADD COLUMN revision BIGINT",
            "ALTER TABLE internal.cursor ADD COLUMN compacted BIGINT",
            "ALTER TABLE internal.cursor ADD COLUMN deleted BLOB",
        ),
        (_at("config_at", CONFIG_4, "config"),),
    ),
    RINGS_LEVEL: LevelStep((RINGS, NAMED_RANGES), (RINGS.create, NAMED_RANGES.create), _RING_VIEWS),
    NAMES_LEVEL: LevelStep(
        (),
        (
            *(
                f"ALTER TABLE main.{name} RENAME TO {name}_before_6"
                for name in ("commits", "history")
            ),
            *(sql for table in _NAMED_LOG for sql in (table.create, table.prepare)),
        ),
        (
            *map(_with_names, LOG_TABLES, _EARLIER_LOG, _NAMED_LOG, strict=False),
            member_events(writer="writer"),
        ),
    ),
    NODES_LEVEL: LevelStep(
        (MEMBERS_7, PLANS),
        ("ALTER TABLE main.members ADD COLUMN node JSON", PLANS.create),
        (
            _at("members_at", MEMBERS_7, "member"),
            *_RING_MEMBERS,
            *_NODE_VIEWS,
            *member_health(
                "FROM main.ring_members WHERE node IS NULL",
                "FROM main.ring_members_at(health_slot) WHERE node IS NULL",
            ),
        ),
    ),
}
"""The steps by level. A file gets a step only on reaching that level, so that older versions can
use the file until then."""


# --- rows as JSON lines -----------------------------------------------------------------------


class _MemberRow(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    id: str
    address: str | None
    zone: str | None
    weight: int
    state: str
    attributes: dict[str, str]
    tokens: tuple[int, ...] | None
    joined_slot: int
    updated_slot: int
    lease: int | None
    node: dict[str, int] | None = None


class _ConfigRow(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    key: str
    value: str | None
    slot: int
    lease: int = 0
    value_base64: bytes | None = None
    created: int | None = None
    version: int | None = None


class _ClaimRow(msgspec.Struct, frozen=True, gc=False):
    claim: int
    kind: str
    name: str
    value: str
    lease: int
    shared: bool
    permits: int
    token: int | None


class _LeaseRow(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    lease: int
    ttl_ms: int
    granted_slot: int
    alias: int | None = None


class _RingRow(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    end_token: int
    start_token: int
    replicas: tuple[str, ...]
    ring: str = ""


class _CommitRow(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    slot: int
    ballot: str
    voter: int
    time: int | None
    kind: str
    key: str | None
    chain: bytes
    bytes: int
    writer: str | None = None
    caller: str | None = None


class _HistoryRow(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    slot: int
    kind: str
    key: str
    old: msgspec.Struct | None
    new: msgspec.Struct | None
    op: str
    writer: str | None = None
    caller: str | None = None


class _VoterRow(msgspec.Struct, frozen=True, gc=False):
    id: int
    host: str | None
    peer_port: int | None
    client_port: int | None
    archive_port: int | None
    key: bytes | None
    first_slot: int


class _SessionRow(msgspec.Struct, frozen=True, gc=False):
    session: int
    state: bytes


_json: Final = msgspec.json.Encoder()
_KIND_NAMES: Final = {
    Kind.NOOP: "noop",
    Kind.OPEN: "open",
    Kind.CLOSE: "close",
    Kind.GENESIS: "genesis",
    Kind.SKIP: "skip",
    Kind.ERA: "era",
}


def row_json(row: Row) -> bytes:
    """A row of the state as the JSON object that its table and ``history`` show."""
    return _json.encode(_shown(row))


def _shown(row: Row) -> msgspec.Struct:
    match row:  # the most frequent first; a pattern with fields takes longer than the encoding
        case ConfigEntry():
            raw = row.raw if isinstance(row, BytesEntry) else None
            if row.version == 1:
                return _ConfigRow(row.key, row.value, row.slot, row.lease, raw)
            return _ConfigRow(
                row.key, row.value, row.slot, row.lease, raw, row.created, row.version
            )
        case Member():
            return _MemberRow(
                row.id,
                row.address,
                row.zone,
                row.weight,
                row.state,
                row.attributes,
                row.tokens,
                row.joined_slot,
                row.updated_slot,
                row.lease or None,
                None if row.node is None else msgspec.structs.asdict(row.node),
            )
        case Claim():
            return _ClaimRow(
                row.id,
                row.kind,
                row.name,
                row.value,
                row.lease,
                row.shared,
                row.permits,
                row.token or None,
            )
        case Lease():
            return _LeaseRow(row.granted_slot, row.ttl_ms, row.granted_slot, row.alias or None)


def ring_json(row: Range, ring: str = "") -> bytes:
    """A range as a line of ``ring``, or of ``internal.named_ranges`` for a named ``ring``."""
    return _json.encode(_RingRow(row.end, row.start, row.replicas, ring))


def settings_json(name: str, prefix: str, settings: RingSettings) -> bytes:
    """A ring's name, prefix and settings as a row of the table ``rings``, in JSON."""
    return _json.encode({"name": name, "prefix": prefix, **msgspec.structs.asdict(settings)})


def describe_value(value: Value) -> tuple[str, str | None]:
    """The columns ``kind`` and ``key`` of ``commits`` for ``value``."""
    kind = _KIND_NAMES.get(value.kind)
    if kind is None:
        describe = describe_request if is_service(value.command) else describe_command
        return describe(value.command)
    return kind, str(value.session) if value.kind in (Kind.CLOSE, Kind.SKIP) else None


def _commit_json(slot: AppliedSlot) -> bytes:
    value = slot.value
    kind, key = describe_value(value)
    time_ms = min(value.time_ms, TIME_MS_MAX) if value.time_ms > 0 else None
    return _json.encode(
        _CommitRow(
            slot.slot,
            str(value.ballot),
            value.ballot.voter,
            time_ms,
            kind,
            key,
            slot.chain,
            len(value.command),
            slot.writer,
            slot.caller,
        )
    )


class Statement(NamedTuple):
    """One statement to run in a transaction."""

    sql: str
    parameters: tuple[object, ...]

    @property
    def size_bytes(self) -> int:
        """The approximate size of the statement's text and parameters."""
        texts = (each for each in (self.sql, *self.parameters) if isinstance(each, str))
        return sum(len(text) if text.isascii() else len(text.encode()) for text in texts)


class Statements:
    """The statements of a transaction. They can be iterated again, for a retry."""

    def __init__(self, first: Iterable[Statement] = ()) -> None:
        self._parts: list[Statement | Callable[[], Iterable[Statement]]] = [*first]

    def append(self, statement: Statement) -> None:
        """Add one statement."""
        self._parts.append(statement)

    def extend(self, statements: Iterable[Statement]) -> None:
        """Add several statements."""
        self._parts.extend(statements)

    def defer(self, make: Callable[[], Iterable[Statement]]) -> None:
        """Add statements that are made while they run. The text of a whole state or ring may be
        gigabytes, and is never in memory at once."""
        self._parts.append(make)

    def __iter__(self) -> Iterator[Statement]:
        for part in self._parts:
            yield from (part,) if isinstance(part, Statement) else part()


def _insert(table: _Table, lines: list[bytes]) -> Statement:
    """An insert of ``lines``. Short text goes to the prepared statement as a literal, which is
    cheaper; DuckDB accepts no parameter there."""
    text = b"\n".join(lines).decode()
    if len(text) > LITERAL_CHARS_MAX:
        return Statement(table.insert, (text,))
    literal = text.replace("'", "''")
    return Statement(f"{table.execute}('{literal}')", ())


def inserts(table: _Table, lines: Iterable[bytes]) -> Iterator[Statement]:
    """Statements of about STATEMENT_BYTES_MAX each that add ``lines`` (one row each, as JSON) to
    ``table``."""
    part: list[bytes] = []
    size_bytes = 0
    for line in lines:
        part.append(line)
        size_bytes += len(line)
        if size_bytes >= STATEMENT_BYTES_MAX:
            yield _insert(table, part)
            part, size_bytes = [], 0
    if part:
        yield _insert(table, part)


def deletes(table: _Table, keys: Sequence[str] | Sequence[int]) -> Iterator[Statement]:
    """Statements that remove the rows with ``keys`` from ``table``."""
    if keys:
        yield Statement(table.delete, (_json.encode(keys).decode(),))


def range_deletes(ring: str, ends: Sequence[int]) -> Iterator[Statement]:
    """Statements that remove the ranges that end at the tokens ``ends`` from the ring named
    ``ring`` ("" for the default ring)."""
    if not ring:
        yield from deletes(RING, ends)
    elif ends:
        yield Statement(DELETE_NAMED_RANGES, (ring, _json.encode(ends).decode()))


class _Edits:
    """The last write to each key of one table within a batch."""

    def __init__(self) -> None:
        self._lines: dict[str | int, bytes | None] = {}
        self._existed: list[str | int] = []

    def note(self, key: str | int, existed: bool, line: bytes | None) -> None:
        """Set ``key`` to ``line`` (None: delete the key). ``existed`` is True if the key was there
        before this write."""
        if key not in self._lines and existed:
            self._existed.append(key)
        self._lines[key] = line

    def statements(self, table: _Table) -> Iterator[Statement]:
        """Statements that delete the rows that existed before the batch, and insert the rows that
        exist after the batch.
        """
        yield from deletes(table, self._existed)  # type: ignore[arg-type]
        yield from inserts(table, (line for line in self._lines.values() if line is not None))


def logged(slots: Sequence[AppliedSlot], level: int) -> Iterator[Statement]:
    """Statements that add ``slots`` to ``commits`` and ``history`` of feature level ``level``."""
    commits, history = log_tables(level)[-2:]
    yield from inserts(commits, map(_commit_json, slots))
    yield from inserts(
        history,
        (
            change_json(slot.slot, change, slot.writer, slot.caller)
            for slot in slots
            for change in slot.changes
        ),
    )


def change_json(
    slot: int, change: Change, writer: str | None = None, caller: str | None = None
) -> bytes:
    """``change`` as a row of the table ``history``, in JSON. ``writer`` names the client that sent
    the command, and ``caller`` for whom that client acted; None if not recorded."""
    old = _shown(change.old) if change.old is not None else None
    new = _shown(change.new) if change.new is not None else None
    if old is None:
        op = "insert"
    elif new is None:
        op = "delete"
    else:
        op = "update"
    return _json.encode(_HistoryRow(slot, change.kind, change.key, old, new, op, writer, caller))


def members_table(level: int) -> _Table:
    """The table ``members`` at a feature level."""
    return MEMBERS_7 if level >= NODES_LEVEL else MEMBERS


def config_table(level: int) -> _Table:
    """The table ``config`` at a feature level."""
    if level >= ETCD_LEVEL:
        return CONFIG_4
    return CONFIG_3 if level == BYTES_LEVEL else CONFIG


def leases_table(level: int) -> _Table:
    """The table ``leases`` at a feature level."""
    return LEASES_4 if level >= ETCD_LEVEL else LEASES


def state_after(changes: Iterable[Change], level: int) -> Iterator[Statement]:
    """Statements that apply ``changes`` to the state tables of feature level ``level``."""
    members, config, leases, leased, claims = (_Edits() for _ in range(5))
    for change in changes:
        line = row_json(change.new) if change.new is not None else None
        existed = change.old is not None
        match change.kind:
            case "member":
                members.note(change.key, existed, line)
            case "config":
                config.note(change.key, existed, line)
                was, is_ = is_leased(change.old), is_leased(change.new)
                if was or is_:
                    leased.note(change.key, was, line if is_ else None)
            case "lease":
                leases.note(int(change.key), existed, line)
            case "claim":
                claims.note(int(change.key), existed, line)
    yield from members.statements(members_table(level))
    yield from config.statements(config_table(level))
    yield from leases.statements(leases_table(level))
    yield from leased.statements(LEASED)
    yield from claims.statements(CLAIMS)


def is_leased(row: Row | None) -> bool:
    """True if ``row`` is a key that is attached to a lease."""
    return isinstance(row, ConfigEntry) and row.lease > 0


def session_json(item: tuple[int, Any]) -> bytes:
    """A pair of a session's name and the session, as a line of ``internal.sessions``."""
    return _json.encode(_SessionRow(item[0], encode_session(item[1])))


def voter_json(first_slot: int, seat: Seat, ours: Seat) -> bytes:
    """A line of ``voters`` for a voter from ``first_slot`` on. ``seat`` comes from the log. Fields
    that ``seat`` lacks are taken from ``ours``, which comes from the listener's files."""
    at = seat if seat.host else ours
    return _json.encode(
        _VoterRow(
            seat.id,
            at.host or None,
            at.peer_port or None,
            at.client_port or None,
            at.archive_port or None,
            seat.key or ours.key or None,
            first_slot,
        )
    )
