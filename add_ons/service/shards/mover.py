"""Moving buckets between the groups of a sharded service, by the steps of ``shards.buckets``.

A mover keeps nothing: the groups' tables say what is left to do. So a mover may be killed at any
moment and started again, and several movers may run at once.
"""

from __future__ import annotations

import asyncio
import itertools
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeVar

import msgspec

from trex_paxos.client.driver.driver import grant_held_by
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.calls import (
    BUCKETS,
    BucketPart,
    BucketPlace,
    BucketRead,
    BucketSize,
    BucketStep,
    ShardsInit,
    encode_request,
    moved_to,
)
from trex_paxos.core.request_errors import Rejected, TrexError, Unauthorized, Unavailable
from trex_paxos.core.wire.messages import Answer, Outcome
from trex_paxos.service.calls.origin import versions_in_words
from trex_paxos.service.shards.buckets import StepResult, founded, last_step
from trex_paxos.service.shards.groups import (
    ADD_ITS_FILE,
    ShardGroup,
    all_of,
    check_together,
    end_tasks,
    newest,
    why_unserved,
)

MOVES_MAX: Final = 3
"""A mover that has moved one bucket this often, and finds the bucket back again, concludes that
another mover works against it.
"""
_HELD: Final = ("serving", "frozen")
"""The statuses in which a group has a bucket's data."""
_T = TypeVar("_T")


class BucketProgress(NamedTuple):
    """A ``step`` of a bucket's move that has been sent to ``group``.

    For an install, ``done`` of ``size`` bytes have arrived.
    """

    step: str
    bucket: int
    group: ShardGroup
    done: int = 0
    size: int = 0


