"""The groups of a sharded service: opening them, asking them, and comparing their tables."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Collection, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

import anyio
import msgspec
from anyio.abc import TaskStatus

from trex_paxos.client.driver.driver import IN_FLIGHT_MAX, Driver
from trex_paxos.client.driver.own_certificate import once_valid
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.metadata.calls import (
    BucketPlace,
    Declined,
    Returned,
    ShardsAsk,
    decode_call_result,
    encode_request,
)
from trex_paxos.core.metadata.commands import CommandError
from trex_paxos.core.request_errors import OutcomeUnknown, Rejected, TrexError
from trex_paxos.core.wire.messages import Answer, Outcome
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.identity.cluster_file import ADMIN, ClusterSource, find_cluster
from trex_paxos.service.shards.buckets import GroupReport, GroupTable

Folders: TypeAlias = Path | str | Sequence[Path | str | None] | None
"""The folder of credentials for one cluster, or a list of folders for several clusters."""

ADD_ITS_FILE: Final = "Add its cluster file. If it is lost, see `trex shards repair --help`"

_T = TypeVar("_T")


class GroupFile(NamedTuple):
    """The cluster file and credentials of a group of a sharded service, as the user named them."""

    name: str
    cluster: ClusterConfig
    credentials: Path


class ShardGroup:
    """The client's view of one group (cluster) of a sharded service.

    ``name`` is the group's cluster file, for messages.
    """

    def __init__(self, name: str, driver: Driver) -> None:
        self.name = name
        self.driver = driver
        self.report: GroupReport | None = None
        """The group's newest answer to :meth:`ask`."""
        self.table = GroupTable()
        """The table from ``report``, updated with what the group has said about single buckets
        since.
        """
        self.asking: asyncio.Task[None] | None = None
        """The task of a router's newest request for the table. The task ends with the driver."""

    @property
    def id(self) -> str:
        """The cluster id with which the group joined the sharded service. A restore keeps it."""
        return self.table.group or self.driver.cluster.cluster_id_bytes.hex()

    async def ask(self, deadline_s: float | None = None) -> GroupReport:
        """Fetch the group's table of buckets and the description of its class, into ``table`` and
        ``report``, and return the report.

        Raises ConfigError if the group runs no sharded version of the service, and the errors of a
        query.
        """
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
        """The value that a request about shards has returned, decoded as ``kind``.

        Raises Rejected if the reply has no value, or cannot be decoded.
        """
        try:
            result = decode_call_result(reply.body)
            if isinstance(result, Returned):
                return msgspec.msgpack.decode(result.value, type=kind)
        except (CommandError, msgspec.DecodeError) as error:
            why = "this version of TRex cannot read its answer. Upgrade this program"
            raise Rejected("refused", why) from error
        raise Rejected("refused", result.why if isinstance(result, Declined) else str(result))

    def named(self, error: TrexError) -> TrexError:
        """``error``, with this group's name in the message."""
        error.args = (f"{self.name}: {error}",)
        if isinstance(error, OutcomeUnknown):
            error.summary = f"{self.name}: {error.summary}"
        return error


def find_groups(
    clusters: ClusterSource | Sequence[ClusterSource], credentials: Folders
) -> list[GroupFile]:
    """Read the cluster file of each group of a sharded service, or of one cluster.

    ``credentials`` has a folder for each group, or is None for the defaults. Raises ConfigError if
    a file cannot be used, no cluster is named or one twice, or the number of folders is wrong.
    """
    is_pair = isinstance(clusters, tuple) and [type(each) for each in clusters[:1]] == [
        ClusterConfig
    ]
    if isinstance(clusters, list | tuple) and not (is_pair and isinstance(clusters[-1], Path)):
        sources: list[ClusterSource] = list(clusters)
    else:
        sources = [clusters]  # type: ignore[list-item]
    if not sources:
        raise ConfigError("the list of groups is empty. Name the cluster file of each group")
    found: dict[bytes, GroupFile] = {}
    for source, given in zip(sources, _folders(credentials, len(sources)), strict=True):
        cluster, folder = find_cluster(source, given, ADMIN)
        id_ = cluster.cluster_id_bytes
        name = str(source) if isinstance(source, Path | str) else f"cluster {id_.hex()}"
        if id_ in found:
            raise _twice(found[id_].name, name)
        found[id_] = GroupFile(name, cluster, folder.absolute())
    return list(found.values())


