"""Feature levels: which level each node supports, and whether the cluster's can be raised.

``trex upgrade`` shows all of this. ``trex status`` and ``trex doctor`` show one line if there is
something to do.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from trex_paxos.core.wire.messages import ListenerLevel, Status

OLDEST: Final = 1
"""The initial level of every cluster, and the only one that the oldest versions support."""
RAISE: Final = "`trex upgrade raise`"
SHOWN_MAX: Final = 5
"""Maximum number of steps named in one sentence."""


class Node(msgspec.Struct, frozen=True):
    """A voter or listener, with the highest level that it supports (None: it does not answer)."""

    kind: str
    name: str
    level_known: int | None
    version: str | None


class Upgrade(msgspec.Struct, frozen=True):
    """The state of an upgrade. The cluster is at ``level``, and ``newest`` is the highest level
    that any voter supports. The nodes in ``missing`` do not support it, and so block the
    upgrade."""

    level: int
    newest: int
    missing: tuple[Node, ...]

    @property
    def words(self) -> str:
        """The next steps, as text."""
        silent = [f"{each.kind} {each.name}" for each in self.missing if each.level_known is None]
        if self.newest <= self.level and silent:
            return (
                f"The cluster is at feature level {self.level}. It is not known what "
                f"{' and '.join(silent)} run, because they do not answer. Start them, then ask "
                "again."
            )
        if self.newest <= self.level:
            return f"The cluster is at feature level {self.level}. There is nothing to do."
        at = f"The cluster is at feature level {self.level}, and "
        if not self.missing:
            return (
                f"{at}all its voters and listeners know level {self.newest}. To use it: {RAISE}. "
                "After that there is no way back to an older version."
            )
        steps = [
            f"{'start' if each.level_known is None else 'upgrade'} {each.kind} {each.name}"
            for each in self.missing
        ]
        shown = ", ".join(steps[:SHOWN_MAX])
        if len(steps) > SHOWN_MAX:
            shown += f" and {len(steps) - SHOWN_MAX} more"
        return f"{at}its newest voters know level {self.newest}. First {shown}. Then: {RAISE}."


def nodes_of(found: Mapping[int, object], listeners: Iterable[ListenerLevel]) -> list[Node]:
    """List the voters and ``listeners``. ``found`` has the ``Status`` of each voter that
    answered."""
    nodes = [
        Node("voter", str(voter), each.level_known or OLDEST, each.version)
        if isinstance(each, Status)
        else Node("voter", str(voter), None, None)
        for voter, each in found.items()
    ]
    return nodes + [
        Node("listener", each.name, each.level_known, each.version) for each in listeners
    ]


def judge(found: Mapping[int, object], nodes: Iterable[Node]) -> Upgrade:
    """Work out the state of the upgrade from the voters' answers and ``nodes``."""
    nodes = tuple(nodes)
    level = max((each.level for each in found.values() if isinstance(each, Status)), default=OLDEST)
    newest = max((each.level_known or OLDEST for each in nodes if each.kind == "voter"), default=0)
    missing = tuple(each for each in nodes if (each.level_known or 0) < newest)
    return Upgrade(level, newest, missing)


def ready(found: Mapping[int, object]) -> str:
    """One line of advice if all voters support a higher level than the cluster has; else ""."""
    upgrade = judge(found, nodes_of(found, ()))
    if upgrade.newest <= upgrade.level or upgrade.missing:
        return ""
    return f"All voters know feature level {upgrade.newest}. To use it, see `trex upgrade`."