class Mover:
    """Moves buckets between the ``groups`` of a sharded service, all within ``deadline_s``.

    The methods raise ``ConfigError`` for groups that do not fit together, ``Rejected``, and a
    driver's errors.
    """

    def __init__(
        self,
        groups: Sequence[ShardGroup],
        deadline_s: float,
        on_progress: Callable[[BucketProgress], None] = lambda _: None,
    ) -> None:
        self.groups = groups
        self._ends = asyncio.get_running_loop().time() + deadline_s
        self._on_progress = on_progress

    @property
    def _left_s(self) -> float:
        """The seconds left for the next request.

        Raises ``Unavailable`` if none are left, so each loop ends by the mover's deadline.
        """
        left_s = self._ends - asyncio.get_running_loop().time()
        if left_s <= 0:
            raise Unavailable("the deadline was over before the work was done")
        return left_s

    # --- looking ----------------------------------------------------------------------------

    async def look(self) -> None:
        """Fetch each group's table of buckets again.

        Raises ConfigError unless the groups can serve one sharded class together, and the error of
        a group that does not answer.
        """
        await all_of(map(self._ask, self.groups))
        check_together(self.groups)

    async def _ask(self, group: ShardGroup) -> ShardGroup:
        await group.ask(self._left_s)
        return group

    async def faults(self) -> dict[int, str]:
        """What is wrong with each bucket that two groups claim, or that none holds.

        The groups answer at different moments. So they are asked twice, and only a bucket whose
        entries have not changed counts.
        """
        await self.look()
        before = [group.table.places for group in self.groups]
        await self.look()
        pairs = list(zip(before, (group.table.places for group in self.groups), strict=True))
        steady = (at for at in range(BUCKETS) if all(old[at] == new[at] for old, new in pairs))
        return {bucket: why for bucket in steady if (why := self._fault(bucket))}

    async def size_of(self, group: ShardGroup, bucket: int) -> int:
        """About how many bytes ``group`` holds of ``bucket``."""
        return group.value_in(await self._query(group, BucketSize(bucket)), int)

    def served_by(self, group: ShardGroup) -> list[int]:
        """The buckets that ``group`` serves, according to the table that was last fetched."""
        return [at for at, place in enumerate(group.table.places) if place.status == "serving"]

    def moves(self) -> list[tuple[ShardGroup, int]]:
        """The buckets that are frozen for a move, each with the group that the bucket is leaving,
        according to the tables that were last fetched.
        """
        return [
            (group, bucket)
            for group in self.groups
            for bucket, place in enumerate(group.table.places)
            if place.status == "frozen"
        ]

    def _fault(self, bucket: int) -> str:
        holder, place = newest(self.groups, bucket)
        if stale := self._stale(bucket):
            return (
                f"two groups claim bucket {bucket}: {stale[0].name} at epoch "
                f"{stale[0].table.places[bucket].epoch}, and {holder.name} has had it at epoch "
                f"{place.epoch}. That follows a restore from an older backup. See "
                "`trex shards repair`"
            )
        if place.status not in _HELD:
            return why_unserved(self.groups, bucket)
        if self._is_behind(holder, bucket):
            return (
                f"{holder.name} has bucket {bucket} at epoch {place.epoch}, but it has been at a "
                "later one. That follows a restore from an older backup. See `trex shards repair`"
            )
        return ""

    def _is_behind(self, holder: ShardGroup, bucket: int) -> bool:
        """True if the bucket's epoch at ``holder`` is too low beside those at the other groups, as
        after a restore, and must be raised.

        Otherwise the bucket's next move could look as if the bucket had arrived, and the only copy
        would be dropped.
        """
        place = holder.table.places[bucket]
        others = (group.table.places[bucket] for group in self.groups if group is not holder)
        return place.to == holder.id or any(  # moving to itself: a repair was interrupted
            other.epoch - (2 if other.status == "refused" else 0) >= place.epoch for other in others
        )

    def _stale(self, bucket: int) -> list[ShardGroup]:
        """The groups that would serve or pass on ``bucket``, although another group has a newer
        epoch.
        """
        holder, _ = newest(self.groups, bucket)
        ids = {group.id: group for group in self.groups}

        def claims(place: BucketPlace) -> bool:
            if place.status != "frozen" or place.to not in ids:
                return place.status == "serving"
            return last_step(place.epoch, ids[place.to].table.places[bucket]) != "drop"

        return [g for g in self.groups if g is not holder and claims(g.table.places[bucket])]

    # --- the commands of an admin -----------------------------------------------------------

    async def init(self) -> None:
        """Give the buckets their first owners.

        A repeated call changes nothing. Raises ``Unauthorized`` without the role admin, and
        ConfigError if a group got its buckets with other groups, or the groups' classes or service
        levels differ.
        """
        _check_admin(*self.groups)
        await self.look()
        founders = tuple(sorted(group.id for group in self.groups))
        for group in self.groups:
            if group.table.founders not in ((), founders):
                raise ConfigError(
                    f"{group.name} was given its buckets with other groups than these. To add a "
                    "group, run `trex shards balance`"
                )
        for one, other in itertools.permutations(self.groups, 2):
            self._check_class(one, other)
        for group in sorted(self.groups, key=lambda each: each.id):  # so that rivals meet early
            await self._join(group, founders)
        await self.look()

    async def balance(self) -> int:
        """Spread the buckets evenly over the groups. Returns how many were moved."""
        return await self._spread(None)

    async def drain(self, group: ShardGroup) -> int:
        """Move all buckets of ``group`` to the others.

        Returns how many were moved. Raises ConfigError if there is no other group.
        """
        if len(self.groups) < 2:
            raise ConfigError(f"name another group that can take the buckets of {group.name}")
        return await self._spread(group)

    async def cancel(self) -> int:
        """End the moves under way: undo each move, unless the bucket has arrived already.

        Returns how many were undone. A move is ended as soon as both groups of the move have
        answered. The error of another group or move is raised afterwards.
        """
        asking = [asyncio.create_task(self._ask(group)) for group in self.groups]
        answered: dict[str, ShardGroup] = {}
        errors: list[Exception] = []
        undone = 0
        try:
            for asked in asyncio.as_completed(asking):
                try:
                    group = await asked
                except TrexError as error:
                    errors.append(error)
                    continue
                check_together([*answered.values(), group])
                answered[group.id] = group
                for source, bucket in self.moves():
                    ends = {source.id, source.table.places[bucket].to}
                    if group.id in ends and ends <= answered.keys():
                        try:
                            undone += await self._undo(source, bucket)
                        except ConfigError as error:
                            errors.append(error)
        finally:
            await end_tasks(asking)
        if errors:
            raise errors[0]
        for source, bucket in self.moves():
            self._target(source, bucket)  # raises for a group that was not named
        return undone

    async def _undo(self, source: ShardGroup, bucket: int) -> bool:
        """End the move of a frozen bucket without moving data.

        Returns True if the move was undone.
        """
        place = source.table.places[bucket]
        if place.status != "frozen":
            return False
        seen = await self._refuse(source, bucket)
        return await self._end(source, bucket, place.epoch, seen) == "thaw"

    async def _refuse(self, source: ShardGroup, bucket: int) -> BucketPlace:
        """Make sure that a move is decided: unless the bucket has arrived, have the receiving group
        refuse it (step BK4).

        Returns the bucket's status and epoch at the receiving group.
        """
        target, epoch = self._target(source, bucket), source.table.places[bucket].epoch
        await self._join(target, source.table.founders)
        if last_step(epoch, target.table.places[bucket]) is None:
            await self._step(target, BucketStep("refuse", "", bucket, epoch))
        return target.table.places[bucket]

    async def successor_of(self, lost: str) -> ShardGroup:
        """The new group that would take the place of the group with the id ``lost``.

        Raises ConfigError unless that group is known but not named, and exactly one new group is
        named.
        """
        _check_admin(*self.groups)
        await self.look()
        tables = [group.table for group in self.groups]
        known = {id_ for each in tables for id_ in (*each.founders, *(p.to for p in each.places))}
        if not lost or lost not in known - {group.id for group in self.groups}:
            raise ConfigError(
                f"no group with the id {lost[:100]!r} is missing. `trex shards` shows the ids of "
                "missing groups. Leave the lost group's cluster file out"
            )
        new = [group for group in self.groups if not group.table.founders]
        if len(new) != 1:
            raise ConfigError("name exactly one new, empty group, which takes the lost one's place")
        return new[0]

    async def replace(self, lost: str) -> None:
        """Give the place of the group with the id ``lost``, which is gone for good, to a new group.

        The new group is then like the lost group restored from the time of joining, so
        :meth:`repair` must follow.
        """
        group = await self.successor_of(lost)
        founders = next(each.table.founders for each in self.groups if each.table.founders)
        await self._init(group, ShardsInit(lost, founders))

    async def repair(self) -> list[int]:
        """After a restore: keep only the newest copy of each bucket, and make an empty bucket where
        no copy is left.

        What was written to another copy is lost. Returns the repaired buckets. Raises ConfigError
        if a bucket was never given out, or a group that is not named may have a newer copy.
        """
        repaired: set[int] = set()
        while faulty := await self.faults():
            for bucket in faulty:  # first see that no newer copy can be in another group
                holder, place = newest(self.groups, bucket)
                if not place.epoch:
                    raise ConfigError(faulty[bucket])
                if place.to not in ("", holder.id):
                    self._target(holder, bucket)
            for bucket in faulty:
                await self._repair(bucket)
            repaired |= faulty.keys()
        for source, bucket in self.moves():  # what an interrupted repair has left
            holder, _ = newest(self.groups, bucket)
            if holder is not source and source.table.places[bucket].to == holder.id:
                await self._finish(source, bucket)
        return sorted(repaired)

    async def _repair(self, bucket: int) -> None:
        copies = [group for group in self.groups if group.table.places[bucket].status in _HELD]
        if not copies:
            last, _ = newest(self.groups, bucket)
            target = self._target(last, bucket)
            await self._join(target, last.table.founders)
            epoch = max(group.table.places[bucket].epoch for group in self.groups)
            await self._step(target, BucketStep("install", "", bucket, epoch))
            return
        holder, _ = newest(copies, bucket)
        while self._is_behind(holder, bucket):  # each thaw raises the bucket's epoch
            place = holder.table.places[bucket]
            if place.status == "serving":
                await self._step(holder, BucketStep("freeze", "", bucket, place.epoch, holder.id))
            elif place.status != "frozen" or (
                place.to != holder.id and (await self._refuse(holder, bucket)).status in _HELD
            ):
                return  # another mover has moved the bucket meanwhile
            else:
                await self._step(holder, BucketStep("thaw", "", bucket, place.epoch))
        for group in copies:
            if group is not holder:
                epoch = group.table.places[bucket].epoch
                await self._step(group, BucketStep("freeze", "", bucket, epoch, holder.id))
                await self._step(group, BucketStep("drop", "", bucket, epoch))

    async def _spread(self, drained: ShardGroup | None) -> int:
        if faults := await self.faults():
            raise ConfigError(faults[min(faults)])
        takers, moved = [group for group in self.groups if group is not drained], 0
        mine = Counter[int]()
        while True:  # the deadline ends this loop
            for source, bucket in self.moves():
                moved += await self._finish(source, bucket)
            served = {group: self.served_by(group) for group in self.groups}
            source = drained or max(takers, key=lambda group: len(served[group]))
            target = min(takers, key=lambda group: len(served[group]))
            if drained:  # fill one group after the other, so that each gets a range
                share = BUCKETS // len(takers)
                target = next((each for each in takers if len(served[each]) < share), target)
            if len(served[source]) > (0 if drained else len(served[target]) + 1):
                if mine[bucket := served[source][-1]] >= MOVES_MAX:
                    raise ConfigError(
                        f"another command keeps moving bucket {bucket} back to {source.name}. Wait "
                        "for its end, and repeat this one. Drain one group at a time"
                    )
                await self.freeze(source, bucket, target)
                has_moved = await self._finish(source, bucket)  # no look: a third may be down
                mine[bucket] += has_moved
                moved += has_moved
            elif sum(map(len, served.values())) == BUCKETS and not self.moves():
                return moved
            elif faults := await self.faults():
                raise ConfigError(faults[min(faults)])
            await self.look()

    # --- one move ---------------------------------------------------------------------------

    async def freeze(self, source: ShardGroup, bucket: int, target: ShardGroup) -> None:
        """Begin to move ``bucket``. Raises ConfigError if the class or service level of ``target``
        cannot take the bucket, and ``Unauthorized`` without the role admin in both groups.
        Otherwise ``source`` stops serving the bucket (BK1)."""
        self._check_class(source, target)
        _check_admin(source, target)
        await self._join(target, source.table.founders)
        epoch = source.table.places[bucket].epoch
        await self._step(source, BucketStep("freeze", "", bucket, epoch, target.id))

    async def _finish(self, source: ShardGroup, bucket: int) -> bool:
        """Complete the move of a bucket that is frozen at ``source``: send the data, and drop the
        old copy. Returns True if the bucket has moved, False if the move was ended otherwise.
        """
        if source.table.places[bucket].status != "frozen":  # another mover has ended the move
            return False
        target, epoch = self._target(source, bucket), source.table.places[bucket].epoch
        await self._join(target, source.table.founders)
        result = StepResult(target.table.places[bucket])
        while last_step(epoch, result.place) is None:
            self._check_class(source, target)
            reply = await self._query(source, BucketRead(bucket, epoch, result.received))
            if (place := moved_to(reply.body)) is not None:  # another mover has ended the move
                source.note(bucket, place)
                return False
            part: BucketPart | None = _value_of_move(source, reply, BucketPart | None)  # type: ignore[arg-type]
            if part is not None:
                assert target.report is not None
                part = msgspec.structs.replace(part, shape=target.report.shape)
                step = BucketStep("install", "", bucket, epoch, part=part)
                before, result = result, await self._install(source, target, step)
                if result == before:
                    # The target has parts of other bytes: a new leader encoded these.
                    result = StepResult(result.place)
        return await self._end(source, bucket, epoch, result.place) == "drop"

    async def _install(
        self, source: ShardGroup, target: ShardGroup, step: BucketStep
    ) -> StepResult:
        """Send a part of a bucket's data to ``target``.

        Returns the bucket's status and epoch there, and the bytes received so far. Raises Rejected
        if ``target`` refuses the part. The error names the package versions of both groups, if they
        differ.
        """
        assert source.report is not None
        assert target.report is not None
        old, new = source.report.versions, target.report.versions
        try:
            return await self._step(target, step)
        except Rejected as error:
            if not new or old == new:
                raise
            why = f"{error.detail}. {versions_in_words(old, new, target.name)}"
            raise Rejected(error.reason, f"{why}. Run the same versions in both groups") from None

    async def _end(self, source: ShardGroup, bucket: int, epoch: int, seen: BucketPlace) -> str:
        step = last_step(epoch, seen)
        assert step is not None, "the receiving group has decided"
        if self._fault(bucket) and (why := (await self.faults()).get(bucket)):
            raise ConfigError(why)  # after a restore, this may be the last copy, or an old one
        await self._step(source, BucketStep(step, "", bucket, epoch))
        return step

    def _target(self, source: ShardGroup, bucket: int) -> ShardGroup:
        to = source.table.places[bucket].to
        if to == source.id:
            raise ConfigError(
                f"the repair of bucket {bucket} was interrupted. Repeat `trex shards repair`"
            )
        for group in self.groups:
            if group.id == to:
                return group
        raise ConfigError(
            f"bucket {bucket} goes from {source.name} to a group that you did not name, with the "
            f"id {to}. {ADD_ITS_FILE}"
        )

    def _check_class(self, source: ShardGroup, target: ShardGroup) -> None:
        old, new = source.report, target.report
        assert old is not None
        assert new is not None
        if new.level < old.level:
            raise ConfigError(
                f"{target.name} is at level {new.level} of the service, and {source.name} at "
                f"{old.level}. Raise the first with `trex upgrade raise`"
            )
        shared = {new.shape, new.stable_shape} & {old.shape, old.stable_shape} - {b""}
        if new.level_known == old.level_known and not shared:
            raise ConfigError(
                f"the class {old.name} has other attributes in {target.name} than in "
                f"{source.name}. Run the same version in both"
            )

    async def _join(self, group: ShardGroup, founders: tuple[str, ...]) -> None:
        if group.table.founders:
            return
        for bucket, place in enumerate(founded(group.id, founders).places):
            if place.epoch and newest(self.groups, bucket)[1].epoch:
                raise ConfigError(
                    f"{group.name} has lost its state: it would serve bucket {bucket}, which has "
                    "moved on. Restore it from a backup that was made after `trex shards init`"
                )
        await self._init(group, ShardsInit(group.id, founders))

    async def _init(self, group: ShardGroup, request: ShardsInit) -> None:
        try:
            group.value_in(await self._submit(group, request), type(None))
        except Rejected as error:
            raise ConfigError(f"{group.name}: {error.detail}. See `trex shards`") from None
        await self._ask(group)

    async def _step(self, group: ShardGroup, step: BucketStep) -> StepResult:
        reply = await self._submit(group, msgspec.structs.replace(step, set_id=group.table.set_id))
        result = _value_of_move(group, reply, StepResult)
        group.note(step.bucket, result.place)
        size = step.part.size if step.part else 0
        done = size if result.place.epoch > step.epoch else result.received
        self._on_progress(BucketProgress(step.step, step.bucket, group, done, size))
        return result

    async def _submit(self, group: ShardGroup, request: ShardsInit | BucketStep) -> Outcome:
        try:
            return await group.driver.submit(encode_request(request), self._left_s)
        except TrexError as error:
            raise group.named(error) from None

    async def _query(self, group: ShardGroup, request: BucketRead | BucketSize) -> Answer:
        try:
            return await group.driver.query(encode_request(request), deadline_s=self._left_s)
        except TrexError as error:
            raise group.named(error) from None


def _check_admin(*groups: ShardGroup) -> None:
    """Raise ``Unauthorized`` unless the caller has the role admin in all ``groups``.

    This is checked early, so that no bucket is frozen for a move that the caller may not finish.
    """
    for group in groups:
        if (grant := grant_held_by(group.driver)).role != "admin":
            raise Unauthorized(
                f"{group.name}: {grant.name!r} has the role {grant.role}. To move buckets, it "
                "needs the role admin in each group. Name an admin's folder with --credentials"
            )


def _value_of_move(group: ShardGroup, reply: Outcome | Answer, kind: type[_T]) -> _T:
    try:
        return group.value_in(reply, kind)
    except Rejected as error:
        advice = "`trex shards cancel` undoes the move"
        raise Rejected(error.reason, f"{group.name}: {error.detail}. {advice}") from None
