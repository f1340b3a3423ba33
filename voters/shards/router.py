"""Routing the calls of a sharded service to the groups that serve their buckets.

A command goes to another group only after the result *moved*, or if it surely was not proposed. So
it is applied once, although sessions do not move with the data.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.calls import (
    BUCKETS,
    ServiceCall,
    decode_request,
    encode_request,
    moved_to,
)
from trex_paxos.core.wire.messages import Answer, Outcome
from trex_paxos.voters.driver.errors import NoQuorum, OutcomeUnknown, TrexError, Unavailable
from trex_paxos.voters.shards.groups import ShardGroup, check_together, newest, why_unserved

ASK_EVERY_S: Final = 0.05
"""Minimum time between two questions for a group's table, in seconds."""
GRACE_S: Final = 0.3
"""How long a call waits for the tables of other groups, although it knows a group that serves its
bucket: after the first answer, and when that group is silent. In seconds."""
TRY_S: Final = 1.0
"""After this many seconds without a leader, a call checks whether its bucket has moved. Each
further try takes twice as long."""


def _now_s() -> float:
    return asyncio.get_running_loop().time()


class Router:
    """Sends encoded calls as a ``Driver`` does, each to the right one of ``groups``. ``keys`` are
    those of the caller's class, if it has the class. Groups that cannot work together give
    ``ConfigError``, and a bucket that none of them serves gives ``Unavailable``."""

    def __init__(self, groups: Sequence[ShardGroup], keys: Mapping[str, str] | None = None) -> None:
        self._groups = groups
        self._keys = keys
        self._deadline_s = groups[0].driver.deadline_s
        self._asking: dict[ShardGroup, asyncio.Task[None]] = {}
        self._asked_s: dict[ShardGroup, float] = {}
        """When the newest question that has ended was asked."""
        self._errors: dict[ShardGroup, Exception] = {}
        """The errors that those questions ended with."""
        self._fault: ConfigError | None = None
        self._usable_s = float("inf")
        """From this time on, calls do not wait for the groups that have never answered."""

    async def submit(self, command: bytes, deadline_s: float | None = None) -> Outcome:
        """As ``Driver.submit``. The outcome is never *moved*."""
        reply = await self._call(command, self._ends(deadline_s), is_command=True)
        assert isinstance(reply, Outcome)
        return reply

    async def query(self, query: bytes, deadline_s: float | None = None) -> Answer | list[Answer]:
        """As ``Driver.query``. A query without a key gives the answer of each bucket, in order."""
        call, ends = _call_in(query), self._ends(deadline_s)
        if call.bucket is not None:
            return await self._answer(query, ends)
        each = (encode_request(msgspec.structs.replace(call, bucket=at)) for at in range(BUCKETS))
        tasks = [asyncio.ensure_future(self._answer(query, ends)) for query in each]
        try:
            return await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    async def resolve(self, error: OutcomeUnknown, deadline_s: float | None = None) -> Outcome:
        """As ``Driver.resolve``. If the result is *moved*, the command follows its bucket."""
        ends, (at, command) = self._ends(deadline_s), vars(error)["route"]
        group = self._groups[at]
        reply = await self._resolved(group, command, error, ends)
        if moved_to(reply.body) is None:
            return reply
        if "again" not in vars(error):  # a second resolve must not send it a second time
            vars(error)["again"] = None
            return await self._again(error, command, ends)
        raise OutcomeUnknown(error.summary, None, "it was resolved before, and sent on then")

    async def _again(self, error: OutcomeUnknown, command: bytes, ends: float) -> Outcome:
        try:
            return await self.submit(command, ends - _now_s())
        except TrexError as failure:
            if failure.retry_safe:
                del vars(error)["again"]
            raise

    def _ends(self, deadline_s: float | None) -> float:
        return _now_s() + (self._deadline_s if deadline_s is None else deadline_s)

    async def _answer(self, query: bytes, ends: float) -> Answer:
        reply = await self._call(query, ends, is_command=False)
        assert isinstance(reply, Answer)
        return reply

    async def _call(self, request: bytes, ends: float, *, is_command: bool) -> Outcome | Answer:
        bucket, try_s = _call_in(request).bucket, TRY_S
        assert bucket is not None, "each command has a key"
        while True:
            group = await self._server_of(bucket, ends)
            send = group.driver.submit if is_command else group.driver.query
            began_s = _now_s()
            given_s = try_s if ends - began_s > 2 * try_s else ends - began_s
            try:
                reply: Outcome | Answer = await send(request, deadline_s=given_s)
            except OutcomeUnknown as error:
                reply = await self._resolved(group, request, error, ends)
            except (Unavailable, NoQuorum) as error:  # it surely was not proposed
                if _now_s() - began_s < given_s / 2 or ends - _now_s() <= GRACE_S:
                    raise group.named(error) from None
                await asyncio.wait(self._ask_all(), timeout=GRACE_S)
                try_s *= 2
                continue
            if (place := moved_to(reply.body)) is None:
                return reply
            group.note(bucket, place)

    async def _resolved(
        self, group: ShardGroup, command: bytes, error: OutcomeUnknown, ends: float
    ) -> Outcome:
        try:
            return await group.driver.resolve(error, max(ends - _now_s(), 0.001))
        except OutcomeUnknown as again:
            vars(again)["route"] = self._groups.index(group), command
            raise group.named(again) from None

    async def _server_of(self, bucket: int, ends: float) -> ShardGroup:
        """The group that serves ``bucket`` at the highest epoch, as far as is known."""
        seen, since_s = None, 0.0
        while True:
            group, place = newest(self._groups, bucket)
            now_s = _now_s()
            if place.status == "serving" and self._fault is None and now_s >= self._usable_s:
                return group
            if place != seen:
                seen, since_s = place, now_s
            # An answer from before then may lack a bucket that has arrived since.
            asked = [each for each in self._groups if self._asked_s.get(each, 0.0) > since_s]
            if self._fault is not None and (asked or now_s >= ends):
                raise ConfigError(str(self._fault))
            is_lost = place.status not in ("serving", "frozen") and len(asked) == len(self._groups)
            errors = self._errors.values()
            if now_s >= ends or (is_lost and not any(getattr(e, "retry_safe", 0) for e in errors)):
                raise self._unserved(bucket)
            timeout_s = min(ends - now_s, GRACE_S)
            await asyncio.wait(self._ask_all(), timeout=timeout_s, return_when="FIRST_COMPLETED")

    def _unserved(self, bucket: int) -> Exception:
        for group in self._groups:
            if (error := self._errors.get(group)) is not None:
                return type(error)(f"no group that answers serves bucket {bucket}. {error}")
            if group not in self._asked_s:
                return Unavailable(
                    f"no group that answers serves bucket {bucket}, and {group.name} does not "
                    "answer. Check it with `trex status`. Nothing was called"
                )
        return Unavailable(f"{why_unserved(self._groups, bucket)}. Nothing was called")

    def _ask_all(self) -> list[asyncio.Task[None]]:
        """A running question to each group. It ends by its deadline, or with its driver."""
        for group in self._groups:
            if group not in self._asking or self._asking[group].done():
                self._asking[group] = asyncio.create_task(self._ask(group))
        return list(self._asking.values())

    async def _ask(self, group: ShardGroup) -> None:
        await asyncio.sleep(self._asked_s.get(group, 0.0) + ASK_EVERY_S - _now_s())
        began_s = _now_s()
        try:
            await group.ask()
            self._errors.pop(group, None)
        except (TrexError, ConfigError) as error:
            self._errors[group] = error
        self._asked_s[group] = began_s
        is_all = len(self._asked_s) == len(self._groups)
        self._usable_s = min(self._usable_s, _now_s() + (0.0 if is_all else GRACE_S))
        self._fault = next((e for e in self._errors.values() if isinstance(e, ConfigError)), None)
        try:
            check_together(self._groups, self._keys)
        except ConfigError as error:
            self._fault = error


def _call_in(request: bytes) -> ServiceCall:
    call = decode_request(request)
    assert isinstance(call, ServiceCall)
    return call
