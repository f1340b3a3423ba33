"""The reference of the tables in docs/sql.md: the real schema, with the meanings that stand here.

A table or column without a meaning is an error, and so is a meaning of one that does not exist.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

import duckdb

from trex_paxos.core.levels import LEVEL
from trex_paxos.listeners.store.file import level_steps
from trex_paxos.listeners.store.schema import ADD_VOTERS, CREATE, MACROS


class Table(NamedTuple):
    """What the rows and the columns of a table mean. It also has all columns of ``like``.

    ``plain`` lists the columns whose names say enough. Each of the ``notes`` completes a sentence
    that begins with its column's name.
    """

    rows: str
    plain: str = ""
    notes: Mapping[str, str] = frozendict()
    like: str = ""


STATE = {
    "members": Table(
        "lists the members of all rings.",
        "id address zone weight joined_slot updated_slot lease",
        {
            "state": "is `joining`, `up`, `draining` or `down`. Only members that are `up` or "
            "`down` own ranges",
            "attributes": "is JSON, which you read with `attributes->>'name'`",
            "tokens": "is `NULL` if the tokens are derived from `id` and `weight`",
            "node": "describes a [data store node](#nodes-of-a-store)",
        },
    ),
    "member_health": Table(
        "shows [why members are down](troubleshooting.md#members-are-down), except for data store "
        "nodes.",
        "ring id state",
        {
            "error": "is the error of the member's health check",
            "why": "is `starting`, `standby`, `stopped`, `silent`, `failing`, `drained` or "
            "`set down`, and `NULL` for a member that is up or joining",
            "since": "is when it went down or an operator set its state, if that is known",
        },
    ),
    "ring": Table(
        "lists the ranges of the default ring, each with its first and last token.",
        "start_token end_token",
        {"replicas": "lists the owners in order"},
    ),
    "config": Table(
        "lists the keys.",
        "value",
        {
            "key": "shows a binary key as `trex/bytes/HEX`, which `unhex(key[12:])` decodes",
            "slot": "is the slot that last wrote the key",
            "value_base64": "holds a value that is not UTF-8, for which `value` is `NULL`",
            "created": "is etcd's `create_revision`",
            "version": "is etcd's `version`",
        },
    ),
    "leases": Table(
        "lists the active leases.",
        "lease ttl_ms granted_slot",
        {"alias": "is the id for etcd clients, if that differs"},
    ),
    "leased": Table("lists the keys that are attached to a lease.", "key lease"),
    "locks": Table(
        "lists the holders and waiters of each lock, in queue order.",
        "name value lease shared waiting",
        {
            "claim": "is the slot of the request",
            "permits": "is the maximum number of holders, if it is above 1",
            "token": "is the fencing token, or `NULL` for a waiter",
        },
    ),
    "elections": Table(
        "lists the candidates. The leader is the one that is not `waiting`.", like="locks"
    ),
    "partitions": Table(
        "lists the partitions of each [group of workers](add-ons/partitions.md), even those "
        "without an owner. To find a key's partition, filter on "
        "`partition = partition_of('KEY', count)`.",
        "group_name partition owner address",
        {
            "since": "is when the owner got the partition",
            "token": "is the owner's fencing token, or 0",
            "count": "is the group's number of partitions, or 0 if they have names",
        },
    ),
}

LOG = {
    "commits": Table(
        "has a row for each slot, including rejected commands and retries.",
        "slot bytes writer",
        {
            "ballot": "is the one under which the slot was first proposed",
            "voter": "was the leader of that ballot",
            "time": "is from that leader's clock",
            "kind": "is the command, such as `config_put`, and begins with `etcd_` for etcd writes",
            "key": "is the key, member or lease that the command affects",
            "chain": "is a hash of the log so far",
            "caller": "is the user or certificate that called a listener's port, if any",
        },
    ),
    "history": Table(
        "has a row for each change. Compaction through the etcd API does not delete these rows.",
        "slot writer caller",
        {
            "key": "is the key, or the id of the member, lease or claim",
            "kind": "is `config`, `member`, `lease` or `claim`, which is a lock request",
            "old": "is the row before, as JSON, or `NULL`",
            "new": "is the row after, or `NULL`",
            "op": "is `insert`, `update` or `delete`",
        },
    ),
    "member_events": Table(
        "has a row whenever a member other than a data store node joins, leaves or changes its "
        "health. It shows the ring and zone that the member had then. Filter on `time` to speed up "
        "queries.",
        "time slot ring id zone error writer",
        {
            "event": "is `joined`, `left` or the new state",
            "why": "is as in `member_health`. For `left`, it is the member's last reason, or "
            "`lease expired` or `lease revoked` if the member left with its lease",
        },
    ),
    "history_gaps": Table(
        "lists the slots that are missing from `commits` and `history`.", "first_slot last_slot"
    ),
    "listener": Table(
        "shows this listener's position when it last wrote its store.",
        "name",
        {
            "applied": "is the newest slot that it had applied",
            "stored": "is the newest slot in these tables",
            "tip": "is the newest committed slot that it knew of",
            "lag": "is `tip` minus `stored`",
            "history_from_slot": "is where the history without gaps begins",
        },
    ),
    "ballots": Table(
        "lists the past and present leaders that committed at least one slot.",
        "ballot voter first_slot last_slot slots first_time last_time",
    ),
    "voters": Table(
        "has a row for each voter in each past or present set of voters.",
        "id host peer_port client_port archive_port",
        {
            "key": "is the voter's public key, or `NULL`",
            "first_slot": "is where the set begins, which may lie in the future",
            "last_slot": "is where the set ends, or `NULL`",
        },
    ),
}

PAST = {
    "members_at(slot)": Table("returns the members at an earlier slot.", like="members"),
    "member_health_at(slot)": Table("returns each member's health.", like="member_health"),
    "config_at(slot)": Table("returns the keys at a slot.", like="config"),
    "ring_members_at(slot)": Table("returns each ring's members at a slot.", like="ring_members"),
    "members_down_at(time)": Table(
        "returns the members that were not `up` at a time. Because a member whose machine dies is "
        "soon removed, it also returns those that had left in the hour before and not returned. "
        "Their `state` is `left`, `since` is when they left, and `why` is as in `member_events`.",
        like="member_health",
    ),
    "diff(a, b)": Table(
        "returns the rows that differ between two slots, which you can pass in either order. It "
        "omits a row that changed and then changed back.",
        "kind key",
        {"old": "is the row at `a`", "new": "is the row at `b`"},
    ),
}

RINGS = {
    "rings": Table(
        "lists the settings of each [ring](ring.md#create-a-ring), including `default`.",
        "name prefix replication_factor spread tokens_per_weight",
    ),
    "ring_members": Table("lists each ring's members.", "ring", like="members"),
    "ring_ranges": Table("lists the ranges of all rings.", "ring", like="ring"),
    "ring_shares": Table(
        "has a row for each member that holds ranges.",
        "ring member",
        {
            "ranges": "counts the ranges where it is the first owner",
            "share": "is the fraction of all keys in those ranges",
            "copies": "is the fraction of which it has a copy",
        },
    ),
}

NODES = {
    "ring_nodes": Table(
        "lists the [nodes of a data store](add-ons/store.md).",
        "ring id zone since since_slot",
        {
            "status": "is `joining`, `current` (up to date), `down` or `returning`",
            "has_data": "is false from a loss of data until the node is current again",
        },
    ),
    "ring_health": Table(
        "shows the fractions of each ring's keys that have too few current copies, or 0 for a ring "
        "without owners. Ordinary members count as current while they are `up`.",
        "ring min_current",
        {
            "degraded": "is the fraction with fewer copies than wanted. It includes `unwritable`, "
            "which includes `unreadable`",
            "unwritable": "is the fraction with fewer than `min_current`, which a write needs",
            "unreadable": "is the fraction with none",
        },
    ),
    "ring_zone_loss": Table(
        "shows what `ring_health` would be if one zone failed now.",
        "ring zone degraded unwritable unreadable",
    ),
    "ring_plans": Table(
        "lists the ring changes that are in progress.",
        "ring",
        {
            "since": "is when the change reached its `step`",
            "why": "says in words what the change is waiting for",
            "member": "is the node, or the first of several that join together",
            "change": "is `join`, `leave`, `move`, `replace` or `settings`",
            "step": "is `prepared` or `started`",
            "waits_for": "lists the members that the change is waiting for",
            "stuck": "means that an operator must intervene",
        },
    ),
}

SECTIONS = {
    "The state": STATE,
    "The log": LOG,
    "The past": PAST,
    "Several rings": RINGS,
    "Nodes of a store": NODES,
}
TABLES = {title: table for section in SECTIONS.values() for title, table in section.items()}
_RELATIONS = """SELECT table_name, table_name FROM information_schema.tables
    WHERE table_schema = 'main' AND NOT ends_with(table_name, '_before_6')
    UNION ALL SELECT function_name,
        function_name || '(' || array_to_string(list_transform(parameters, lambda p: 0), ',') || ')'
    FROM duckdb_functions()
    WHERE function_type = 'table_macro' AND schema_name = 'main' AND NOT internal"""
"""Each table, view and table function, and how to select from it. Users see the rows of the two
tables ``*_before_6`` through ``commits`` and ``history``."""

Schema = dict[str, dict[str, str]]


def real_schema() -> Schema:
    """The columns and their types, by table, of a store at the highest feature level."""
    statements = [*CREATE, *ADD_VOTERS, *MACROS]
    for step in level_steps(LEVEL):
        statements += [*step.changes, *step.views]
    with duckdb.connect(config={"threads": 1}) as store:
        for sql in statements:
            store.execute(sql)
        schema = {}
        for name, source in store.execute(_RELATIONS).fetchall():
            columns = store.execute(f"DESCRIBE FROM {source}").fetchall()
            schema[name] = {column: kind for column, kind, *_ in columns}
        return schema


def tables(schema: Schema | None = None) -> str:
    """All tables as Markdown. Raises ``LookupError`` unless the meanings fit the schema."""
    schema = schema or real_schema()
    real = {f"{name}.{column}" for name, columns in schema.items() for column in columns}
    described = {f"{_name(title)}.{column}" for title in TABLES for column in _columns(title)}
    if real != described:
        raise LookupError(
            f"sql_tables.py lacks {sorted(real - described)}, and the schema lacks "
            f"{sorted(described - real)}"
        )
    parts = []
    for heading, section in SECTIONS.items():
        items = (_item(title, schema[_name(title)]) for title in section)
        parts += [f"### {heading}", "\n".join(items)]
    return "\n\n".join(parts) + "\n"


def _name(title: str) -> str:
    return title.partition("(")[0]


def _columns(title: str) -> list[str]:
    """The columns of a table that have a meaning."""
    table = TABLES[title]
    return [*table.plain.split(), *table.notes, *(_columns(table.like) if table.like else [])]


def _item(title: str, columns: Collection[str]) -> str:
    """A table's item in the list. It shows the ``columns`` in the order of the schema."""
    table = TABLES[title]
    inherited = _columns(table.like) if table.like else []
    own = ", ".join(f"`{name}`" for name in columns if name not in inherited)
    if table.like:
        text = f"{table.rows} It has the columns of `{table.like}`"
        text += f", plus a column {own}." if own else "."
    else:
        text = f"({own}) {table.rows}"
    notes = (f"  - `{name}` {note}." for name, note in table.notes.items())
    return "\n".join([f"- **`{title}`** {text}", *notes])
