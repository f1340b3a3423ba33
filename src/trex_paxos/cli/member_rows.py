"""Formats members as table rows or JSON objects for ``trex members``."""

from __future__ import annotations

from collections.abc import Container, Sequence

from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.client.txnfile import member_fields
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import marks_of, own_attributes
from trex_paxos.health.fmt import age, one_line
from trex_paxos.health.judge.ring_words import status_cells


def member_rows(
    members: Sequence[Member], *, as_json: bool, gone: Container[str] | None = None
) -> list[dict[str, object]]:
    """A row of output for each member. A table has little space, so for a node of a data store the
    column ``state`` shows the node's status (such as current or returning). ``gone`` has the ids of
    the members whose process is gone, if that is known.
    """
    has_nodes = any(member.node for member in members)
    has_marks = any(map(marks_of, members))
    rows = []
    for member in members:
        row = member_fields(member) | {"lease": member.lease or None}
        is_gone = None if gone is None else member.id in gone
        if as_json:
            row |= condition_of(member)._asdict() | {"process_gone": is_gone}
        elif has_nodes:
            row |= status_cells(member, now_ms(), as_json=False)
            row["state"] = row.pop("status")
            row.pop("node", None)
        rows.append(_with_condition(row, member, is_gone) if has_marks and not as_json else row)
    return rows


def _with_condition(
    row: dict[str, object], member: Member, is_gone: bool | None
) -> dict[str, object]:
    """``row`` with the marks in words. The lease and the slots give way: JSON has them."""
    why, since_ms, error = condition_of(member)
    if why and why not in ("stopped", "silent") and is_gone:
        why += ", process gone"
    return {name: row[name] for name in ("id", "address", "zone", "weight", "state")} | {
        "why": why,
        "for": age(now_ms() - since_ms) if since_ms else row.get("for"),
        "error": error and one_line(error),
        "attributes": own_attributes(member.attributes),
        "tokens": row["tokens"],
    }
