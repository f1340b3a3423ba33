"""The client of the metadata service.

Use ``async with connect(cluster) as client`` in an asyncio program, and ``with
connect_blocking(cluster) as client`` in one with threads. Every result has the slot in which it was
done. Every call takes a deadline in seconds. A call that fails raises a
:class:`~trex_paxos.voters.TrexError`, which says whether it is safe to repeat it. Reads are
linearizable unless you ask for a faster one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, TypeAlias, TypeVar, get_type_hints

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
    Operation,
    Placement,
    Question,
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
from trex_paxos.core.wire.messages import Eras, Outcome, Status
from trex_paxos.runtime.aio.own_task import in_own_task
from trex_paxos.runtime.cluster_file import ADMIN, ClusterSource, find_cluster
from trex_paxos.voters import do
from trex_paxos.voters.client.change_voters import CHANGE_S, Copied, change_voters
from trex_paxos.voters.client.leases import HeldLease, LeaseKeeper
from trex_paxos.voters.client.locks import TTL_MS, HeldClaim, hold
from trex_paxos.voters.client.recipes import Barrier, Counter
from trex_paxos.voters.client.wait_applied import wait_applied
from trex_paxos.voters.driver.connection_state import ConnectionState, States, clock_s
from trex_paxos.voters.driver.driver import DEADLINE_S, IN_FLIGHT_MAX, Driver
from trex_paxos.voters.driver.errors import (
    Fenced,
    OutcomeUnknown,
    Rejected,
    TrexError,
)

if TYPE_CHECKING:
    from trex_paxos.voters.client.plans import Plans

T = TypeVar("T")


ReadLevel: TypeAlias = Literal["local", "linearizable"]
"""As of what some voter has applied, or with every write that was acknowledged before the call."""

_Page: TypeAlias = ConfigPage | MemberPage | LeasePage | ClaimPage
_PAGING: Final[dict[type, tuple[type[_Page], attrgetter[Any], attrgetter[Any]]]] = {
    ConfigList: (ConfigPage, attrgetter("entries"), attrgetter("key")),
    MemberList: (MemberPage, attrgetter("members"), attrgetter("id")),
    LeaseList: (LeasePage, attrgetter("leases"), attrgetter("id")),
    ClaimList: (ClaimPage, attrgetter("claims"), attrgetter("name", "id")),
}
"""For each list: the type of its pages, a page's rows, and the ``after`` that follows a row."""


class Rows(msgspec.Struct, Generic[T], frozen=True):
    """The rows of a list as of ``slot``; a list longer than a page is read page by page, and
    ``slot`` is the one of the last."""

    slot: int
    rows: tuple[T, ...]

    def __iter__(self) -> Iterator[T]:
        return iter(self.rows)

    def __len__(self) -> int:
        return len(self.rows)


def done(outcome: Outcome) -> Done:
    """What the metadata service made of a command. Raises :class:`Rejected`."""
    match _read(decode_result, outcome.body, "The command was carried out, but its result"):
        case Done() as result:
            return result
        case rows.RejectedResult(reason=reason, detail=detail, slot=slot):
            raise Rejected(reason, detail, slot)


