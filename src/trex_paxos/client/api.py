"""Defines :class:`Client`, which reads and writes a cluster's keys, members, leases and locks.

Use ``async with connect(cluster) as client`` in an asyncio program, and
``with connect_blocking(cluster) as client`` in a threaded one. Every result carries its slot. Every
call takes a deadline in seconds. A call that fails raises a :class:`~trex_paxos.voters.TrexError`,
whose ``retry_safe`` shows whether the call is safe to repeat. Reads are linearizable unless you ask
for a faster kind.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from trex_paxos.add_ons import AddOnModule
from trex_paxos.client.base import BaseClient, encoded
from trex_paxos.client.change_voters import CHANGE_S, Copied, change_voters
from trex_paxos.client.driver.arguments import as_sent
from trex_paxos.client.driver.driver import DEADLINE_S, IN_FLIGHT_MAX, Driver, contact_of
from trex_paxos.client.driver.own_certificate import once_valid
from trex_paxos.client.leases import LeaseKeeper
from trex_paxos.client.locks import TTL_MS, HeldClaim, hold
from trex_paxos.client.marked import (
    CHECK_FAILURES,
    CHECK_INTERVAL_S,
    CHECK_TIMEOUT_S,
    LINGER_S,
)
from trex_paxos.core.machine import METADATA
from trex_paxos.core.metadata.commands import (
    MemberJoin,
    decode_command,
    encode_command,
)
from trex_paxos.core.wire.messages import Eras, Status
from trex_paxos.runtime.aio.own_task import in_own_task, named
from trex_paxos.runtime.identity.cluster_file import ADMIN, ClusterSource, find_cluster
from trex_paxos.runtime.identity.opening import found_on_disk

if TYPE_CHECKING:
    from trex_paxos.client.crowd_waits import CrowdedStart
    from trex_paxos.client.plans.api import Plans
    from trex_paxos.client.recipes import Barrier, Counter
    from trex_paxos.client.registration import Callback, OnEvent, Registration
    from trex_paxos.client.rings import Rings
    from trex_paxos.client.watch.addresses import Via
    from trex_paxos.client.watch.watches import PrefixWatch
    from trex_paxos.partitions.client import groups
    from trex_paxos.partitions.client.groups import Partitions
else:
    groups = AddOnModule("partitions.client.groups")


class Client(BaseClient):
    """A client that reads and writes a cluster's keys, members, leases and locks.

    Open it with :func:`connect`. It belongs to the event loop that opened it, but its block may
    begin in one task and end in another. In a notebook, enter the block with an ``AsyncExitStack``,
    and close the stack in the last cell.

    Many methods share these parameters:

    - ``deadline_s``: the call's timeout in seconds. Unless the method says otherwise, None means
      the ``deadline_s`` that you passed to :func:`connect`. A distant or busy cluster needs only a
      longer timeout: a client's first write takes up to eight round trips.
    - ``read``: by default, a read includes every write that was acknowledged before the call. With
      ``read="local"`` (or ``linearizable=False``), any voter responds from the state that it has
      applied so far. That takes load off the leader, but the result may be stale.
    - ``at_least``: the result is as of this slot (position in the log) or a later one. Pass this
      client's :attr:`slot` to read your own writes and never go back in time, or pass a slot that
      you got from another client.

    A value is a ``str``, or ``bytes`` from feature level 3 on. Bytes that are valid UTF-8 are
    stored as text.

    Any request can raise :class:`Unavailable` or :class:`NoQuorum`, which both mean that it was not
    applied, or :class:`Rejected`, which has a ``reason``. A write can also raise :class:`TooLarge`,
    or :class:`OutcomeUnknown` if it may have been applied (see :meth:`resolve`).
    """

    # --- locks and recipes -----------------------------------------------------------------

    def lock(
        self, name: str, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """Acquire a cluster-wide lock, and hold it until the ``async with`` block exits.

        Waiters acquire the lock in the order of their requests. The lock is not reentrant: a nested
        block for the same name waits for the outer block, even on the same client.

        If the lock is lost, the block is cancelled and raises :class:`Fenced`. A paused process
        notices the loss late, and the lock's lease can expire while the block is still stopping. So
        pass the fencing token to the resource that you are protecting (see :class:`TokenGuard`).
        For example:

            async with client.lock("nightly-report", deadline_s=30) as lock:
                print("writing the report with fencing token", lock.token)

        - ``ttl_ms``: about how long the lock stays taken after this process dies. It takes longer
          if the voters elect a new leader meanwhile.
        - ``deadline_s``: how long to wait for the lock. None waits indefinitely, and 0 does not
          wait for other holders.

        Raises :class:`NotGranted` if the wait times out.
        """
        block = hold(self, self._keeper, "lock", name, ttl_ms=ttl_ms, deadline_s=deadline_s)
        return named("lock", block)

    write_lock = lock

    def read_lock(
        self, name: str, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """Acquire a lock that other readers can hold too, until the ``async with`` block exits.

        A :meth:`lock` (also called :meth:`write_lock`) of the same name excludes all readers. The
        parameters and errors are those of :meth:`lock`, and losing the lock cancels the block.
        For example:

            async with client.read_lock("schema"):
                print("no writer holds the lock, but other readers may")
        """
        block = hold(
            self, self._keeper, "lock", name, shared=True, ttl_ms=ttl_ms, deadline_s=deadline_s
        )
        return named("read_lock", block)

    def semaphore(
        self, name: str, permits: int, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """Acquire one of ``permits`` permits, and hold it until the ``async with`` block exits.

        All clients must pass the same ``permits`` for a name. The other parameters and the errors
        are those of :meth:`lock`, and losing the permit cancels the block. For example:

            async with client.semaphore("backups", permits=3):
                print("at most three backups hold a permit at a time")
        """
        block = hold(
            self, self._keeper, "lock", name, permits=permits, ttl_ms=ttl_ms, deadline_s=deadline_s
        )
        return named("semaphore", block)

    def election(
        self,
        name: str,
        value: str = "",
        *,
        ttl_ms: int = TTL_MS,
        deadline_s: float | None = None,
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """Wait to win the election ``name``, and lead until the ``async with`` block exits.

        An election works like a :meth:`lock`, with the same ``ttl_ms``, ``deadline_s`` and errors.
        If this client loses the leadership, the block is cancelled and raises :class:`Fenced`.
        For example:

            async with client.election("scheduler", "10.0.0.7:8000"):
                claims = await client.elections("scheduler")  # this matches names by prefix
                leaders = {claim.name: claim.value for claim in claims if claim.token}
                assert leaders["scheduler"] == "10.0.0.7:8000"

        - ``value``: text that other clients can read with :meth:`elections`, such as your address.
        """
        block = hold(
            self, self._keeper, "election", name, value=value, ttl_ms=ttl_ms, deadline_s=deadline_s
        )
        return named("election", block)

    def barrier(self, name: str, *, ttl_ms: int = TTL_MS) -> Barrier:
        """Return the barrier ``name``, which makes other clients wait while you keep it closed.

        The barrier is closed while any client is inside an ``async with`` block on it. Its
        ``wait()`` returns once it is open. For example:

            async with client.barrier("migration"):
                print("migrating, while other clients wait")

            await client.barrier("migration").wait(deadline_s=30)  # in the other clients

        - ``ttl_ms``: about how long the barrier stays closed after this process dies, as for
          :meth:`lock`.
        """
        from trex_paxos.client.recipes import Barrier  # few programs need recipes

        return Barrier(self, name, partial(self.read_lock, name, ttl_ms=ttl_ms))

    def counter(self, name: str) -> Counter:
        """Return the shared integer counter that is stored at the key ``name``.

        The counter is 0 while the key does not exist. For example:

            invoices = client.counter("invoices/last-number")
            number = await invoices.add(1)
            assert await invoices.value() >= number
        """
        from trex_paxos.client.recipes import Counter  # few programs need recipes

        return Counter(self, name)

    @property
    def partitions(self) -> Partitions:
        """Shares work among workers, so that each partition of the work has one owner."""
        return groups.Partitions(self, self._keeper)

    # --- members and ring ------------------------------------------------------------------

    def registered(
        self,
        member: str,
        *,
        ttl_ms: int = TTL_MS,
        address: str | None = None,
        zone: str | None = None,
        weight: int = 1,
        state: str = "up",
        attributes: Mapping[str, str] | None = None,
        tokens: tuple[int, ...] | None = None,
        on_joined: Callback | None = None,
        on_lost: Callback | None = None,
        deadline_s: float | None = None,
        check: str | Callable[[], object] | None = None,
        check_interval_s: float = CHECK_INTERVAL_S,
        check_timeout_s: float = CHECK_TIMEOUT_S,
        check_failures: int = CHECK_FAILURES,
        strict: bool = False,
        grace_s: float | None = None,
        linger_s: float = LINGER_S,
        wait: bool = True,
        _on_event: OnEvent | None = None,  # for TRex's own commands
        _start: CrowdedStart | None = None,
    ) -> AbstractAsyncContextManager[Registration]:
        """Register this process as a member, and keep it registered until the block exits.

        The member joins on a lease that the client renews, and joins again whenever that lease is
        lost. It does not rejoin if another client removes it. Unlike a lock's block, this block is
        never cancelled. For example:

            async with client.registered("api-1", address="10.0.0.7:8000"):
                member = await client.member("api-1")
                assert member.state == "up"

        - ``member``, ``address``, ``zone``, ``weight``, ``state``, ``attributes``, ``tokens``: the
          member's id and fields, as for :meth:`join`.
        - ``ttl_ms``: the time to live of the member's lease.
        - ``on_joined``, ``on_lost``: called with the :class:`Registration`, and may be async.
          ``on_joined`` runs after each join. ``on_lost`` is described below.
        - ``deadline_s``: how long to wait for the first join. If the id is attached to another
          lease, the default is to wait as long as that lease needs to expire.
        - ``check``: a health check. The member is up only while it passes. Pass a URL (``http``,
          ``https`` or ``tcp``) or a function. A function fails by raising, or by returning a false
          value other than None.
        - ``check_interval_s``, ``check_timeout_s``, ``check_failures``: how often a check starts,
          how long it may take, and how many failures in a row mark the member as down.
        - ``strict``: normally, a member that fails its check may still get requests if most of its
          ring is down. A strict member gets none once its check has marked it as down. Use this if
          requests must not reach a server that fails the check, such as a database that is no
          longer the primary. It requires ``check``, and cannot be combined with ``grace_s``.
        - ``grace_s``: how long the member stays in the cluster, marked as down, after its process
          has stopped. Without this, the member leaves when the block exits.

        Passing ``check`` or ``grace_s`` changes how the block starts and exits:

        - The block starts without waiting for the check. With ``wait=False``, it does not wait for
          the join either.
        - On exit, the block calls :meth:`Registration.unlist`, which marks the member as down and
          waits ``linger_s`` seconds for routers to notice. A cancelled block skips that wait.

        The same two options decide when ``on_lost`` runs:

        - If you pass neither, ``on_lost`` runs when the lease is lost. It also runs when another
          client removes the member, or detaches the member from the lease. The next join waits
          until ``on_lost`` has returned.
        - If you pass either, ``on_lost`` runs whenever requests that belong to this member may have
          been routed to other members, which could make its cache stale. That happens when the
          lease expires, the check fails, or the member is drained. Unresponsive voters alone do not
          trigger ``on_lost``. The member stays down until ``on_lost`` has returned. If ``on_lost``
          raises, it is called again.

        Raises :class:`Rejected` with the reason ``exists`` if the id stays taken, and
        ``ValueError`` if ``ttl_ms`` is too short or the options conflict.
        """
        # Not imported at the top: the modules load the rules of nodes and plans, which would slow
        # every command's start.
        from trex_paxos.client.holding import checks, health, holder, plain
        from trex_paxos.client.holding.options import Options

        join = MemberJoin(member, address, zone, weight, state, dict(attributes or {}), tokens)
        encoded(join, encode_command, decode_command)
        # The fields are compared with those that the voters report, where an enum has become text.
        join = replace(as_sent(join, MemberJoin), id=member)
        options = Options(
            join=join,
            ttl_ms=ttl_ms,
            checker=None if check is None else checks.Checker(check, check_timeout_s, address),
            check_interval_s=check_interval_s,
            check_timeout_s=check_timeout_s,
            rules=health.Rules(check_failures, strict),
            grace_s=grace_s,
            linger_s=linger_s,
            wait=wait,
            deadline_s=deadline_s,
            on_joined=on_joined,
            on_lost=on_lost,
            on_event=_on_event,
            start=_start,
        )
        registered = plain.registered if options.is_plain else holder.registered
        return registered(self, self._keeper, options)

    @property
    def rings(self) -> Rings:
        """The methods that create, list and delete named rings. See :class:`Rings`."""
        from trex_paxos.client.rings import Rings

        return Rings(self)

    @property
    def plans(self) -> Plans:
        """The methods that change a ring step by step, so that data can move before its owners
        change. See :class:`Plans`."""
        from trex_paxos.client.plans.api import Plans

        return Plans(self)

    async def wait_applied(
        self,
        slot: int,
        where: Mapping[str, object] | None = None,
        *,
        deadline_s: float | None = None,
        ring: str | None = None,
    ) -> None:
        """Wait until the listeners of all live members have applied ``slot``.

        Use this to learn that a write has reached your servers. A member's progress is reported by
        the listener that has the member's id as its name. The wait skips members that are down or
        that leave meanwhile, and data store nodes that connect over HTTP. A node that is returning
        from an outage counts as live.

        - ``where``: wait only for members whose attributes or fields have these values, such as
          ``{"zone": "eu-1"}``.
        - ``ring``: wait only for the members of this ring.
        - ``deadline_s``: how long to wait. None waits indefinitely.

        Raises :class:`Behind` if the wait times out.
        """
        from trex_paxos.client.wait_applied import wait_applied  # as in registered()

        await wait_applied(self, slot, where, deadline_s=deadline_s, ring=ring)

    # --- watches ---------------------------------------------------------------------------

    def watch(
        self,
        prefix: str = "",
        *,
        via: Via = None,
        since: int | None = None,
        kind: str | None = None,
        progress: bool = False,
        deadline_s: float | None = None,
    ) -> PrefixWatch:
        """Stream the changes under ``prefix`` from a listener that runs elsewhere.

        The watch connects to the listener's HTTP or etcd port. If the port uses TLS, the watch
        presents this client's certificate, which can have any role. ``async with`` waits until the
        watch has started. For example:

            async with client.watch("billing/") as watch:
                await client.put("billing/rate", "5")
                async for delivery in watch:
                    print(delivery)
                    break

        - ``via``: the port's address, such as ``https://HOST:PORT``, or several addresses to fail
          over between. Defaults to the environment variable TREX_VIA.
        - ``since``: deliver the changes after this slot. None starts from now. 0 always works: if
          the first slots are no longer kept, one :class:`Reset` delivers the whole state.
        - ``kind``: deliver only changes of this kind: "config" (keys), "member", "lease" or "claim"
          (locks and elections).
        - ``progress``: also yield :class:`Progress` whenever the watch has caught up.
        - ``deadline_s``: how long the watch may go without a working port. The default is the
          client's timeout until the watch has started, and a minute after that.

        The watch yields the same events as :meth:`Listener.changes`. :class:`PrefixWatch` has the
        details.

        Entering or reading the watch raises :class:`Unavailable` after ``deadline_s``,
        :class:`Unauthorized` if the certificate is rejected, and :class:`ConfigError` if none of
        the addresses is usable. It raises :class:`CompactedError` if ``since`` is above 0 and the
        changes after it are already gone when the watch starts. A later gap is delivered as a
        :class:`Reset` or a :class:`Lagged` instead.
        """
        from trex_paxos.client.watch.watches import watch_of

        return watch_of(self.driver, prefix, via, since, kind, progress, deadline_s)

    # --- the voters ------------------------------------------------------------------------

    async def status(self, voter: int, *, deadline_s: float | None = None) -> Status:
        """Return the status of the voter with this id. Raises :class:`Unavailable` if it does not
        respond."""
        return await self.driver.status(voter, deadline_s)

    async def hand_over(self, to: int = 0, *, deadline_s: float | None = None) -> int:
        """Transfer the leadership to the voter with the id ``to``, and return the new leader's id.

        With ``to=0``, the leader chooses its successor.

        Raises :class:`Rejected` if the leadership does not move, and :class:`OutcomeUnknown` if it
        may still move.
        """
        return await self.driver.hand_over(to, deadline_s)

    async def raise_level(self, level: int = 0, *, deadline_s: float | None = None) -> int:
        """Raise the cluster's feature level to ``level``, and return the resulting level.

        With ``level=0``, this chooses the highest level that a voter supports, and also raises the
        level of the cluster's service, if it has one.

        Raises :class:`Rejected` if any voters or listeners are too old. The message lists them.
        """
        return await self.driver.raise_level(level, deadline_s)

    async def change_voters(
        self,
        *,
        add: Iterable[str] = (),
        remove: Iterable[int] = (),
        copied: Callable[[Copied], None] | None = None,
        deadline_s: float = CHANGE_S,
        go_back: bool = False,
    ) -> Eras:
        """Add and remove voters in a single change.

        Returns the new :class:`Eras`, whose ``now.voters`` has the ids of the voters. After
        ``trex-voter recover``, adding a majority puts the dormant recovery to use, which cannot be
        undone.

        - ``add``: the ``HOST:PORT`` address of each new voter's client port.
        - ``remove``: the ids of the voters to remove. A voter that is both added and removed moves
          to another disk or machine.
        - ``copied``: called with each new voter's progress.
        - ``deadline_s``: the longest time to wait without any progress.
        - ``go_back``: accept a recovery that was made with ``--go-back``, which discards every
          later write. All other checks still apply.

        Raises :class:`ConfigError`, :class:`Rejected` (whose message says what to do first),
        :class:`Unavailable` or :class:`NoQuorum`. Raises :class:`OutcomeUnknown` if the change may
        still happen.
        """
        return await change_voters(self.driver, add, remove, copied, deadline_s, go_back=go_back)


@in_own_task
async def connect(
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    *,
    deadline_s: float = DEADLINE_S,
    in_flight_max: int = IN_FLIGHT_MAX,
) -> AsyncIterator[Client]:
    """Open a :class:`Client`, which reads and writes a cluster's keys, members, leases and locks.

    Use it with ``async with``. In a program without asyncio, use :func:`connect_blocking`.
    For example:

        async with connect() as client:
            await client.put("flags/dark-mode", "on")
            entry = await client.get("flags/dark-mode")
            assert entry.value == "on"

    - ``cluster``: the path of a cluster file, a :class:`ClusterConfig`, or the result of
      :func:`read_cluster`. Defaults to the file in the environment variable TREX_CONFIG.
    - ``credentials``: the directory that holds the client's certificate. Defaults to
      TREX_CREDENTIALS, or else to ``credentials/admin`` next to the cluster file.
    - ``deadline_s``: the default timeout of a request, in seconds. It does not limit open-ended
      waits, such as those of ``lock`` and ``wait_applied``.
    - ``in_flight_max``: how many writes, and separately how many reads, may be waiting for a
      response. Further calls wait their turn.

    Raises :class:`ConfigError` if the cluster file or the credentials cannot be used. Opening
    succeeds even if the cluster is down: you find out at the first call. Opening also succeeds if
    the cluster runs your own :class:`Machine`, but all calls except the administrative ones then
    raise :class:`Rejected`.
    """
    find = partial(find_cluster, cluster, credentials, ADMIN)
    cluster, folder = await found_on_disk(find, deadline_s)
    make = partial(Driver, cluster, folder, deadline_s, in_flight_max, machine=METADATA)
    driver = await once_valid(make, deadline_s)
    keeper = LeaseKeeper(driver, contact_of(driver).fleet)
    async with driver.opened(keeper.run):
        yield Client(driver, keeper)
