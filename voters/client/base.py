"""The requests of the metadata service: keys, members, leases and transactions.

Locks, recipes, rings, plans and partitions are built on :class:`BaseClient`, and ``api.Client``
combines them all. Keeping the base class separate avoids circular imports between those modules and
``api``.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from operator import attrgetter
from typing import Any, Final, Generic, Literal, TypeAlias, TypeVar

import anyio
import msgspec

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
    had_no_effect,
)
from trex_paxos.core.wire.messages import Outcome
from trex_paxos.runtime.logs import log_event
from trex_paxos.voters import do, when
from trex_paxos.voters.client.leases import LOG, HeldLease, LeaseKeeper
from trex_paxos.voters.client.marked import keeping_marks, why_state_ends
from trex_paxos.voters.driver.arguments import as_sent, check_argument, check_fields
from trex_paxos.voters.driver.connection_state import ConnectionState, States, clock_s
from trex_paxos.voters.driver.driver import Driver, known_grant

T = TypeVar("T")


ReadLevel: TypeAlias = Literal["local", "linearizable"]
"""The consistency of a read. "local": as of the slot that some voter has applied. "linearizable":
includes every write that was acknowledged before the call."""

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
    """The rows of a list, as of ``slot``. A long list is read page by page; then ``slot`` is the
    slot of the last page."""

    slot: int
    rows: tuple[T, ...]

    def __iter__(self) -> Iterator[T]:
        return iter(self.rows)

    def __len__(self) -> int:
        return len(self.rows)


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
        """Whether the leader answers, and whether this client still has its session and leases.
        Once this property has been read, the client also watches the leader while idle.

        The client then asks the leader every 10 seconds. With the default ``[timing]``, the client
        notices a silent leader within 12 seconds, and a broken connection at once. A new client is
        SUSPENDED. A client that keeps no lease never becomes LOST through time alone."""
        self._keeper.drop_overdue()
        return self.driver.state

    def states(self) -> States:
        """The current state, and then each new state, until the client is closed. A slow reader
        gets the newest state, but never misses a LOST."""
        self._keeper.drop_overdue()
        return self.driver.states()

    # --- configuration ----------------------------------------------------------------------

    async def put(
        self, key: str, value: str | bytes, *, lease: int = 0, deadline_s: float | None = None
    ) -> Done:
        """Write ``value`` at ``key``. With ``lease``, the key is deleted when that lease ends.
        Without ``lease``, the key is permanent, even if it was attached to a lease before.
        Raises Rejected with the reason lease_not_found if the lease is gone."""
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
        """The entry of ``key``, or None if the key is absent. The entry's ``slot`` is the key's
        version. If the value is not UTF-8 text, ``value`` is None. ``raw`` always has the bytes."""
        reply, _ = await self._ask(ConfigGet(key), deadline_s, read, at_least, linearizable)
        assert reply is None or isinstance(reply, ConfigEntry), _odd(reply)
        return reply

    async def delete(self, key: str, *, deadline_s: float | None = None) -> Done:
        """Remove ``key``. Raises Rejected with the reason not_found if the key is absent."""
        return await self.execute(ConfigDelete(key), deadline_s=deadline_s)

    async def cas(
        self,
        key: str,
        expected_slot: int,
        value: str | bytes | None,
        *,
        deadline_s: float | None = None,
    ) -> Done:
        """Compare and set: write ``value`` (None: remove the key) if the version of ``key`` is
        ``expected_slot`` (0: if the key is absent). Otherwise raises Rejected with the reason
        cas_failed, whose ``slot`` is the version found. The reason is not_found if the key is to be
        removed and is absent as expected.

        The write detaches the key from its lease, so the key no longer expires. To keep the lease,
        use a transaction that passes the lease again, and check the result's ``held``:

            result = await client.txn(
                compare=[when.config(key, slot=expected_slot)],
                then=[do.put(key, value, lease=lease_id)],
            )
        """
        return await self.execute(cas_of(key, expected_slot, value), deadline_s=deadline_s)

    async def list(
        self,
        prefix: str = "",
        *,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
        deadline_s: float | None = None,
    ) -> Rows[ConfigEntry]:
        """All entries whose key begins with ``prefix``, sorted by key.

        A long list is fetched in several requests. If keys change meanwhile, the result can mix
        older and newer values.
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
        """Wait until the version of ``key`` differs from ``slot``, and return the new version (0:
        the key is absent). At the deadline, return ``slot``. With ``table="member"``, ``key`` is
        the id of a member. If the key is absent now, pass 0 as ``slot``."""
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
        """Add a member. With ``lease``, the member leaves when that lease ends. Raises Rejected
        with the reason exists or lease_not_found."""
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
        """Change the fields of a member that are not given as None. ``attributes`` replaces all
        attributes. An empty ``address`` or ``zone`` removes that field. Raises Rejected with the
        reason not_found or lease_not_found.

        A member with a check or a grace time keeps its attributes ``trex.*``. Its ``state`` lasts
        until you set "up", after which the member is up whenever its process serves."""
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
        """Give the keys of ``member`` to the others, until a call with ``undo``. Logs a warning if
        a restart will undo the drain, because the member has no grace time. Raises Rejected with
        the reason not_found."""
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
        """All members, or the members of one ``ring`` ("": the default ring), sorted by id. Raises
        Rejected with the reason not_found for an unknown ring."""
        if ring is not None:
            with _without_rings(ring):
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
        """The owners of ``key`` on the ring, beginning with the first owner, and the key's token.
        ``ring`` is the name of a named ring. Raises Rejected with the reason not_found for an
        unknown ring."""
        question = RingOwner(key) if ring == "" else NamedOwner(ring, key)
        reply = None
        with _without_rings(ring):
            reply, _ = await self._ask(question, deadline_s, read, at_least, linearizable)
        if reply is None:
            raise unknown_ring(ring)
        assert isinstance(reply, Placement), _odd(reply)
        return reply

    # --- leases -----------------------------------------------------------------------------

    async def grant(self, ttl_ms: int, *, deadline_s: float | None = None) -> Done:
        """Grant a lease. The slot of the result is the lease's id. The lease is not renewed: see
        :meth:`lease`."""
        return await self.execute(LeaseGrant(ttl_ms), deadline_s=deadline_s)

    async def revoke(self, lease: int, *, deadline_s: float | None = None) -> Done:
        """End a lease now. The members on the lease leave. Raises Rejected with the reason
        lease_not_found if the lease is gone. A writer with prefixes gets Unauthorized if the lease
        holds anything outside those prefixes."""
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
        """Renew leases once. Returns the leases that are alive."""
        return await self.driver.renew(leases, deadline_s)

    async def lease_info(self, lease: int, *, deadline_s: float | None = None) -> Lease | None:
        """The lease with this id, or None if the lease has ended or never existed."""
        reply, _ = await self._ask(LeaseGet(lease), deadline_s)
        assert reply is None or isinstance(reply, Lease), _odd(reply)
        return reply

    async def leases(self, *, deadline_s: float | None = None) -> Rows[Lease]:
        """All leases, sorted by id."""
        return await self._ask_pages(LeaseList(), deadline_s)

    @asynccontextmanager
    async def lease(
        self, ttl_ms: int, *, deadline_s: float | None = None
    ) -> AsyncIterator[HeldLease]:
        """Hold a lease for the block. The lease is renewed meanwhile and revoked at the end. If the
        block raises, or no voter can be reached at the end, the lease is left to expire. Check
        ``held`` or wait for ``lost``. After the block, ``held`` is false."""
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

    @asynccontextmanager
    async def keep_alive(
        self, lease: int, ttl_ms: int, sent_s: float | None = None
    ) -> AsyncIterator[HeldLease]:
        """Renew an existing lease for the block. ``sent_s`` is ``clock_s()`` from just before the
        grant was requested. Without ``sent_s``, the lease is renewed first, and the lease's own
        time to live applies if that is shorter than ``ttl_ms``. Raises Fenced if the lease is
        gone. A ``sent_s`` in the future, such as one from ``time.time()``, is ignored."""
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
        """The holders and waiters of the locks and semaphores whose name begins with ``prefix``.
        Sorted by name, then in the order in which they are served. A waiter's ``token`` is 0."""
        return await self._ask_pages(ClaimList("lock", prefix), deadline_s)

    async def elections(self, prefix: str = "", *, deadline_s: float | None = None) -> Rows[Claim]:
        """As :meth:`locks`, for elections. The leader comes first."""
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
        """Run ``then`` if all of ``compare`` hold, otherwise ``otherwise``: atomically, in one
        slot.

        Build comparisons with the functions of ``trex_paxos.voters.when``, and operations with
        those of ``trex_paxos.voters.do``. An operation sees the effects of the earlier operations.
        In the result, ``held`` is True if the comparisons held, and ``results`` has an item for
        each operation that ran. If any operation would be rejected, none is applied: this raises
        Rejected, whose ``detail`` names the operation.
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
        """Replicate any command of the metadata service, and return the result. Raises Rejected if
        the command is rejected, and ``TypeError`` for an argument of the wrong type."""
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
        """Wait for the result of a command after OutcomeUnknown. Raises OutcomeUnknown again if the
        result is still unknown."""
        return done(await self.driver.resolve(error, deadline_s))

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
        question: ConfigList | MemberList | RingMembers | LeaseList | ClaimList,
        deadline_s: float | None,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
    ) -> Rows[Any]:
        """Ask ``question`` page by page, as :meth:`_ask` does, and return all rows with the slot of
        the last page. Each page is at least as new as the previous page."""
        kind, rows_of, cursor_of = _PAGING[type(question)]
        found: list[Any] = []
        while True:
            page, at_least = await self._ask(question, deadline_s, read, at_least, linearizable)
            if page is None and isinstance(question, RingMembers):
                raise unknown_ring(question.ring)
            assert isinstance(page, kind), _odd(page)
            found.extend(rows_of(page))
            if not page.more:
                return Rows(at_least, tuple(found))
            question = msgspec.structs.replace(question, after=cursor_of(rows_of(page)[-1]))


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


@contextmanager
def _without_rings(name: str) -> Iterator[None]:
    """A context manager around a query about the ring ``name``. A voter that is too old for the
    query has only the default ring. So the block then ends quietly for the default ring, and raises
    not_found for any other."""
    try:
        yield
    except Rejected as error:
        if error.reason != "malformed":
            raise
        if name:
            raise unknown_ring(name) from error


def _revoked(commands: Iterable[object]) -> set[int]:
    """The leases that ``commands`` end."""
    return {each.lease for each in commands if isinstance(each, LeaseRevoke | LeaseExpire)}


def encoded(message: T, encode: Callable[[T], bytes], decode: Callable[[bytes], object]) -> bytes:
    """Encode ``message``, and check with ``decode`` that the bytes can be read back. Raises
    ``TypeError``, naming the argument, if no voter could decode the message."""
    try:
        data = encode(message)
        decode(data)
    except (TypeError, CommandError):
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
