"""The client's basic requests, which read and write keys, members and leases, and run transactions.

The client's other features, such as locks, counters and changes to rings, are built on
:class:`BaseClient`, and ``api.Client`` combines them all. Keeping the base class separate avoids
circular imports between those modules and ``api``.
"""

from __future__ import annotations

import logging
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager
from operator import attrgetter
from typing import Any, Final, Generic, Literal, TypeAlias, TypeVar

import anyio
import msgspec

from trex_paxos.client import do, when
from trex_paxos.client.driver.arguments import as_sent, check_argument, check_fields
from trex_paxos.client.driver.connection_state import ConnectionState, States, clock_s
from trex_paxos.client.driver.driver import Driver, known_grant
from trex_paxos.client.leases import LOG, HeldLease, LeaseKeeper
from trex_paxos.client.marked import keeping_marks, why_state_ends
from trex_paxos.core.metadata import commands as rows
from trex_paxos.core.metadata.commands import (
    Claim,
    ClaimList,
    ClaimPage,
    Command,
    CommandError,
    Compare,
    ConfigDelete,
    ConfigEntry,
    ConfigGet,
    ConfigList,
    ConfigPage,
    Done,
    Lease,
    LeaseExpire,
    LeaseGet,
    LeaseGrant,
    LeaseList,
    LeasePage,
    LeaseRevoke,
    ListGone,
    ListQuestion,
    Member,
    MemberGet,
    MemberJoin,
    MemberLeave,
    MemberList,
    MemberPage,
    MemberUpdate,
    NamedOwner,
    Operation,
    Placement,
    Question,
    RingMembers,
    RingOwner,
    Txn,
    TxnDone,
    Unreadable,
    cas_of,
    decode_command,
    decode_question,
    decode_reply,
    decode_result,
    encode_command,
    encode_question,
)
from trex_paxos.core.metadata.kv.commands import KvRevoke
from trex_paxos.core.metadata.rings.specs import with_advice
from trex_paxos.core.request_errors import (
    Fenced,
    OutcomeUnknown,
    Rejected,
    TooLarge,
    TrexError,
    Unauthorized,
    Unavailable,
    had_no_effect,
)
from trex_paxos.core.wire.messages import Outcome
from trex_paxos.runtime.aio.wrong_with import async_only
from trex_paxos.runtime.output.logs import log_event

T = TypeVar("T")


ReadLevel: TypeAlias = Literal["local", "linearizable"]
"""The consistency of a read. "local": as of the slot that some voter has applied. "linearizable":
includes every write that was acknowledged before the call."""

LIST_TRIES_MAX: Final = 10
"""How often a long list is started before the client gives up."""

_Page: TypeAlias = ConfigPage | MemberPage | LeasePage | ClaimPage
_PAGING: Final[dict[type, tuple[type[_Page], attrgetter[Any], attrgetter[Any]]]] = {
    ConfigList: (ConfigPage, attrgetter("entries"), attrgetter("key")),
    MemberList: (MemberPage, attrgetter("members"), attrgetter("id")),
    RingMembers: (MemberPage, attrgetter("members"), attrgetter("id")),
    LeaseList: (LeasePage, attrgetter("leases"), attrgetter("id")),
    ClaimList: (ClaimPage, attrgetter("claims"), attrgetter("name", "id")),
}
"""For each list: the type of the list's pages, a page's rows, and the ``after`` that follows a
row."""


class Rows(msgspec.Struct, Generic[T], frozen=True):
    """The result of a listing, such as :meth:`Client.list`. Iterate over it, or index ``rows``.

    ``slot`` is the position in the log as of which all the rows were read.
    """

    slot: int
    rows: tuple[T, ...]

    def __iter__(self) -> Iterator[T]:
        return iter(self.rows)

    def __len__(self) -> int:
        return len(self.rows)


class _CasOf(msgspec.Struct, frozen=True):
    """Marks the ticket of a transaction that stands in for a compare-and-set of ``key``."""

    key: str


def done(outcome: Outcome) -> Done:
    """Decode the result of a metadata command. Raises :class:`Rejected` if the state machine has
    rejected the command."""
    match _read(decode_result, outcome.body, "The command was carried out, but its result"):
        case Done() as result:
            return result
        case rows.RejectedResult(reason=reason, detail=detail, slot=slot):
            raise Rejected(reason, with_advice(detail), slot)
        case other:  # the result of a command of etcd's API
            return Done(other.slot)