def _folders(given: Folders, groups: int) -> Sequence[Path | str | None]:
    """The folder of credentials of each group.

    None stands for the group's default. Raises ConfigError unless there are as many folders as
    ``groups``.
    """
    how = "give one folder for each group, in the same order"
    if given is None and groups > 1 and (variable := os.environ.get("TREX_CREDENTIALS")):
        given = [each for each in variable.split(os.pathsep) if each]
        how = f"unset TREX_CREDENTIALS, or {how}, with {os.pathsep!r} between them"
    if given is None:
        return [None] * groups
    folders = [given] if isinstance(given, str | os.PathLike) else given
    if len(folders) != groups:
        raise ConfigError(
            f"there are {groups} groups, and credentials for {len(folders)}. Each group has its "
            f"own authority: {how}"
        )
    return folders


@in_own_task
async def open_groups(
    found: Sequence[GroupFile], machine: str, deadline_s: float, in_flight_max: int = IN_FLIGHT_MAX
) -> AsyncIterator[list[ShardGroup]]:
    """Open a client for each group of a sharded service.

    A client sends nothing to a cluster whose state machine is not the one that ``machine`` names.
    """
    groups = []
    for name, cluster, folder in found:
        make = partial(Driver, cluster, folder, deadline_s, in_flight_max, machine=machine)
        groups.append(ShardGroup(name, await once_valid(make, deadline_s)))
    closing = anyio.Event()

    async def keep_open(group: ShardGroup, task_status: TaskStatus[None]) -> None:
        async with group.driver.opened():
            task_status.started()
            await closing.wait()

    try:
        async with anyio.create_task_group() as tasks:  # so that they all close at the same time
            for group in groups:
                await tasks.start(keep_open, group)
            yield groups
            closing.set()
    finally:
        await end_tasks([group.asking for group in groups if group.asking])


async def all_of(work: Iterable[Coroutine[Any, Any, _T]]) -> list[_T]:
    """Run all of ``work`` at once, and return the results.

    The first error cancels the rest, and is raised.
    """
    tasks = [asyncio.create_task(each) for each in work]
    try:
        return await asyncio.gather(*tasks)
    finally:
        await end_tasks(tasks)


async def end_tasks(tasks: Collection[asyncio.Task[Any]]) -> None:
    """Cancel ``tasks``, wait for their end, and drop their errors."""
    for task in tasks:
        task.cancel()
    with anyio.CancelScope(shield=True):
        await asyncio.gather(*tasks, return_exceptions=True)


def check_together(groups: Sequence[ShardGroup], keys: Mapping[str, str] | None = None) -> None:
    """Raise ConfigError unless the groups that have answered can serve one sharded class together.

    ``keys`` names the shard key of each method in the caller's class, if the caller has the class.
    """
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
    """The group that has held ``bucket`` at the highest epoch, and the bucket's status and epoch
    there.

    Only a restore makes two epochs equal, and then the order of ``groups`` does not decide. If no
    group has held the bucket, the result is the first group, with the epoch 0.
    """
    found = groups[0], BucketPlace()
    for group in groups:
        place = group.table.places[bucket]
        if place.status in ("none", "refused") or place.epoch < found[1].epoch:
            continue
        if place.epoch > found[1].epoch or _rank(group, place) > _rank(*found):
            found = group, place
    return found


def _rank(group: ShardGroup, place: BucketPlace) -> tuple[bool, str]:
    return place.status == "dropped", group.id  # a dropped bucket has reached the next epoch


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
            f"bucket {bucket} {'is moving' if place.status == 'frozen' else 'belongs'} to a group "
            f"that you did not name, with the id {to}. {ADD_ITS_FILE}"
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
