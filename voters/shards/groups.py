"""The groups of a sharded service: opening them, asking them, and comparing their tables."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple, TypeAlias, TypeVar

import msgspec

from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.metadata.calls import (
    BucketPlace,
    Declined,
    Returned,
    ShardsAsk,
    decode_call_result,
    encode_request,
)
from trex_paxos.core.wire.messages import Answer, Outcome
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.cluster_file import ADMIN, ClusterSource, find_cluster
from trex_paxos.service.buckets import GroupReport, GroupTable
from trex_paxos.voters.driver.driver import IN_FLIGHT_MAX, Driver
from trex_paxos.voters.driver.errors import Rejected, TrexError

Folders: TypeAlias = Path | str | Sequence[Path | str | None] | None
"""The credentials for one cluster, or a list of them for several."""

_T = TypeVar("_T")


class GroupFile(NamedTuple):
    """A group as its user named it."""

    name: str
    cluster: ClusterConfig
    credentials: Path


class ShardGroup:
    """One group. ``name`` is its cluster file, for messages."""

    def __init__(self, name: str, driver: Driver) -> None:
        self.name = name
        self.driver = driver
        self.report: GroupReport | None = None
        """Its newest answer."""
        self.table = GroupTable()
        """The table of that answer, with what the group has said about single buckets since."""

    @property
    def id(self) -> str:
        """The id of the cluster with which the group joined its set. A restore keeps it."""
        return self.table.group or self.driver.cluster.cluster_id_bytes.hex()

    async def ask(self, deadline_s: float | None = None) -> GroupReport:
        """Renew ``report`` and ``table``. Raises ConfigError if the group runs no sharded version
        of the service, and the errors of a query."""
        try:
            reply = await self.driver.query(encode_request(ShardsAsk()), deadline_s=deadline_s)
            report = self.value_in(reply, GroupReport)
        except Rejected as error:
            raise ConfigError(f"{self.name}: {error.detail}") from error
        except TrexError as error:
            raise self.named(error) from error
        self.report, self.table = report, report.table
        return report

    def note(self, bucket: int, place: BucketPlace) -> None:
        """Record what the group has said about one bucket."""
        self.table = self.table.with_place(bucket, place)

    def value_in(self, reply: Outcome | Answer, kind: type[_T]) -> _T:
        """The value that a request about shards has returned. Raises Rejected."""
        result = decode_call_result(reply.body)
        if not isinstance(result, Returned):
            raise Rejected("refused", result.why if isinstance(result, Declined) else str(result))
        return msgspec.msgpack.decode(result.value, type=kind)

    def named(self, error: TrexError) -> TrexError:
        """``error``, with this group's name in its message."""
        error.args = (f"{self.name}: {error}",)
        return error


def find_groups(
    clusters: ClusterSource | Sequence[ClusterSource], credentials: Folders
) -> list[GroupFile]:
    """Read the cluster file of each group, or of one cluster. Raises ConfigError."""
    is_pair = isinstance(clusters, tuple) and [type(each) for each in clusters[:1]] == [
        ClusterConfig
    ]
    if isinstance(clusters, list | tuple) and not (is_pair and isinstance(clusters[-1], Path)):
        sources: list[ClusterSource] = list(clusters)
    else:
        sources = [clusters]  # type: ignore[list-item]
    if credentials is None or isinstance(credentials, Path | str):
        folders = [credentials] * (len(sources) if credentials is None else 1)
    else:
        folders = list(credentials)
    if not sources:
        raise ConfigError("the list of groups is empty. Name the cluster file of each group")
    if len(folders) != len(sources):
        raise ConfigError(
            f"there are {len(sources)} groups, and credentials for {len(folders)}. Each group has "
            "its own authority: give one folder for each group, in the same order"
        )
    found: dict[bytes, GroupFile] = {}
    for source, given in zip(sources, folders, strict=True):
        cluster, folder = find_cluster(source, given, ADMIN)
        id_ = cluster.cluster_id_bytes
        name = str(source) if isinstance(source, Path | str) else f"cluster {id_.hex()}"
        if id_ in found:
            raise _twice(found[id_].name, name)
        found[id_] = GroupFile(name, cluster, folder.absolute())
    return list(found.values())


@in_own_task
async def open_groups(
    found: Sequence[GroupFile], machine: str, deadline_s: float, in_flight_max: int = IN_FLIGHT_MAX
) -> AsyncIterator[list[ShardGroup]]:
    """Open a driver for each group, which sends nothing to a cluster with another ``machine``."""
    groups = [
        ShardGroup(name, Driver(cluster, folder, deadline_s, in_flight_max, machine=machine))
        for name, cluster, folder in found
    ]
    async with AsyncExitStack() as stack:
        for group in groups:
            await stack.enter_async_context(group.driver.opened())
        yield groups


def check_together(groups: Sequence[ShardGroup], keys: Mapping[str, str] | None = None) -> None:
    """Raise ConfigError unless the groups that have answered can serve one class together.
    ``keys`` are those of the caller's class, if it has the class."""
    known = {method: (key, "your class") for method, key in (keys or {}).items()}
    seen: list[tuple[ShardGroup, GroupReport]] = []
    for group in groups:
        if (report := group.report) is None:
            continue
        for method, key in report.keys.items():
            other_key, where = known.setdefault(method, (key, group.name))
            if key != other_key:
                raise ConfigError(
                    f"the key of {report.name}.{method} is {key or None!r} in {group.name}, and "
                    f"{other_key or None!r} in {where}. Run the same class everywhere"
                )
        for other, theirs in seen:
            both = f"{other.name} and {group.name}"
            if report.name != theirs.name:
                raise ConfigError(
                    f"{both} run different services, {theirs.name} and {report.name}. All groups "
                    "must run the same class"
                )
            if len({report.table.founders, theirs.table.founders} - {()}) > 1:
                raise ConfigError(f"{both} belong to different sets of groups. Name only one set")
            if other.id == group.id:
                raise _twice(other.name, group.name)
        seen.append((group, report))


def newest(groups: Sequence[ShardGroup], bucket: int) -> tuple[ShardGroup, BucketPlace]:
    """The group that has held ``bucket`` at the highest epoch, and its place there."""
    found = groups[0], BucketPlace()
    for group in groups:
        place = group.table.places[bucket]
        if place.epoch > found[1].epoch and place.status != "refused":
            found = group, place
    return found


def why_unserved(groups: Sequence[ShardGroup], bucket: int) -> str:
    """Why none of ``groups`` serves ``bucket``, if all have answered."""
    group, place = newest(groups, bucket)
    table = next((each.table for each in groups if each.table.founders), None)
    if table is None:
        return "no group has been given buckets yet. An admin can do that: `trex shards init`"
    to = place.to or table.first_owner(bucket)
    owner = next((each for each in groups if each.id == to), None)
    if owner is None:
        return (
            f"bucket {bucket} belongs to a group that you did not name, with the cluster id {to}. "
            "Add its cluster file"
        )
    if place.status == "frozen":
        return (
            f"bucket {bucket} is moving from {group.name} to {owner.name}. If that was "
            "interrupted, repeat it, or run `trex shards cancel`"
        )
    if not place.epoch:
        return f"{owner.name} has not been given bucket {bucket} yet. Repeat `trex shards init`"
    return (
        f"no group serves bucket {bucket}: it moved to {owner.name}, which has lost it, as after a "
        "restore from an older backup. See `trex shards repair`"
    )


def _twice(one: str, other: str) -> ConfigError:
    return ConfigError(
        f"{one} and {other} are the same group, or one is a restored copy of the other. Name each "
        "group once"
    )
