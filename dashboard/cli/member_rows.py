"""The rows of ``trex members``."""

from __future__ import annotations

from collections.abc import Sequence

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import marks_of, own_attributes
from trex_paxos.dashboard.fmt import age, one_line
from trex_paxos.node.health.ring_words import status_cells
from trex_paxos.voters.driver.connection_state import now_ms
from trex_paxos.voters.txnfile import member_fields


def member_rows(members: Sequence[Member], *, as_json: bool) -> list[dict[str, object]]:
    """A row of output for each member. A table has little space, so for a node of a data store the
    column ``state`` shows the node's status (such as current or returning).
    """
    has_nodes = any(member.node for member in members)
    has_marks = any(map(marks_of, members))
    rows = []
    for member in members:
        row = member_fields(member) | {"lease": member.lease or None}
        if as_json:
            row |= condition_of(member)._asdict()
        elif has_nodes:
            row |= status_cells(member, now_ms(), as_json=False)
            row["state"] = row.pop("status")
            row.pop("node", None)
        rows.append(_with_condition(row, member) if has_marks and not as_json else row)
    return rows


def _with_condition(row: dict[str, object], member: Member) -> dict[str, object]:
    """``row`` with the marks in words. The lease and the slots give way: JSON has them."""
    why, since_ms, error = condition_of(member)
    return {name: row[name] for name in ("id", "address", "zone", "weight", "state")} | {
        "why": why,
        "for": age(now_ms() - since_ms) if since_ms else row.get("for"),
        "error": error and one_line(error),
        "attributes": own_attributes(member.attributes),
        "tokens": row["tokens"],
    }
