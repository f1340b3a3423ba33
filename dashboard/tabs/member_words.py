"""Builds two texts for the Members tab: a summary of why members are down, and the list of members
that a key maps to.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final

from rich.cells import cell_len

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.routing import Routing
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.dashboard.placement import ShownRing, token_text
from trex_paxos.dashboard.widgets.lines import Line, width_of
from trex_paxos.dashboard.widgets.rows import Cell, line_of, short_name
from trex_paxos.health.fmt import count

ZONES_SHOWN: Final = 3
ROLE_WIDTH: Final = len("first owner")


def why_down(placement: ShownRing) -> str:
    """Count the members that are down, by reason and by zone. Returns "" if there are none, and for
    the nodes of a store, which have findings of their own."""
    down = [placement.members[name] for name, state in placement.not_up.items() if state == "down"]
    if not down or placement.has_nodes:
        return ""
    reasons = Counter(condition_of(member).why for member in down).most_common()
    words = "Down: " + ", ".join(f"{count(members)} {why}" for why, members in reasons)
    zones = Counter(member.zone for member in down if member.zone).most_common(ZONES_SHOWN)
    where = ", ".join(f"{count(members)} in {line_of(zone)}" for zone, members in zones)
    return f"{words}. By zone: {where}." if where else f"{words}."


def key_lines(
    placement: ShownRing,
    key: str,
    width: int,
    *,
    letter_of: Callable[[str], Cell],
    status_of: Callable[[Member], Cell],
) -> list[Line]:
    """The token of ``key``, the member that ``pick`` gives, and the owners, with addresses."""

    def describe(role: str, name: str, style: str) -> list[Line]:
        member = placement.members[name]
        head = ((f"{role:{ROLE_WIDTH}} ", "dim"), letter_of(name))
        status = status_of(member)[0]
        room = width - width_of(head)
        who = f" {short_name(line_of(name), room - cell_len(status) - 2)} {status}"
        where = line_of(member.address or "no address")
        if member.zone:
            where += f" in {line_of(member.zone)}"
        if cell_len(whole := f"{who}, {where}") <= room:
            return [(*head, (whole, style))]
        return [(*head, (who, style)), ((short_name(f"  {where}", width), style),)]

    lines: list[Line] = [(("token ", "dim"), (token_text(key_token(key)), ""))]
    owners = placement.ring.replicas(key)
    if not owners:
        return [*lines, (("Nobody owns it: the ring is empty.", "warn"),)]
    if not placement.has_nodes:  # a store reads and writes at the owners
        pick = Routing(placement.ring, placement.members.values()).pick(key)
        if pick is None:
            lines.append((("pick gives nobody: no member serves", "bad"),))
        else:
            lines += describe("pick gives", pick.id, "strong" if pick.surely_serves else "warn")
    for at, name in enumerate(owners):
        lines += describe("owner" if at else "first owner", name, "")
    return lines
