"""Keeps the agent's members registered in the cluster.

Each member has a *holder*, which renews its lease and runs its health check. All holders share one
client.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import anyio
from msgspec.structs import replace

from trex_paxos.agent.control import (
    ENDED,
    Answer,
    failure_of,
    is_unlisted,
    read_marker,
    relist,
    unlist,
)
from trex_paxos.agent.handover import HandoverMember
from trex_paxos.agent.parts import LOG, FindCluster, Part
from trex_paxos.agent.settings import MemberSettings, MemberTable
from trex_paxos.client.api import Client, connect
from trex_paxos.client.holding.agent_holder import AgentHolder, HolderState
from trex_paxos.client.holding.health import Outcome, Result
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.request_errors import Rejected, TrexError, Unauthorized
from trex_paxos.runtime.aio.disk_calls import StalledError, ask_disk
from trex_paxos.runtime.identity.opening import found_on_disk
from trex_paxos.runtime.output.logs import log_event

CONFIRM_S: Final = 5.0
"""How long a command waits for the voters."""
RENEW_S: Final = 1.0
FIRST_CHECK_S_MAX: Final = 30.0
"""How long a reload waits for a first check. systemd gives the whole command 90 s."""


class Members:
    """Holds the ``wanted`` members, and deregisters the other ``inherited`` ones."""

    def __init__(
        self, wanted: dict[str, MemberSettings], inherited: dict[str, HandoverMember], folder: Path
    ) -> None:
        self.client: Client | None = None
        self._wanted = wanted
        self._inherited = dict(inherited)
        self._folder = folder
        self._holders: dict[str, AgentHolder] = {}
        self._has_holder = {name: anyio.Event() for name in wanted}
        self._connection = Part("client")
        self._parts = {name: Part(f"members.{name}") for name in wanted}
        ttls_ms = {each.options.join.id: each.options.ttl_ms for each in wanted.values()}
        # A lease's ttl cannot change, so a member with a new ttl is dropped too, and joins again.
        self._dropped = {
            id_: old for id_, old in inherited.items() if old.ttl_ms != ttls_ms.get(id_)
        }
        self._has_dropped = anyio.Event()
        old_digests = {each.digest for each in inherited.values()}
        self._changed = [name for name, each in wanted.items() if each.digest not in old_digests]
        """The members that are new or changed since the previous program."""
        try:
            self._keep_unlistings()
        except (OSError, ConfigError) as error:  # the agent's other work must go on
            Part("unlistings").record_failure(error)

    def _keep_unlistings(self) -> None:
        """An unlisting follows its member if the member's table gets another name."""
        old_names = {
            name: old.name
            for name, each in self._wanted.items()
            if (old := self._inherited.get(each.options.join.id)) and old.name not in ("", name)
        }
        # Two tables may have swapped their names.
        markers = {name: read_marker(self._folder, old) for name, old in old_names.items()}
        unlisted = {name: target for name, target in markers.items() if target is not None}
        for name, target in unlisted.items():
            unlist(self._folder, name, target)
        for old_name in set(old_names.values()) - unlisted.keys():
            relist(self._folder, old_name)

    async def run(self, find: FindCluster, stopping: anyio.Event) -> None:
        """Hold the members until ``stopping`` is set. Then unlist them all, and linger."""

        async def hold_all() -> None:
            found = await found_on_disk(find, CONFIRM_S)
            async with connect(*found) as client, anyio.create_task_group() as tasks:
                self.client, self._connection.error = client, ""
                for name, part in self._parts.items():
                    hold = partial(self._hold, client, name, stopping)
                    tasks.start_soon(part.run_with_retries, hold, stopping)
                await self._deregister_dropped(client)

        if self._wanted or self._dropped:
            await self._connection.run_with_retries(hold_all, stopping)

    async def _deregister_dropped(self, client: Client) -> None:
        async with anyio.create_task_group() as tasks:
            for member, old in self._dropped.items():
                options = MemberTable(member, ttl=old.ttl_ms / 1000).options(self._folder)
                tasks.start_soon(AgentHolder(client, options, old.held).deregister)
        wanted_ids = {each.options.join.id for each in self._wanted.values()}
        for member in self._dropped:
            self._inherited.pop(member, None)
            if member not in wanted_ids:
                log_event(LOG, logging.WARNING, "agent.member.removed", {"member": member})
        self._has_dropped.set()

    async def _hold(self, client: Client, name: str, stopping: anyio.Event) -> None:
        options, ring, digest = self._wanted[name]
        if options.join.id in self._dropped:
            await self._has_dropped.wait()
        marker = self._marker(name)  # first, because it may fail
        previous: HolderState | None = None
        if old := self._inherited.pop(options.join.id, None):
            previous = old.held if old.digest == digest else replace(old.held, is_changed=True)
        holder = self._holders[name] = AgentHolder(client, options, previous, ring)
        holder.set_listed(*marker)
        self._parts[name].error = ""
        self._has_holder[name].set()
        async with holder.holding(), anyio.create_task_group() as tasks:
            if previous:
                tasks.start_soon(
                    self._parts[name].run_with_retries, partial(self._check_ring, name), stopping
                )
            await stopping.wait()
            tasks.cancel_scope.cancel()

    async def _check_ring(self, name: str) -> None:
        """An inherited member does not join again, so only this check finds a wrong ring."""
        try:
            await self._holders[name].check_ring()
        except Rejected as error:
            raise ConfigError(
                f"its id does not belong to the ring {self._wanted[name].ring!r}, so it could not "
                "rejoin after a restart. Correct `ring` or `id`, and reload. See `trex ring list`"
            ) from error
        self._parts[name].error = ""

    def apply_markers(self, name: str | None) -> None:
        """Unlist and relist as the markers say. A wrong ``name`` raises :class:`ConfigError`."""
        for each in self._holders:
            self._apply_marker(each)
        if name is not None and name not in self._wanted:
            names = ", ".join(self._wanted) or "none"
            raise ConfigError(
                f"the agent's configuration has no [members.{name}]. Its members are: {names}"
            )

    def _apply_marker(self, name: str) -> None:
        self._holders[name].set_listed(*self._marker(name))

    def _marker(self, name: str) -> tuple[bool, str]:
        """Whether ``name`` is listed, and how its server has failed. Raises ``StalledError``."""
        folder = self._folder
        return ask_disk(folder, lambda: (not is_unlisted(folder, name), failure_of(folder, name)))

    def _has_ended(self, name: str) -> bool:
        return ask_disk(self._folder, partial(read_marker, self._folder, name)) == ENDED

    async def _detect_unplanned_exit(self, name: str) -> None:
        """Check the server of a unit that stops without a main process. If the server is gone
        already, its exit was not planned."""
        is_gone = not await self._holders[name].is_answering()
        with suppress(StalledError):  # the member stays unlisted, and only lacks the reason
            if is_gone and self._has_ended(name):  # unless it has restarted
                why = "it has ended, although its unit was not asked to stop"
                ask_disk(self._folder / name, partial(unlist, self._folder, name, why))
                self._apply_marker(name)

    async def confirm_unlisting(self, name: str | None) -> Answer:
        """Wait until the voters know that ``name``, or each member, is stopped."""
        names = [name] if name else list(self._wanted)
        unconfirmed = set(names)
        has_ended = name in self._holders and self._has_ended(name)

        async def confirm(each: str) -> None:
            await self._has_holder[each].wait()
            await self._holders[each].wait_unlisted()
            unconfirmed.remove(each)

        with anyio.move_on_after(CONFIRM_S):
            async with anyio.create_task_group() as tasks:
                for each in names:
                    tasks.start_soon(confirm, each)
                if name is not None and has_ended:
                    tasks.start_soon(self._detect_unplanned_exit, name)
        linger_s = max((self._wanted[each].options.linger_s for each in names), default=0)
        refusals = {
            each: error.detail if isinstance(error, Rejected) else str(error)
            for each, holder in self._holders.items()
            if isinstance(error := holder.registration.error, Rejected | Unauthorized)
        }
        return {"linger_s": linger_s, "unconfirmed": sorted(unconfirmed), "refusals": refusals}

    async def reload_result(self) -> Answer:
        """Wait until removed members are deregistered, and say which others the reload affects.
        ``trex agent reload`` then waits for ``linger_s``, so a removed server is safe to stop."""
        if self._dropped:
            with anyio.move_on_after(CONFIRM_S):
                await self._has_dropped.wait()
        timeouts_s = (self._wanted[name].options.check_timeout_s for name in self._changed)
        return {
            "linger_s": max((each.linger_s for each in self._dropped.values()), default=0),
            "changed": self._changed,
            "checks_s": min(max(timeouts_s, default=0), FIRST_CHECK_S_MAX) + CONFIRM_S,
        }

    def up(self) -> dict[str, MemberSettings]:
        """The members that have a lease, and whose checks pass."""
        held = {name: holder.export_state() for name, holder in self._holders.items()}
        return {
            name: self._wanted[name]
            for name, state in held.items()
            if state.lease and not state.down
        }

    async def end_checks(self) -> None:
        """End the running checks, and start no new ones."""
        async with anyio.create_task_group() as tasks:
            for holder in self._holders.values():
                tasks.start_soon(holder.end_checks)

    async def renew(self) -> None:
        """Renew all leases, so that the next program has a whole ttl in which to start."""
        leases = tuple(each.held.lease for each in self.for_handover().values())
        if self.client and leases:
            with suppress(TrexError):
                await self.client.driver.renew(leases, RENEW_S)

    def for_handover(self) -> dict[str, HandoverMember]:
        """The members that have a lease."""
        members = dict(self._inherited)
        for name, holder in self._holders.items():
            options, _, digest = self._wanted[name]
            if (held := holder.export_state()).lease:
                member = HandoverMember(held, digest, options.ttl_ms, options.linger_s, name)
                members[options.join.id] = member
        return members

    def unjoined(self) -> list[str]:
        """The members that are not joined, or could not join again. Any thread may call this."""
        return [name for name in self._wanted if not self._is_joined(name)]

    def _is_joined(self, name: str) -> bool:
        holder = self._holders.get(name)
        return holder is not None and holder.registration.joined and not self._parts[name].error

    def status(self) -> list[Answer]:
        """A row for each member."""
        return [self._row(name) for name in self._wanted]

    def _row(self, name: str) -> Answer:
        state, error, output = "waiting", self._connection.error or self._parts[name].error, ""
        if holder := self._holders.get(name):
            state, error = holder.state, error or str(holder.registration.error or "")
            if holder.registration.is_removed:
                state, error = "removed", f"{error} until `trex agent reload`"
            elif state == "waiting":
                error = error or "the voters have not confirmed its lease"
            result = holder.last_result or Result(Outcome.PASSED)
            if failed := ". ".join(filter(None, (holder.failure, result.error))):
                error = f"{error}. Its check also fails: {failed}" if error else failed
            output = result.output
        return {
            "name": name,
            "id": self._wanted[name].options.join.id,
            "state": state,
            # A crashed server has a marker too, but that is a failure, not an unlisting.
            "unlisted": self._marker(name) == (False, ""),
            "error": error,
            "output": output,
            "flaky": holder.flaky if holder else "",
        }