class Client:
    """The metadata service. Made by :func:`connect`.

    Every method raises Unavailable or NoQuorum (both: surely not done) and Rejected (with a
    reason). Writes also raise OutcomeUnknown (see :meth:`resolve`) and TooLarge.

    With ``read="local"`` any voter answers, as of what it has applied, and the leader is spared
    (``linearizable=False`` says the same). With ``at_least`` the answer is as of that slot or a
    later one: :attr:`slot` of this client, so that it sees its own writes and never goes back, or
    of another that has told it.
    """

    def __init__(self, driver: Driver, keeper: LeaseKeeper) -> None:
        self.driver = driver
        self._keeper = keeper

    @property
    def slot(self) -> int:
        """The newest slot that a write of this client had, or that a read was as of."""
        return self.driver.slot

    # --- the connection ---------------------------------------------------------------------

    @property
    def state(self) -> ConnectionState:
        """Whether the leader answers, and what this client held is still there. From the first time
        on that it is asked for, the client also watches the leader while it is idle."""
        self._keeper.drop_overdue()
        return self.driver.state

    def states(self) -> States:
        """The present state, and then each newer one, until the client is closed. Who is slow gets
        the newest, and misses no LOST."""
        self._keeper.drop_overdue()
        return self.driver.states()

    # --- configuration ----------------------------------------------------------------------

    async def put(
        self, key: str, value: str | bytes, *, lease: int = 0, deadline_s: float | None = None
    ) -> Done:
        """Write ``value`` at ``key``; with ``lease`` the key goes when that ends. Rejected:
        lease_not_found."""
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
        """The entry of ``key`` (its ``slot`` is its version), or None. A value that is not text in
        UTF-8 has ``value`` None; ``raw`` has the bytes of any."""
        reply, _ = await self._ask(ConfigGet(key), deadline_s, read, at_least, linearizable)
        assert reply is None or isinstance(reply, ConfigEntry), _odd(reply)
        return reply

    async def delete(self, key: str, *, deadline_s: float | None = None) -> Done:
        """Remove ``key``. Rejected: not_found."""
        return await self.execute(ConfigDelete(key), deadline_s=deadline_s)

    async def cas(
        self,
        key: str,
        expected_slot: int,
        value: str | bytes | None,
        *,
        deadline_s: float | None = None,
    ) -> Done:
        """Write ``value`` (None: remove the key) if the version of ``key`` is ``expected_slot`` (0:
        if it is absent). Rejected: cas_failed, whose ``slot`` is the version found; not_found if it
        is to be removed and is absent as expected."""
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
        """All entries whose key begins with ``prefix``, by key."""
        return await self._ask_pages(ConfigList(prefix), deadline_s, read, at_least, linearizable)

    async def wait_changed(
        self,
        key: str,
        slot: int,
        *,
        table: Literal["config", "member"] = "config",
        deadline_s: float | None = None,
    ) -> int:
        """Wait until the version of ``key`` is not ``slot`` any more, and return it; 0 stands for a
        key that is absent. At the deadline, return ``slot``. ``table``: "config", or "member" for
        the id of a member."""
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
        """A member joins; with ``lease`` it leaves when that ends. Rejected: exists,
        lease_not_found."""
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
        """Change what is not None of a member; ``attributes`` replaces all of them, an empty
        ``address`` or ``zone`` removes it. Rejected: not_found, lease_not_found."""
        given = None if attributes is None else dict(attributes)
        command = MemberUpdate(member, address, zone, weight, state, given, tokens, lease)
        return await self.execute(command, deadline_s=deadline_s)

    async def leave(self, member: str, *, deadline_s: float | None = None) -> Done:
        """A member leaves. Rejected: not_found."""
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
        """One member, or None."""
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
    ) -> Rows[Member]:
        """All members, by id."""
        return await self._ask_pages(MemberList(), deadline_s, read, at_least, linearizable)

    async def owner(
        self,
        key: str,
        *,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
        deadline_s: float | None = None,
    ) -> Placement:
        """The members that hold ``key`` on the ring, the owner first, and its token."""
        reply, _ = await self._ask(RingOwner(key), deadline_s, read, at_least, linearizable)
        assert isinstance(reply, Placement), _odd(reply)
        return reply

    @property
    def plans(self) -> Plans:
        """Changes of the ring in steps, so that data can move before its owners change."""
        from trex_paxos.voters.client.plans import Plans

        return Plans(self)

    async def wait_applied(
        self,
        slot: int,
        where: Mapping[str, object] | None = None,
        *,
        deadline_s: float | None = None,
    ) -> None:
        """Wait until all members that live and match ``where`` have applied ``slot``. The names in
        ``where`` are those of attributes or fields. A member that is down, or leaves meanwhile, is
        not waited for. Its listener, which has its name, says how far it is.

        Raises Behind at the deadline (None: there is none)."""
        await wait_applied(self, slot, where, deadline_s=deadline_s)

    # --- leases -----------------------------------------------------------------------------

    async def grant(self, ttl_ms: int, *, deadline_s: float | None = None) -> Done:
        """Grant a lease. The slot of the result is its id. It is not renewed: see :meth:`lease`."""
        return await self.execute(LeaseGrant(ttl_ms), deadline_s=deadline_s)

    async def revoke(self, lease: int, *, deadline_s: float | None = None) -> Done:
        """End a lease now; its members leave. Rejected: lease_not_found."""
        return await self.execute(LeaseRevoke(lease), deadline_s=deadline_s)

    async def renew(
        self, leases: tuple[int, ...], *, deadline_s: float | None = None
    ) -> tuple[int, ...]:
        """Renew leases once; returns those that are alive."""
        return await self.driver.renew(leases, deadline_s)

    async def lease_info(self, lease: int, *, deadline_s: float | None = None) -> Lease | None:
        """One lease, or None."""
        reply, _ = await self._ask(LeaseGet(lease), deadline_s)
        assert reply is None or isinstance(reply, Lease), _odd(reply)
        return reply

    async def leases(self, *, deadline_s: float | None = None) -> Rows[Lease]:
        """All leases, by name."""
        return await self._ask_pages(LeaseList(), deadline_s)

    @asynccontextmanager
    async def lease(
        self, ttl_ms: int, *, deadline_s: float | None = None
    ) -> AsyncIterator[HeldLease]:
        """Hold a lease for the block: it is renewed meanwhile and revoked at the end. If the block
        raises, or no voter can be reached then, it expires. Check ``held`` or wait for ``lost``."""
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
        """Renew an existing lease for the block. ``sent_s`` is ``keeper.clock_s()`` just before it
        was granted; without it, it is renewed now. Raises Fenced if it is gone."""
        if sent_s is None:
            sent_s = clock_s()
            if lease not in await self.driver.renew((lease,)):
                raise Fenced(f"lease {lease} does not exist any more. Grant a new one")
        async with self._keeper.keep(lease, ttl_ms, sent_s) as held:
            yield held

    # --- locks and elections ----------------------------------------------------------------

    def lock(
        self, name: str, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """Hold the lock ``name`` for the block. Who waits is served in the order of the requests.

        ``deadline_s`` bounds the wait (None: as long as it takes; 0: do not wait for others): then
        NotGranted. If the lock is lost, the block is cancelled and ends with Fenced. It is free
        again ``ttl_ms`` after its holder died."""
        return hold(self, self._keeper, "lock", name, ttl_ms=ttl_ms, deadline_s=deadline_s)

    write_lock = lock

    def read_lock(
        self, name: str, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """As :meth:`lock`, but all who ask for a read lock hold it together; a :meth:`write_lock`
        of that name excludes them."""
        return hold(
            self, self._keeper, "lock", name, shared=True, ttl_ms=ttl_ms, deadline_s=deadline_s
        )

    def semaphore(
        self, name: str, permits: int, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """As :meth:`lock`, for ``permits`` holders at once. All must name the same number."""
        return hold(
            self, self._keeper, "lock", name, permits=permits, ttl_ms=ttl_ms, deadline_s=deadline_s
        )

    def election(
        self,
        name: str,
        value: str = "",
        *,
        ttl_ms: int = TTL_MS,
        deadline_s: float | None = None,
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """Stand for the election ``name``, and lead for the block. Otherwise as :meth:`lock`.
        ``value`` is what :meth:`elections` shows to others, such as an address."""
        return hold(
            self, self._keeper, "election", name, value=value, ttl_ms=ttl_ms, deadline_s=deadline_s
        )

    def barrier(self, name: str, *, ttl_ms: int = TTL_MS) -> Barrier:
        """``async with`` closes the barrier ``name`` for the block; its ``wait()`` waits until it
        is open."""
        return Barrier(self, name, ttl_ms)

    def counter(self, name: str) -> Counter:
        """The whole number at the configuration key ``name``: its ``add()`` and ``value()``."""
        return Counter(self, name)

    async def locks(self, prefix: str = "", *, deadline_s: float | None = None) -> Rows[Claim]:
        """Who holds, or waits for, the locks and semaphores whose name begins with ``prefix``: by
        name, in the order in which they are served. ``token`` is 0 for who waits."""
        return await self._ask_pages(ClaimList("lock", prefix), deadline_s)

    async def elections(self, prefix: str = "", *, deadline_s: float | None = None) -> Rows[Claim]:
        """As :meth:`locks`, for elections: who leads comes first."""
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
        """Do ``then`` if all of ``compare`` hold, else ``otherwise``: in one slot, all or nothing.

        Comparisons are made by the functions of ``trex_paxos.voters.when``, operations by those of
        ``trex_paxos.voters.do``. An operation sees what those before it did. The result says
        whether the comparisons ``held``, and has one of ``results`` for each operation done. If an
        operation would be rejected, none is done: Rejected, whose ``detail`` names it.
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
        """Replicate any command of the metadata service. Raises ``TypeError`` for an argument of
        the wrong type."""
        data = _encoded(command, encode_command, decode_command)
        return done(await self.driver.submit(data, deadline_s))

    async def resolve(self, error: OutcomeUnknown, *, deadline_s: float | None = None) -> Done:
        """The one result of a command after OutcomeUnknown. Raises ``error`` again if it is still
        unknown."""
        return done(await self.driver.resolve(error, deadline_s))

    async def status(self, voter: int, *, deadline_s: float | None = None) -> Status:
        """What one voter reports."""
        return await self.driver.status(voter, deadline_s)

    async def hand_over(self, to: int = 0, *, deadline_s: float | None = None) -> int:
        """Hand leadership to voter ``to`` (0: the most up to date). Returns the leader."""
        return await self.driver.hand_over(to, deadline_s)

    async def raise_level(self, level: int = 0, *, deadline_s: float | None = None) -> int:
        """Raise the feature level of the cluster to ``level`` (0: the highest that the leader
        knows). Returns the level it has then. Rejected: somebody could not follow; it says who."""
        return await self.driver.raise_level(level, deadline_s)

    async def change_voters(
        self,
        *,
        add: Iterable[str] = (),
        remove: Iterable[int] = (),
        copied: Callable[[Copied], None] | None = None,
        deadline_s: float = CHANGE_S,
    ) -> Eras:
        """Have the voters at ``add`` come (``HOST:PORT``, their client ports) and those of
        ``remove`` go, all at once; see
        :func:`trex_paxos.voters.client.change_voters.change_voters`. Returns who votes:
        ``now.voters`` are their ids."""
        return await change_voters(self.driver, add, remove, copied, deadline_s)

    async def _ask(
        self,
        question: Question,
        deadline_s: float | None,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
    ) -> tuple[rows.Reply, int]:
        """The answer, and the slot that it is as of."""
        if read not in ("local", "linearizable"):
            raise ValueError(f'read is "local" or "linearizable", not {read!r}')
        data = _encoded(question, encode_question, decode_question)
        sure = linearizable and read == "linearizable"
        answer = await self.driver.query(data, sure, deadline_s, at_least)
        reply = _read(decode_reply, answer.body, "The answer")
        if isinstance(reply, Unreadable):
            raise Rejected("malformed", reply.detail)
        return reply, answer.slot

    async def _ask_pages(
        self,
        question: ConfigList | MemberList | LeaseList | ClaimList,
        deadline_s: float | None,
        read: ReadLevel = "linearizable",
        at_least: int = 0,
        linearizable: bool = True,
    ) -> Rows[Any]:
        """The rows of all pages. Each page is at least as new as the one before it."""
        kind, rows_of, cursor_of = _PAGING[type(question)]
        found: list[Any] = []
        while True:
            page, at_least = await self._ask(question, deadline_s, read, at_least, linearizable)
            assert isinstance(page, kind), _odd(page)
            found.extend(rows_of(page))
            if not page.more:
                return Rows(at_least, tuple(found))
            question = msgspec.structs.replace(question, after=cursor_of(rows_of(page)[-1]))


def _encoded(message: T, encode: Callable[[T], bytes], decode: Callable[[bytes], object]) -> bytes:
    """``message``, encoded. Raises ``TypeError``, with the name of the argument, for what no voter
    could read."""
    data = encode(message)
    try:
        decode(data)
    except CommandError:
        if isinstance(message, Txn):
            for part in (*message.compare, *message.then, *message.otherwise):
                _check_types(part)
        _check_types(message)
        raise
    return data


def _read(decode: Callable[[bytes], T], data: bytes, what: str) -> T:
    """What ``data`` says. Raises :class:`TrexError`, which begins with ``what``, for the words of a
    feature level that this program does not know."""
    try:
        return decode(data)
    except CommandError as error:
        raise TrexError(
            f"{what} can only be read by a newer version of TRex. Upgrade it on this machine"
        ) from error


def _check_types(message: object) -> None:
    for name, kind in get_type_hints(type(message)).items():
        value = getattr(message, name)
        try:
            msgspec.convert(value, kind)
        except msgspec.ValidationError:
            argument = "member" if name == "id" else name
            wanted = getattr(kind, "__name__", kind) if isinstance(kind, type) else kind
            raise TypeError(f"{argument} must be {wanted}, not {value!r:.100}") from None


def _odd(reply: object) -> str:
    return f"an answer of another kind was expected, not a {type(reply).__name__}"


@in_own_task
async def connect(
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    *,
    deadline_s: float = DEADLINE_S,
    in_flight_max: int = IN_FLIGHT_MAX,
) -> AsyncIterator[Client]:
    """A client of ``cluster``: what ``read_cluster`` returned, a configuration, the path of a
    cluster file, or None for the one that TREX_CONFIG names. ``credentials`` is the folder of its
    certificate; without it, the one that TREX_CREDENTIALS names, or ``credentials/admin`` beside
    the cluster file. Raises ConfigError; a cluster that is down is noticed at the first call.
    """
    cluster, folder = find_cluster(cluster, credentials, ADMIN)
    driver = Driver(cluster, folder, deadline_s, in_flight_max)
    keeper = LeaseKeeper(driver)
    async with driver.opened(keeper.run):
        yield Client(driver, keeper)
