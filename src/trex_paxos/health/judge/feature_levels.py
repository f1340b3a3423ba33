"""Feature levels: which level each node supports, and whether the cluster's level can be raised.

A feature level is a number in the log that decides which commands the cluster accepts. A service (a
user's replicated class) has a level of its own, which is judged in the same way.

``trex upgrade`` shows all of this. ``trex status`` and ``trex doctor`` show one line if there is
something to do.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from trex_paxos.core.wire.messages import ListenerLevel, Status

OLDEST: Final = 1
"""The initial feature level of every cluster, and the only one that the oldest versions support."""
RAISE: Final = "`trex upgrade raise`"
SHOWN_MAX: Final = 5
"""Maximum number of steps named in one sentence."""


class NodeLevels(msgspec.Struct, frozen=True):
    """A voter or listener, with the highest feature level that it supports (None: it does not
    answer)."""

    kind: str
    name: str
    level_known: int | None
    version: str | None
    service_level_known: int | None = None
    """The highest level that the node's service class supports; 0 if the node has no such class."""


class Upgrade(msgspec.Struct, frozen=True):
    """The state of an upgrade.

    The cluster is at the feature level ``level``, and ``newest`` is the highest level that any
    voter supports. The nodes in ``missing`` do not support ``newest``, and so block the upgrade.
    """

    level: int
    newest: int
    missing: tuple[NodeLevels, ...]

    @property
    def words(self) -> str:
        """What the operator should do next about the upgrade of the feature level, as text."""
        silent = [f"{each.kind} {each.name}" for each in self.missing if each.level_known is None]
        if self.newest <= self.level and silent:
            unknown = (
                f"{silent[0]} runs, because it does not answer. Start it"
                if len(silent) == 1
                else f"{' and '.join(silent)} run, because they do not answer. Start them"
            )
            return (
                f"The cluster is at feature level {self.level}. It is not known what {unknown}, "
                "then run this command again."
            )
        if self.newest <= self.level:
            return f"The cluster is at feature level {self.level}. There is nothing to do."
        at = f"The cluster is at feature level {self.level}, and "
        if not self.missing:
            return (
                f"{at}all its voters and listeners know level {self.newest}. To use it: {RAISE}. "
                "After that there is no way back to an older version."
            )
        return f"{at}its newest voters know level {self.newest}. {self._steps}"

    @property
    def service_words(self) -> str:
        """What the operator should do next about the level (version number) of the service, the
        user's replicated class, as text."""
        at = f"The service is at level {self.level}"
        if self.newest <= self.level:
            return f"{at}, the highest that its voters report."
        if not self.missing:
            return (
                f"{at}, and all its voters and read replicas know level {self.newest}. To use it: "
                f"{RAISE}. After that there is no way back to an older version of its class."
            )
        return f"{at}, and the class of its newest voters knows level {self.newest}. {self._steps}"

    @property
    def _steps(self) -> str:
        steps = [
            f"{'start' if each.level_known is None else 'upgrade'} {each.kind} {each.name}"
            for each in self.missing
        ]
        shown = ", ".join(steps[:SHOWN_MAX])
        if len(steps) > SHOWN_MAX:
            shown += f" and {len(steps) - SHOWN_MAX} more"
        return f"First {shown}. Then: {RAISE}."


def nodes_of(found: Mapping[int, object], listeners: Iterable[ListenerLevel]) -> list[NodeLevels]:
    """List the voters and ``listeners``, each with the highest feature level that it supports.
    ``found`` has the ``Status`` of each voter that answered."""
    nodes = [
        NodeLevels(
            "voter", str(voter), each.level_known or OLDEST, each.version, each.service_level_known
        )
        if isinstance(each, Status)
        else NodeLevels("voter", str(voter), None, None)
        for voter, each in found.items()
    ]
    return nodes + [
        NodeLevels("listener", each.name, each.level_known, each.version, each.service_level_known)
        for each in listeners
    ]


def judge(found: Mapping[int, object], nodes: Iterable[NodeLevels]) -> Upgrade:
    """Work out the cluster's feature level, the highest level that a voter supports, and which of
    ``nodes`` lack that level. ``found`` has the ``Status`` of each voter that answered."""
    nodes = tuple(nodes)
    level = max((each.level for each in found.values() if isinstance(each, Status)), default=OLDEST)
    newest = max((each.level_known or OLDEST for each in nodes if each.kind == "voter"), default=0)
    missing = tuple(each for each in nodes if (each.level_known or 0) < newest)
    return Upgrade(level, newest, missing)


def judge_service(found: Mapping[int, object], nodes: Iterable[NodeLevels]) -> Upgrade | None:
    """Work out whether the level (version number) of the user's service class can be raised, and
    which of ``nodes`` block that.

    Returns None if the cluster has no service. A listener without the class never blocks.
    """
    levels = [each.service_level for each in found.values() if isinstance(each, Status)]
    if not any(levels):
        return None
    nodes = [each for each in nodes if each.kind == "voter" or each.service_level_known]
    newest = max(each.service_level_known or 0 for each in nodes if each.kind == "voter")
    missing = tuple(each for each in nodes if (each.service_level_known or 0) < newest)
    return Upgrade(max(levels), newest, missing)


def ready(found: Mapping[int, object]) -> str:
    """One line of advice if all voters support a higher feature level, or level of the service,
    than the cluster has; else ""."""
    nodes = nodes_of(found, ())
    for upgrade, what in (
        (judge(found, nodes), "feature level {}"),
        (judge_service(found, nodes), "level {} of the service"),
    ):
        if upgrade is not None and upgrade.newest > upgrade.level and not upgrade.missing:
            return f"All voters know {what.format(upgrade.newest)}. To use it, see `trex upgrade`."
    return ""