class BaseClient:
    """The part of :class:`Client` that reads and writes keys, members and leases."""

    def __init__(self, driver: Driver, keeper: LeaseKeeper) -> None:
        self.driver = driver
        self._keeper = keeper

    @property
    def slot(self) -> int:
        """The highest slot that a write or a read of this client has returned."""
        return self.driver.slot

    # --- the connection ---------------------------------------------------------------------

    @property
    def state(self) -> ConnectionState:
        """The :class:`ConnectionState`: whether the leader is responding, and whether this client
        still has its session and leases.

        A new client is ``SUSPENDED``. Once you have read this property, the client checks on the
        leader every 10 seconds, even while it is idle. With the default ``[timing]`` settings, it
        notices an unresponsive leader within 12 seconds, and a broken connection immediately. A
        client that is not renewing a lease never becomes ``LOST`` merely because time passes.
        """
        self._keeper.drop_overdue()
        return self.driver.state

    def states(self) -> States:
        """Iterate over the current :attr:`state` and each later one, until the client is closed.

        A slow reader skips to the newest state, but never misses a ``LOST``. For example:

            async for state in client.states():
                if state == ConnectionState.CONNECTED:
                    break
        """
        self._keeper.drop_overdue()
        return self.driver.states()

    # --- configuration ----------------------------------------------------------------------

    async def put(
        self, key: str, value: str | bytes, *, lease: int = 0, deadline_s: float | None = None
    ) -> Done:
        """Write ``value`` at ``key``, replacing any existing value.

        The result's ``slot`` is the key's new version. For example:

            done = await client.put("flags/new-checkout", "on")
            entry = await client.get("flags/new-checkout")
            assert entry.slot == done.slot

        - ``lease``: the id of a lease (see :meth:`lease`). The key is deleted when that lease
          expires or is revoked. Without ``lease``, the key becomes permanent, even if it was
          attached to a lease before.

        Raises :class:`Rejected` with the reason ``lease_not_found`` if the lease no longer exists.
        """
        if type(key) is str and type(value) is str and not lease:  # nothing is left to check
            return done(
                await self.driver.submit(encode_command(rows.ConfigPut(key, value)), deadline_s)
            )
        return await self.execute(do.put(key, value, lease=lease), deadline_s=deadline_s)

    async def get(
        self,
        key: str,
        *,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
        deadline_s: float | None = None,
    ) -> ConfigEntry | None:
        """Return the :class:`ConfigEntry` at ``key``, or None if the key does not exist.

        The entry's ``value`` is the text, or None if the value is not valid UTF-8. Its ``raw``
        always has the bytes, and its ``slot`` is the key's version. For example:

            entry = await client.get("limits/requests-per-second")
            limit = int(entry.value) if entry else 100

        - ``read``: by default, the result includes every write that was acknowledged before the
          call. With "local" (or ``linearizable=False``), any voter responds, and the result may be
          stale.
        - ``at_least``: the result is as of this slot or a later one. Pass ``client.slot`` so that a
          local read includes your own writes.
        """
        reply, _ = await self._ask(ConfigGet(key), deadline_s, read, at_least, linearizable)
        assert reply is None or isinstance(reply, ConfigEntry), _odd(reply)
        return reply

    async def delete(self, key: str, *, deadline_s: float | None = None) -> Done:
        """Delete ``key``. For example:

            await client.put("flags/old-checkout", "on")
            await client.delete("flags/old-checkout")
            assert await client.get("flags/old-checkout") is None

        Raises :class:`Rejected` with the reason ``not_found`` if the key does not exist.
        """
        return await self.execute(ConfigDelete(key), deadline_s=deadline_s)

    async def cas(
        self,
        key: str,
        expected_slot: int,
        value: str | bytes | None,
        *,
        lease: int = 0,
        deadline_s: float | None = None,
    ) -> Done:
        """Compare and set: write ``value`` only if the version of ``key`` is ``expected_slot``.

        For example:

            written = await client.put("jobs/7", "queued")
            await client.cas("jobs/7", written.slot, "running")

            entry = await client.get("jobs/7")  # the same for a key that may have a lease
            await client.cas("jobs/7", entry.slot, "done", lease=entry.lease)

        - ``expected_slot``: the ``slot`` of the entry that you read or the write that you made.
          Pass 0 to require that the key does not exist.
        - ``value``: the new value, or None to delete the key.
        - ``lease``: as for :meth:`put`. Without it, the key becomes permanent, even if it was
          attached to a lease before.

        Raises :class:`Rejected` with the reason ``cas_failed`` if the version differs. The error's
        ``slot`` is then the actual version. The reason is ``not_found`` if you pass 0 and None for
        a key that does not exist, and ``lease_not_found`` if the lease no longer exists.
        """
        command = cas_of(key, expected_slot, value)
        if not lease or value is None:
            return await self.execute(command, deadline_s=deadline_s)
        encoded(command, encode_command, decode_command)  # a TypeError then names the parameter
        # The log's compare-and-set commands have no lease, so a transaction stands in for them.
        unchanged = when.config(key, slot=expected_slot)
        txn = Txn((unchanged,), (do.put(key, value, lease=lease),), (do.get(key),))
        return await self._as_cas(key, self.execute(txn, deadline_s=deadline_s), deadline_s)

    async def _as_cas(self, key: str, sent: Awaitable[Done], deadline_s: float | None) -> Done:
        """Wait for the transaction ``sent``, which stands in for a compare-and-set of ``key``.
        Return or raise what that command would have."""
        left_s = self._countdown(deadline_s)
        try:
            result = await sent
        except OutcomeUnknown as error:
            error.token.note = _CasOf(key)  # for resolve()
            raise
        except Rejected as error:
            if not error.detail.startswith("else[0]: "):
                detail = error.detail.removeprefix("then[0]: ")
                raise Rejected(error.reason, detail, error.slot) from None
            # The comparison failed, and the key's value is too large for a transaction's result.
            found: object = await self.get(key, deadline_s=left_s())
        else:
            assert isinstance(result, TxnDone), _odd(result)
            if result.held:
                return Done(result.slot)
            (found,) = result.results
        slot = found.slot if isinstance(found, ConfigEntry) else 0
        raise Rejected(rows.Reason.CAS_FAILED, "the key was written by another slot", slot)

    async def list(
        self,
        prefix: str = "",
        *,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
        deadline_s: float | None = None,
    ) -> Rows[ConfigEntry]:
        """Return all entries whose key starts with ``prefix``, sorted by key.

        The entries are all as of one slot, which the result's ``slot`` names, so they never show
        half of a transaction. A long list is fetched in several requests, and ``deadline_s``
        applies to each of them. For example:

            await client.put("regions/eu", "open")
            await client.put("regions/us", "closed")
            entries = await client.list("regions/")
            assert [entry.value for entry in entries] == ["open", "closed"]

        ``read``, ``at_least`` and ``linearizable`` work as for :meth:`get`.
        """
        return await self._ask_pages(ConfigList(prefix), deadline_s, read, at_least, linearizable)

    async def wait_changed(
        self,
        key: str,
        slot: int,
        *,
        table: Literal["config", "member"] = "config",
        deadline_s: float | None = None,
    ) -> int:
        """Wait until the version of ``key`` differs from ``slot``, and return the new version.

        A key's version is the slot of its last write, or 0 if the key does not exist. If the wait
        times out without a change, this returns ``slot`` instead of raising. For example:

            entry = await client.get("flags/banner")
            seen = entry.slot if entry else 0
            if await client.wait_changed("flags/banner", seen, deadline_s=1) != seen:
                print("it has changed to", await client.get("flags/banner"))

        - ``table``: pass "member" to wait for a change of the member whose id is ``key``.
        - ``deadline_s``: how long to wait. None means the client's default timeout, not an
          unlimited wait.

        Raises :class:`Unavailable` or :class:`NoQuorum` if the client has no leader when the wait
        times out, because it may then have missed a change.
        """
        return await self.driver.changed(table, key, slot, deadline_s)

    # --- members and ring -------------------------------------------------------------------

    async def join(
        self,
        member: str,
        *,
        address: str | None = None,
        zone: str | None = None,
        weight: int = 1,
        state: str = "up",
        attributes: Mapping[str, str] | None = None,
        tokens: tuple[int, ...] | None = None,
        lease: int = 0,
        deadline_s: float | None = None,
    ) -> Done:
        """Add a member with the id ``member`` to the cluster.

        Without ``lease``, the member stays until it is removed. To register a process for as long
        as it runs, use :meth:`registered` instead. For example:

            await client.join("cache-1", address="10.0.0.8:6379", zone="eu-1")
            member = await client.member("cache-1")
            assert member.address == "10.0.0.8:6379"

        - ``weight``: the member's relative share of the ring, from 1 to 128.
        - ``state``: "up", "down", "joining" or "draining". Only members that are up or down own
          ranges of the ring.
        - ``attributes``: your own labels for the member.
        - ``tokens``: the member's positions on the ring. By default, TRex chooses them.
        - ``lease``: the id of a lease. The member leaves when that lease expires or is revoked.

        Raises :class:`Rejected` with the reason ``exists`` if the id is taken, or
        ``lease_not_found`` if the lease no longer exists.
        """
        command = MemberJoin(
            member, address, zone, weight, state, dict(attributes or {}), tokens, lease
        )
        return await self.execute(command, deadline_s=deadline_s)

    async def update(
        self,
        member: str,
        *,
        address: str | None = None,
        zone: str | None = None,
        weight: int | None = None,
        state: str | None = None,
        attributes: Mapping[str, str] | None = None,
        tokens: tuple[int, ...] | None = None,
        lease: int | None = None,
        deadline_s: float | None = None,
    ) -> Done:
        """Change some of a member's fields. A field that you omit, or pass as None, stays as it is.

        ``attributes`` replaces all of the member's attributes. An empty ``address`` or ``zone``
        clears that field. For example:

            await client.join("cache-2", zone="eu-1")
            await client.update("cache-2", weight=2)
            member = await client.member("cache-2")
            assert (member.zone, member.weight) == ("eu-1", 2)

        A member with a health check or a grace period (see :meth:`registered`) keeps its ``trex.*``
        attributes. A ``state`` that you set on it lasts until you set "up". From then on, the
        member is up whenever its process is serving.

        Raises :class:`Rejected` with the reason ``not_found`` if there is no such member, or
        ``lease_not_found`` if the lease no longer exists.
        """
        given = None if attributes is None else dict(attributes)
        command = MemberUpdate(member, address, zone, weight, state, given, tokens, lease)
        if not state and (attributes, address, lease) == (None, None, None):
            return await self.execute(command, deadline_s=deadline_s)
        return await self._update_keeping_marks(command, deadline_s)

    def _countdown(self, deadline_s: float | None) -> Callable[[], float]:
        """A function that gives the seconds left of one deadline for several requests."""
        given_s = self.driver.deadline_s if deadline_s is None else deadline_s
        ends_s = anyio.current_time() + given_s
        return lambda: ends_s - anyio.current_time()

    async def _update_keeping_marks(self, command: MemberUpdate, deadline_s: float | None) -> Done:
        encoded(command, encode_command, decode_command)
        command = as_sent(command, MemberUpdate)  # its fields are compared with the member's
        left_s = self._countdown(deadline_s)
        while True:  # until the deadline, at which a request raises
            try:
                found = await self.member(command.id, deadline_s=left_s())
            except Unauthorized:
                found = None  # the write says which right is missing
            if found is None or (update := keeping_marks(found, command)) is None:
                return await self.execute(command, deadline_s=left_s())
            unchanged = when.member(found.id, slot=found.updated_slot)
            result = await self.txn(compare=[unchanged], then=[update], deadline_s=left_s())
            if result.held:
                return Done(result.slot)

    async def drain(
        self, member: str, *, undo: bool = False, deadline_s: float | None = None
    ) -> Done:
        """Hand the keys that ``member`` owns to the other members, until you pass ``undo=True``.

        This logs a warning if restarting the member's process will undo the drain, because the
        member has no grace period. For example:

            await client.join("cache-3")
            await client.drain("cache-3")
            member = await client.member("cache-3")
            assert member.state == "draining"
            await client.drain("cache-3", undo=True)

        Raises :class:`Rejected` with the reason ``not_found`` if there is no such member.
        """
        left_s = self._countdown(deadline_s)
        found = await self.member(member, deadline_s=left_s())
        if undo and found and found.state != "draining":
            return Done(self.slot)
        result = await self.update(member, state="up" if undo else "draining", deadline_s=left_s())
        if not undo and found and (why := why_state_ends(found)):
            fields: dict[str, object] = {"member": member, "why": why}
            log_event(LOG, logging.WARNING, "client.member.drain_not_kept", fields)
        return result

    async def leave(self, member: str, *, deadline_s: float | None = None) -> Done:
        """Remove a member. Raises Rejected with the reason not_found if there is no such member."""
        return await self.execute(MemberLeave(member), deadline_s=deadline_s)

    async def member(
        self,
        member: str,
        *,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
        deadline_s: float | None = None,
    ) -> Member | None:
        """The member with this id, or None if there is none."""
        reply, _ = await self._ask(MemberGet(member), deadline_s, read, at_least, linearizable)
        assert reply is None or isinstance(reply, Member), _odd(reply)
        return reply

    async def members(
        self,
        *,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
        deadline_s: float | None = None,
        ring: str | None = None,
    ) -> Rows[Member]:
        """Return the members, sorted by id. For example:

            for member in await client.members():
                print(member.id, member.state, member.address)

        - ``ring``: return only the members of this ring, where "" is the default ring. None returns
          the members of all rings.
        - ``read``, ``at_least``, ``linearizable``: as for :meth:`get`.

        Raises :class:`Rejected` with the reason ``not_found`` if there is no such ring.
        """
        if ring is not None:
            question = RingMembers(ring)
            return await self._ask_pages(question, deadline_s, read, at_least, linearizable)
        return await self._ask_pages(MemberList(), deadline_s, read, at_least, linearizable)

    async def owner(
        self,
        key: str,
        *,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
        deadline_s: float | None = None,
        ring: str = "",
    ) -> Placement:
        """Look up which members own ``key`` on the ring.

        The result's ``replicas`` has the owners' ids, with the first owner first, and its ``token``
        is the key's hash. Each call is a request to a voter, whereas :meth:`Listener.pick` looks up
        a key in memory. For example:

            await client.join("cache-4")
            placement = await client.owner("user:42")
            print("the first owner is", placement.replicas[0])

        - ``ring``: the name of the ring. The default ring's name is "".
        - ``read``, ``at_least``, ``linearizable``: as for :meth:`get`.

        Raises :class:`Rejected` with the reason ``not_found`` if there is no such ring.
        """
        question = RingOwner(key) if ring == "" else NamedOwner(ring, key)
        reply, _ = await self._ask(question, deadline_s, read, at_least, linearizable)
        if reply is None:
            raise unknown_ring(ring)
        assert isinstance(reply, Placement), _odd(reply)
        return reply

    # --- leases -----------------------------------------------------------------------------

    async def grant(self, ttl_ms: int, *, deadline_s: float | None = None) -> Done:
        """Create a lease that expires after ``ttl_ms`` milliseconds unless it is renewed.

        The result's ``slot`` is the lease's id. The client does not renew this lease automatically:
        for that, use :meth:`lease`. For example:

            granted = await client.grant(ttl_ms=60_000)
            await client.put("banner", "Back in a minute", lease=granted.slot)
        """
        return await self.execute(LeaseGrant(ttl_ms), deadline_s=deadline_s)

    async def revoke(self, lease: int, *, deadline_s: float | None = None) -> Done:
        """End the lease with this id now, and remove the keys, members and locks attached to it.

        Raises :class:`Rejected` with the reason ``lease_not_found`` if the lease no longer exists.
        If your certificate may write only under certain prefixes, raises :class:`Unauthorized` when
        the lease holds anything outside them.
        """
        if not (prefixes := (await known_grant(self.driver, deadline_s)).prefixes):
            return await self.execute(LeaseRevoke(lease), deadline_s=deadline_s)
        try:
            return await revoke_within(self, lease, prefixes, deadline_s)
        except Rejected as error:
            # The command is well formed, so a leader can have "refused" the command only because of
            # the feature level.
            refusals = rows.Reason.DENIED, rows.Reason.LEVEL, rows.Reason.MALFORMED, "refused"
            if error.reason not in refusals:
                raise
            raise Unauthorized(
                f"Lease {lease} was not revoked. Your certificate may revoke a lease only if "
                f"everything on it has a name that begins with {', '.join(map(repr, prefixes))}. "
                "That needs feature level 4, and level 5 if it holds members or locks. Let it "
                "expire"
            ) from error

    async def renew(
        self, leases: tuple[int, ...], *, deadline_s: float | None = None
    ) -> tuple[int, ...]:
        """Renew the leases with these ids once, and return the ids of those that still exist."""
        return await self.driver.renew(leases, deadline_s)

    async def lease_info(self, lease: int, *, deadline_s: float | None = None) -> Lease | None:
        """The lease with this id, or None if the lease has ended or never existed."""
        reply, _ = await self._ask(LeaseGet(lease), deadline_s)
        assert reply is None or isinstance(reply, Lease), _odd(reply)
        return reply

    async def leases(self, *, deadline_s: float | None = None) -> Rows[Lease]:
        """All leases, sorted by id."""
        return await self._ask_pages(LeaseList(), deadline_s)

    @async_only
    @asynccontextmanager
    async def lease(
        self, ttl_ms: int, *, deadline_s: float | None = None
    ) -> AsyncIterator[HeldLease]:
        """Create a lease, keep renewing it during the ``async with`` block, and then revoke it.

        Keys and members that you attach to the lease are removed with it. If the block raises, or
        no voter can be reached when it exits, the lease is left to expire instead of being revoked.

        Losing the lease does not cancel the block. Check the lease's ``held``, or wait for its
        ``lost`` event. After the block, ``held`` is false. For example:

            async with client.lease(ttl_ms=10_000) as lease:
                await client.put("workers/b", "busy", lease=lease.id)
                assert lease.held
            assert await client.get("workers/b") is None

        - ``ttl_ms``: how long the lease lasts without a renewal.
        - ``deadline_s``: the timeout for creating the lease, and for revoking it.

        Raises ``ValueError`` if ``ttl_ms`` is too short.
        """
        self._keeper.check_ttl(ttl_ms)
        sent_s = clock_s()
        granted = await self.grant(ttl_ms, deadline_s=deadline_s)
        async with self.keep_alive(granted.slot, ttl_ms, sent_s) as held:
            yield held
        if not held.lost.is_set():
            try:
                await self.revoke(held.id, deadline_s=deadline_s)
            except TrexError:
                return

    @async_only
    @asynccontextmanager
    async def keep_alive(
        self, lease: int, ttl_ms: int, sent_s: float | None = None
    ) -> AsyncIterator[HeldLease]:
        """Keep renewing an existing lease during the ``async with`` block.

        Unlike :meth:`lease`, this does not revoke the lease afterwards. For example:

            granted = await client.grant(ttl_ms=10_000)
            async with client.keep_alive(granted.slot, ttl_ms=10_000) as lease:
                assert lease.held

        - ``ttl_ms``: the time to live that the lease was granted with.
        - ``sent_s``: the value of TRex's ``clock_s()`` from just before you requested the grant. If
          you omit it, the client first renews the lease, and uses the lease's real time to live if
          that is shorter than ``ttl_ms``. A time in the future, such as one from ``time.time()``,
          counts as omitted.

        Raises :class:`Fenced` if that first renewal finds that the lease no longer exists.
        """
        check_argument("lease", lease, int)  # or the task that renews all leases would fail
        if sent_s is None or not sent_s <= clock_s():
            sent_s = clock_s()
            if lease not in await self.driver.renew((lease,)):
                raise Fenced(f"lease {lease} does not exist any more. Grant a new one")
            if (granted := await self.lease_info(lease)) is not None:
                ttl_ms = min(ttl_ms, granted.ttl_ms)
        async with self._keeper.keep(lease, ttl_ms, sent_s, logs_loss=True) as held:
            yield held

    # --- locks and elections ----------------------------------------------------------------

    async def locks(self, prefix: str = "", *, deadline_s: float | None = None) -> Rows[Claim]:
        """Return the holders and waiters of the locks and semaphores whose names start with
        ``prefix``.

        The result has one :class:`Claim` for each holder or waiter. It is sorted by name, and then
        in the order in which they get the lock. A holder's ``token`` is its fencing token, and a
        waiter's is 0. For example:

            for claim in await client.locks():
                print(claim.name, "is held by" if claim.token else "is awaited by", claim.value)
        """
        return await self._ask_pages(ClaimList("lock", prefix), deadline_s)

    async def elections(self, prefix: str = "", *, deadline_s: float | None = None) -> Rows[Claim]:
        """Return the leaders and candidates of the elections whose names start with ``prefix``.

        The result has one :class:`Claim` for each, with the ``value`` that was passed to
        :meth:`election`. It is sorted by name. Within an election, the leader comes first, and then
        the waiting candidates in order. The leader's ``token`` is its fencing token, and a waiting
        candidate's is 0. For example:

            leaders = {claim.name: claim.value for claim in await client.elections() if claim.token}
        """
        return await self._ask_pages(ClaimList("election", prefix), deadline_s)

    # --- transactions -----------------------------------------------------------------------

    async def txn(
        self,
        *,
        compare: Iterable[Compare] = (),
        then: Iterable[Operation] = (),
        otherwise: Iterable[Operation] = (),
        deadline_s: float | None = None,
    ) -> TxnDone:
        """Run a transaction: apply ``then`` if all conditions in ``compare`` are true, and
        ``otherwise`` if not.

        The whole transaction is atomic and takes one slot. Each operation sees the effects of those
        before it. Build conditions with ``when``, and operations with ``do``.

        A false condition does not raise an error, so check the result's ``held``, which is true if
        ``then`` ran. Its ``results`` has one item for each operation that ran. For example:

            from trex_paxos.voters import do, when

            result = await client.txn(
                compare=[when.config("jobs/8/owner", exists=False)],
                then=[do.put("jobs/8/owner", "web-1")],
                otherwise=[do.get("jobs/8/owner")],
            )
            owner = "web-1" if result.held else result.results[0].value

        Raises :class:`Rejected` if any operation that is to run is rejected. Nothing is then
        applied, and the error's ``detail`` identifies the operation.
        """
        command = Txn(tuple(compare), tuple(then), tuple(otherwise))
        for name, parts, kinds, module in (
            ("compare", command.compare, Compare, "when"),
            ("then", command.then, Operation, "do"),
            ("otherwise", command.otherwise, Operation, "do"),
        ):
            for at, part in enumerate(parts):
                if not isinstance(part, kinds):
                    made = f"made by trex_paxos.voters.{module}"
                    raise TypeError(f"{name}[{at}] must be {made}, not {part!r:.100}")
        result = await self.execute(command, deadline_s=deadline_s)
        assert isinstance(result, TxnDone), _odd(result)
        return result

    # --- anything ---------------------------------------------------------------------------

    async def execute(self, command: Command, *, deadline_s: float | None = None) -> Done:
        """Send a write that you have built as a command object, and return the result.

        Raises :class:`Rejected` if the command is rejected, and ``TypeError`` for an argument of
        the wrong type.
        """
        data = encoded(command, encode_command, decode_command)
        branches = (command.then, command.otherwise) if isinstance(command, Txn) else ((command,),)
        revoked = [_revoked(branch) for branch in branches]
        if not any(revoked):
            return done(await self.driver.submit(data, deadline_s))
        return await self._revoking(data, revoked, deadline_s)

    async def _revoking(
        self, data: bytes, revoked: Sequence[set[int]], deadline_s: float | None
    ) -> Done:
        """Replicate the encoded command ``data``, and return the result. ``revoked`` has the leases
        that each branch of the command ends. This client counts those leases as lost, unless the
        command surely has not ended them."""
        with self._keeper.revoking(revoked[0] | revoked[-1]) as ended:
            try:
                result = done(await self.driver.submit(data, deadline_s))
            except TrexError as error:
                is_gone = isinstance(error, Rejected) and error.reason == "lease_not_found"
                is_refused = isinstance(error, Rejected | Unauthorized | TooLarge)
                if had_no_effect(error) or (is_refused and (len(revoked) > 1 or not is_gone)):
                    ended.clear()
                raise
            if isinstance(result, TxnDone):
                ended.intersection_update(revoked[0 if result.held else 1])
            return result

    async def resolve(self, error: OutcomeUnknown, *, deadline_s: float | None = None) -> Done:
        """Wait for the result of a write that raised :class:`OutcomeUnknown`.

        Use this instead of repeating the write, which could apply it twice. Call it on the client
        that sent the write. For example:

            try:
                done = await client.put("orders/17", "paid")
            except OutcomeUnknown as error:
                done = await client.resolve(error, deadline_s=60)

        Raises :class:`Rejected` if the write was rejected, and :class:`OutcomeUnknown` again if its
        result is still unknown.
        """

        async def result() -> Done:
            return done(await self.driver.resolve(error, deadline_s))

        if isinstance(note := error.token and error.token.note, _CasOf):
            return await self._as_cas(note.key, result(), deadline_s)
        return await result()

    async def _ask(
        self,
        question: Question,
        deadline_s: float | None,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
    ) -> tuple[rows.Reply, int]:
        """Ask ``question``. Returns the answer, and the slot as of which the answer was given. That
        slot is ``at_least`` or higher. The read is local if ``read`` or ``linearizable`` says so.
        Raises Rejected with the reason malformed if the voter cannot decode the question."""
        if read not in ("local", "linearizable"):
            raise ValueError(f'read must be "local" or "linearizable", not {read!r}')
        data = encoded(question, encode_question, decode_question)
        sure = linearizable and read == "linearizable"
        answer = await self.driver.query(data, sure, deadline_s, at_least)
        reply = _read(decode_reply, answer.body, "The answer")
        if isinstance(reply, Unreadable):
            raise Rejected("malformed", reply.detail)
        return reply, answer.slot

    async def _ask_pages(
        self,
        question: ListQuestion,
        deadline_s: float | None,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
    ) -> Rows[Any]:
        """Ask ``question`` page by page, as :meth:`_ask` does, and return all rows as of the slot
        of the first page. Starts again if the voter that answers does not have that slot's state.
        """
        kind, rows_of, cursor_of = _PAGING[type(question)]
        for _ in range(LIST_TRIES_MAX):
            found: list[Any] = []
            asked, slot = msgspec.structs.replace(question, at=0), at_least
            while True:
                # The slot changes between pages only at a voter of 0.13.0, which ignores `at`.
                page, slot = await self._ask(asked, deadline_s, read, slot, linearizable)
                if isinstance(page, ListGone):
                    break
                if page is None and isinstance(question, RingMembers):
                    raise unknown_ring(question.ring)
                assert isinstance(page, kind), _odd(page)
                found.extend(rows_of(page))
                if not page.more:
                    return Rows(slot, tuple(found))
                asked = msgspec.structs.replace(question, after=cursor_of(found[-1]), at=slot)
        raise Unavailable(
            f"the list was interrupted {LIST_TRIES_MAX} times: the voter that answered no longer "
            "had the state of the first page. Try again, or list fewer rows. `trex status` shows "
            "whether the leader keeps changing"
        )


