"""The reference of the tables in docs/sql.md: the real schema, with the meanings that stand here.

A table or column without a meaning is an error, and so is a meaning of one that does not exist.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import duckdb

from trex_paxos.core.levels import LEVEL
from trex_paxos.listeners.store.file import level_steps
from trex_paxos.listeners.store.schema import ADD_VOTERS, CREATE, MACROS


class Table(NamedTuple):
    """What the rows and the columns of a table mean. It also has all columns of ``like``."""

    rows: str
    columns: dict[str, str]
    like: str = ""


_RING = "the ring's name"
_WHO_WROTE = {
    "writer": "the [certificate name](#who-wrote) of the client",
    "caller": "the user or certificate that called a listener's port, if any",
}
_CHANGED_ROW = {
    "kind": "`config`, `member`, `lease` or `claim`",
    "key": "the key, or the id of the member, lease or claim",
}

STATE = {
    "members": Table(
        "The members of all rings.",
        {
            "id": "the member's name",
            "address": "its address, if it has one",
            "zone": "its zone, if it has one",
            "weight": "its relative share of the ring",
            "state": "`joining`, `up`, `draining` or `down`. Only members that are `up` or `down` "
            "own ranges",
            "attributes": "string attributes. Read one with `attributes->>'name'`",
            "tokens": "its tokens, or `NULL` if they are derived from `id` and `weight`",
            "joined_slot": "the slot in which it joined",
            "updated_slot": "the slot that last changed this row",
            "lease": "its lease, or `NULL`",
            "node": "details of a [data store node](#nodes-of-a-store), or `NULL`",
        },
    ),
    "member_health": Table(
        "The health of each member, and [why it is down](troubleshooting.md#members-are-down). "
        "Data store nodes are not included.",
        {
            "ring": _RING,
            "id": "the member",
            "state": "as in `members`",
            "why": "`starting`, `standby`, `stopped`, `silent`, `failing`, `drained` or "
            "`set down`. `NULL` if the member is up or joining",
            "since": "when it went down or an operator set its state, if that is known",
            "error": "the error of its check",
        },
    ),
    "ring": Table(
        "The ranges of the default ring. For named rings, see [`ring_ranges`](#ring_ranges).",
        {
            "start_token": "the first token of the range",
            "end_token": "the last token of the range",
            "replicas": "all owners, beginning with the first",
        },
    ),
    "config": Table(
        "The configuration keys.",
        {
            "key": "a binary key appears as `trex/bytes/HEX`. Decode it with `unhex(key[12:])`",
            "value": "`NULL` if the value is not UTF-8",
            "slot": "the slot that last wrote the key",
            "value_base64": "a value that is not UTF-8",
            "created": "etcd's `create_revision`",
            "version": "etcd's `version`",
        },
    ),
    "leases": Table(
        "The active leases.",
        {
            "lease": "the id of the lease",
            "ttl_ms": "how long it lives without a renewal",
            "granted_slot": "the slot that granted it",
            "alias": "its id for etcd clients, if different",
        },
    ),
    "leased": Table(
        "The configuration keys that are attached to a lease.",
        {"key": "as in `config`", "lease": "as in `leases`"},
    ),
    "locks": Table(
        "The clients that hold or are waiting for a lock, in queue order.",
        {
            "name": "the name of the lock",
            "claim": "the slot of the request",
            "value": "the value sent with the request",
            "lease": "the client's lease",
            "shared": "true for a shared lock",
            "permits": "if above 1, the maximum number of holders",
            "token": "the fencing token. `NULL` for a waiter",
            "waiting": "true for a waiter",
        },
    ),
    "elections": Table(
        "The candidates in each election. The leader is the one that is not `waiting`.",
        {},
        like="locks",
    ),
    "partitions": Table(
        "The partitions of each [group of workers](add-ons/partitions.md), including those without "
        "an owner. To find a key's partition, filter on `partition = partition_of('KEY', count)`.",
        {
            "group_name": "the name of the group",
            "partition": "the number or name of the partition",
            "owner": "the worker that owns it, or `NULL`",
            "address": "the owner's address, or `NULL`",
            "token": "the owner's fencing token, or 0",
            "since": "when the owner got it, or `NULL`",
            "count": "the group's number of partitions, or 0 if they have names",
        },
    ),
}

LOG = {
    "commits": Table(
        "One row for each slot of the log, including rejected commands and retries.",
        {
            "slot": "the position in the log",
            "ballot": "the ballot under which the slot was first proposed",
            "voter": "the leader of that ballot",
            "time": "the time on that leader's clock",
            "kind": "the command, such as `config_put` or `member_join`. etcd writes begin with "
            "`etcd_`",
            "key": "the key, member or lease that it affects",
            "bytes": "the size of the command",
            "chain": "a hash of the log up to this slot",
            **_WHO_WROTE,
        },
    ),
    "history": Table(
        "One row for each change to a key, member, lease or lock request (`claim`). Compaction "
        "through the etcd API does not delete these rows.",
        {
            "slot": "the slot that made the change",
            **_CHANGED_ROW,
            "old": "the row before, or `NULL`",
            "new": "the row after, or `NULL`",
            "op": "`insert`, `update` or `delete`",
            **_WHO_WROTE,
        },
    ),
    "member_events": Table(
        "One row each time a member joins, leaves or has a change of health. Data store nodes are "
        "not included. Filter on `time` to speed up queries over a long history.",
        {
            "time": "as in `commits`",
            "slot": "the slot of the event",
            "ring": "the ring that the member was in then",
            "id": "the member",
            "zone": "its zone then",
            "event": "`joined`, `left`, or its state afterwards: `up`, `down`, `draining` or "
            "`joining`",
            "why": "as in [`member_health`](#member_health). For `left`, it is the member's last "
            "reason, or `lease expired` or `lease revoked` if the member left with its lease",
            "error": "the error of its check",
            "writer": _WHO_WROTE["writer"],
        },
    ),
    "history_gaps": Table(
        "The [gaps](#how-far-history-reaches) in `commits` and `history`.",
        {"first_slot": "the first missing slot", "last_slot": "the last missing slot"},
    ),
    "listener": Table(
        "One row, with this listener's position in the log when it last wrote its store.",
        {
            "name": "the listener's name",
            "applied": "the newest slot that it had applied",
            "stored": "the newest slot in these tables",
            "tip": "the newest committed slot that it knew of",
            "lag": "`tip` minus `stored`",
            "history_from_slot": "from this slot on, `commits` and `history` have no gap",
        },
    ),
    "ballots": Table(
        "Past and present leaders. A leader appears only if it committed at least one slot.",
        {
            "ballot": "as in `commits`",
            "voter": "the leader",
            "first_slot": "the first slot of the ballot",
            "last_slot": "its last slot",
            "slots": "the number of its slots",
            "first_time": "the earliest `time` of its slots",
            "last_time": "the latest `time` of its slots",
        },
    ),
    "voters": Table(
        "Past and present voters. Each change to the set of voters adds one row per voter.",
        {
            "id": "the number of the voter",
            "host": "its name or address",
            "peer_port": "its port for other voters",
            "client_port": "its port for clients",
            "archive_port": "its port for downloads of missed slots",
            "key": "its public key, or `NULL`",
            "first_slot": "the first slot of this set of voters, which may lie in the future",
            "last_slot": "the last slot of this set, or `NULL`",
        },
    ),
}

PAST = {
    "members_at(slot)": Table("returns the members at an earlier slot.", {}, like="members"),
    "member_health_at(slot)": Table(
        "returns each member's health at an earlier slot.", {}, like="member_health"
    ),
    "members_down_at(time)": Table(
        "returns the members that were not `up` at a [time](#from-a-time-to-a-slot). It also "
        "returns those that had left in the hour before and had not returned, because a member "
        "whose machine dies is soon removed. Their `state` is `left`, `since` is when they left, "
        "and `why` is as in [`member_events`](#member_events).",
        {},
        like="member_health",
    ),
    "config_at(slot)": Table("returns the keys at an earlier slot.", {}, like="config"),
    "ring_members_at(slot)": Table(
        "returns each ring's members at an earlier slot.", {}, like="ring_members"
    ),
    "diff(a, b)": Table(
        "returns the rows that differ between two slots, which you can pass in either order. A row "
        "that changed and then changed back is not included.",
        {**_CHANGED_ROW, "old": "the row at slot `a`", "new": "the row at slot `b`"},
    ),
}

RINGS = {
    "rings": Table(
        "The [rings](ring.md#named-rings) and their settings.",
        {
            "name": "the ring's name, or `default`",
            "prefix": "the prefix of its members' ids",
            "replication_factor": "how many owners a key should have",
            "spread": "the rule for choosing a key's owners",
            "tokens_per_weight": "a member's tokens per unit of weight",
        },
    ),
    "ring_members": Table("The members, each with its ring.", {"ring": _RING}, like="members"),
    "ring_ranges": Table("The ranges of all rings.", {"ring": _RING}, like="ring"),
    "ring_shares": Table(
        "One row for each member that holds ranges.",
        {
            "ring": _RING,
            "member": "the member's id",
            "ranges": "the number of ranges where it is first owner",
            "share": "the share of all keys in those ranges, from 0 to 1",
            "copies": "the share of all keys that it has a copy of",
        },
    ),
}

NODES = {
    "ring_nodes": Table(
        "The [nodes of a data store](add-ons/store.md). A node is `current` when it has up-to-date "
        "data. The next three tables also cover ordinary members, which count as current while "
        "they are `up`.",
        {
            "ring": _RING,
            "id": "the node",
            "zone": "its zone",
            "status": "`joining`, `current`, `down` or `returning`",
            "since": "when it got that status",
            "since_slot": "the slot in which it got that status",
            "has_data": "false from the loss of its data until it is current again",
        },
    ),
    "ring_health": Table(
        "The share of each ring's keys, from 0 to 1, that has too few up-to-date copies. "
        "`degraded` includes `unwritable`, which includes `unreadable`. All three are 0 for a ring "
        "with no owners.",
        {
            "ring": _RING,
            "min_current": "how many current copies a write needs",
            "degraded": "the share with fewer current copies than wanted",
            "unwritable": "the share with fewer than a write needs",
            "unreadable": "the share with none",
        },
    ),
    "ring_zone_loss": Table(
        "What `ring_health` would show if one zone failed now.",
        {
            "ring": _RING,
            "zone": "the zone that would fail",
            **dict.fromkeys(("degraded", "unwritable", "unreadable"), "as in `ring_health`"),
        },
    ),
    "ring_plans": Table(
        "The ring changes that are in progress, such as a node joining or leaving.",
        {
            "ring": _RING,
            "member": "the node, or the first of several that join together",
            "change": "`join`, `leave`, `move`, `replace` or `settings`",
            "step": "`prepared` or `started`",
            "since": "when the plan reached that step",
            "waits_for": "the members that the plan waits for",
            "why": "what it waits for, in words",
            "stuck": "true if an operator must intervene",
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
    index = [
        f"- {heading}: {', '.join(map(_link, section))}" for heading, section in SECTIONS.items()
    ]
    parts = ["\n".join(index)]
    for heading, section in SECTIONS.items():
        parts.append(f"### {heading}")
        for title in section:
            parts += _paragraphs(title, schema[_name(title)])
    return "\n\n".join(parts) + "\n"


def _name(title: str) -> str:
    return title.partition("(")[0]


def _link(title: str) -> str:
    return f"[`{_name(title)}`](#{_name(title)})"


def _columns(title: str) -> list[str]:
    """The columns of a table that have a meaning."""
    table = TABLES[title]
    own = [column for column, meaning in table.columns.items() if meaning]
    return own + (_columns(table.like) if table.like else [])


def _paragraphs(title: str, types: dict[str, str]) -> Iterator[str]:
    table = TABLES[title]
    yield f"#### `{_name(title)}`"
    text = f"`{title}` {table.rows}" if "(" in title else table.rows
    if table.like:
        text += f" It has the columns of {_link(table.like)}"
        text += ", and:" if table.columns else "."
    yield text
    rows = [f"| `{name}` | `{types[name]}` | {means} |" for name, means in table.columns.items()]
    if rows:
        yield "\n".join(["| column | type | meaning |", "| --- | --- | --- |", *rows])