async def revoke_within(
    client: BaseClient, lease: int, prefixes: tuple[str, ...], deadline_s: float | None = None
) -> Done:
    """End ``lease``, if the lease holds only names that begin with ``prefixes``. Otherwise raises
    Rejected with the reason denied, or lease_not_found if the lease is gone."""
    ends_s = clock_s() + (client.driver.deadline_s if deadline_s is None else deadline_s)
    if (found := await client.lease_info(lease, deadline_s=deadline_s)) is None:
        with keeper_of(client).revoking((lease,)):
            raise Rejected(rows.Reason.LEASE_NOT_FOUND, "no such lease")
    # The state machine checks in the same slot that the lease holds nothing else.
    data = encode_command(KvRevoke(found.etcd_id, prefixes))
    return await client._revoking(data, [{lease}], ends_s - clock_s())  # noqa: SLF001


def keeper_of(client: BaseClient) -> LeaseKeeper:
    """The object that renews the leases of ``client``."""
    return client._keeper  # noqa: SLF001 - not part of the public class


def unknown_ring(name: str) -> Rejected:
    """The error for a ring that does not exist."""
    # Not imported at the top: the module loads the ring, which would slow every command's start.
    from trex_paxos.core.metadata.rings.specs import no_ring

    return Rejected(rows.Reason.NOT_FOUND, no_ring(name))


def _revoked(commands: Iterable[object]) -> set[int]:
    """The leases that ``commands`` end."""
    return {each.lease for each in commands if isinstance(each, LeaseRevoke | LeaseExpire)}


def encoded(message: T, encode: Callable[[T], bytes], decode: Callable[[bytes], object]) -> bytes:
    """Encode ``message``, and check with ``decode`` that the bytes can be read back. Raises
    ``TypeError`` or ``OverflowError``, naming the argument, if no voter could decode them."""
    try:
        data = encode(message)
        decode(data)
    except TypeError, OverflowError, CommandError:
        if isinstance(message, Txn):
            for part in (*message.compare, *message.then, *message.otherwise):
                check_fields(part)
        check_fields(message)
        raise
    return data


def _read(decode: Callable[[bytes], T], data: bytes, what: str) -> T:
    """Decode ``data``. If the data uses a feature level that this program does not support, raises
    a :class:`TrexError` whose message begins with ``what``."""
    try:
        return decode(data)
    except CommandError as error:
        raise TrexError(
            f"{what} can only be read by a newer version of TRex. Upgrade it on this machine"
        ) from error


def _odd(reply: object) -> str:
    return f"an answer of another kind was expected, not a {type(reply).__name__}"
