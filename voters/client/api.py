"""The client of the metadata service.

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

from trex_paxos.core.machine import METADATA
from trex_paxos.core.metadata.commands import (
    MemberJoin,
    decode_command,
    encode_command,
)
from trex_paxos.core.wire.messages import Eras, Status
from trex_paxos.moved import moved_from
from trex_paxos.runtime.aio.own_task import in_own_task, named
from trex_paxos.runtime.cluster_file import ADMIN, ClusterSource, find_cluster
from trex_paxos.runtime.opening import found_on_disk
from trex_paxos.voters.client.base import BaseClient, encoded
from trex_paxos.voters.client.change_voters import CHANGE_S, Copied, change_voters
from trex_paxos.voters.client.leases import LeaseKeeper
from trex_paxos.voters.client.locks import TTL_MS, HeldClaim, hold
from trex_paxos.voters.client.marked import (
    CHECK_FAILURES,
    CHECK_INTERVAL_S,
    CHECK_TIMEOUT_S,
    LINGER_S,
)
from trex_paxos.voters.driver.arguments import as_sent
from trex_paxos.voters.driver.driver import DEADLINE_S, IN_FLIGHT_MAX, Driver, contact_of
from trex_paxos.voters.driver.own_certificate import once_valid

if TYPE_CHECKING:
    from trex_paxos.partitions.client.groups import Partitions
    from trex_paxos.voters.client.crowd_waits import CrowdedStart
    from trex_paxos.voters.client.plans.api import Plans
    from trex_paxos.voters.client.recipes import Barrier, Counter
    from trex_paxos.voters.client.registration import Callback, OnEvent, Registration
    from trex_paxos.voters.client.rings import Rings
    from trex_paxos.voters.client.watch.addresses import Via
    from trex_paxos.voters.client.watch.watches import PrefixWatch


class Client(BaseClient):
    """A client of the metadata service. Created by :func:`connect`.

    Every method raises Unavailable or NoQuorum (both: surely not done) and Rejected (with a
    reason). Writes also raise OutcomeUnknown (see :meth:`resolve`) and TooLarge.

    With ``read="local"`` (or ``linearizable=False``), any voter answers, as of the slot that this
    voter has applied, which takes load off the leader. With ``at_least``, the answer is as of that
    slot or a later one. Pass this client's :attr:`slot` to read your own writes and never go back
    in time, or a slot that you got from another client.

    A value is a ``str``, or ``bytes`` from feature level 3 on. Bytes that are UTF-8 are kept as
    text. A distant or busy cluster needs only a longer ``deadline_s``: a first write takes up to
    eight round trips.

    A client belongs to its event loop, but its block may begin in one task and end in another. In a
    notebook, enter the block with an ``AsyncExitStack``, and close that in the last cell."""

    # --- locks and recipes -----------------------------------------------------------------

    def lock(
        self, name: str, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """Hold the lock ``name`` for the block. Waiters get the lock in the order of their
        requests.

        ``deadline_s`` limits the wait (None: no limit; 0: do not wait for other holders), after
        which NotGranted is raised. If the lock is lost, the block is cancelled and ends with
        Fenced. The lock is free again ``ttl_ms`` after its holder died.

        The lock is not reentrant: a nested block for the same name waits for the outer block, even
        on the same client.
        """
        block = hold(self, self._keeper, "lock", name, ttl_ms=ttl_ms, deadline_s=deadline_s)
        return named("lock", block)

    write_lock = lock

    def read_lock(
        self, name: str, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """As :meth:`lock`, but shared with other readers. A :meth:`write_lock` of the same name
        excludes all readers."""
        block = hold(
            self, self._keeper, "lock", name, shared=True, ttl_ms=ttl_ms, deadline_s=deadline_s
        )
        return named("read_lock", block)

    def semaphore(
        self, name: str, permits: int, *, ttl_ms: int = TTL_MS, deadline_s: float | None = None
    ) -> AbstractAsyncContextManager[HeldClaim]:
        """As :meth:`lock`, for ``permits`` holders at once. All clients must pass the
        same number."""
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
        """Run in the election ``name``, and lead for the block. Otherwise as :meth:`lock`.
        ``value`` is what :meth:`elections` shows to other clients, such as an address."""
        block = hold(
            self, self._keeper, "election", name, value=value, ttl_ms=ttl_ms, deadline_s=deadline_s
        )
        return named("election", block)

    def barrier(self, name: str, *, ttl_ms: int = TTL_MS) -> Barrier:
        """The barrier ``name``. ``async with`` closes the barrier for the block, and ``wait()``
        waits until the barrier is open."""
        from trex_paxos.voters.client.recipes import Barrier  # few programs need recipes

        return Barrier(self, name, partial(self.read_lock, name, ttl_ms=ttl_ms))

    def counter(self, name: str) -> Counter:
        """The integer counter at the configuration key ``name``, with ``add()`` and ``value()``."""
        from trex_paxos.voters.client.recipes import Counter  # few programs need recipes

        return Counter(self, name)

    @property
    def partitions(self) -> Partitions:
        """Shares work among workers, so that each partition of the work has one owner."""
        from trex_paxos.partitions.client.groups import Partitions

        return Partitions(self, self._keeper)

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
        """Keep ``member`` registered during the block: join on a lease, join again whenever the
        lease is lost, and leave at the end. A member that another client removes stays out. The
        block is never cancelled.

        ``on_lost`` is called after each loss, and the next join waits until that call returns.
        ``on_joined`` is called after each join. Both get the registration, and may be async.

        If the id is on another lease, the first join waits for the end of that lease, or for
        ``deadline_s``. Raises Rejected with the reason exists if the id stays taken. Raises
        ``ValueError`` if ``ttl_ms`` is too short.

        With ``check``, the member is up only while the check passes. That is a URL (``http``,
        ``https`` or ``tcp``), or a function, which fails by raising or by returning a false value
        other than None. A check begins every ``check_interval_s``, and has failed after
        ``check_timeout_s``. The member goes down after ``check_failures`` failures in a row. A
        ``strict`` member then gets no requests, even if most of its ring is down. That is for a
        role, such as a database's primary, and excludes ``grace_s``.

        With ``grace_s``, the member outlives its process by that time, as down. With ``check`` or
        ``grace_s``:

        - The block begins without waiting for the check. With ``wait=False``, it does not wait for
          the join either. It ends with :meth:`Registration.unlist`, which takes ``linger_s``.
        - A loss means that others may have served the member's keys: its lease has ended, its check
          has failed, or it was drained. Silent voters are no loss. ``on_lost`` is called again if
          it raises, and the member is down until it has returned.
        """
        # Not imported at the top: the modules load the rules of nodes and plans, which would slow
        # every command's start.
        from trex_paxos.voters.client.holding import checks, health, holder, plain
        from trex_paxos.voters.client.holding.options import Options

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
        """Creates, lists and deletes named rings."""
        from trex_paxos.voters.client.rings import Rings

        return Rings(self)

    @property
    def plans(self) -> Plans:
        """Plans: step-by-step changes of the ring, so that data can move before the data's owners
        change."""
        from trex_paxos.voters.client.plans.api import Plans

        return Plans(self)

    async def wait_applied(
        self,
        slot: int,
        where: Mapping[str, object] | None = None,
        *,
        deadline_s: float | None = None,
        ring: str | None = None,
    ) -> None:
        """Wait until all live members that match ``where`` have applied ``slot``. The keys of
        ``where`` name attributes or fields. Members that are down, or leave meanwhile, are skipped,
        and so are nodes over HTTP. A node that returns is live.
        A member's progress is reported by the listener of the same name. With ``ring``, only the
        members of that ring count.

        Raises Behind at the deadline (None: no deadline).
        """
        from trex_paxos.voters.client.wait_applied import wait_applied  # as in registered()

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
        """Follow ``prefix`` through the HTTP or etcd port of a listener, with any certificate.
        ``via`` is one address or several to fail over between (default: TREX_VIA). ``since``,
        ``kind``, ``progress`` and the deliveries are those of ``Listener.changes``.

        ``async with`` waits until the watch follows the prefix. Reading raises Unavailable if no
        port has served the watch for ``deadline_s`` seconds (default: the client's deadline at
        first, later a minute), Unauthorized, ``CompactedError``, and ConfigError if no address is
        of any use.
        """
        from trex_paxos.voters.client.watch.watches import watch_of

        return watch_of(self.driver, prefix, via, since, kind, progress, deadline_s)

    # --- the voters ------------------------------------------------------------------------

    async def status(self, voter: int, *, deadline_s: float | None = None) -> Status:
        """The status of one voter. Raises Unavailable if the voter does not answer."""
        return await self.driver.status(voter, deadline_s)

    async def hand_over(self, to: int = 0, *, deadline_s: float | None = None) -> int:
        """Hand leadership to voter ``to`` (0: the most up to date). Returns the new leader's id.
        Raises Rejected if leadership does not move, and OutcomeUnknown if it may still move."""
        return await self.driver.hand_over(to, deadline_s)

    async def raise_level(self, level: int = 0, *, deadline_s: float | None = None) -> int:
        """Raise the feature level of the cluster to ``level`` (0: the highest that a voter
        supports, and the level of the cluster's service too). Returns the resulting feature level.
        Raises Rejected, with their names, if voters or listeners are too old."""
        return await self.driver.raise_level(level, deadline_s)

    async def change_voters(
        self,
        *,
        add: Iterable[str] = (),
        remove: Iterable[int] = (),
        copied: Callable[[Copied], None] | None = None,
        deadline_s: float = CHANGE_S,
    ) -> Eras:
        """Add the voters at ``add`` (``HOST:PORT``, their client ports) and remove those in
        ``remove``, in one change; see :func:`trex_paxos.voters.client.change_voters.change_voters`.
        Returns the new eras: ``now.voters`` has the ids of the voters."""
        return await change_voters(self.driver, add, remove, copied, deadline_s)


@in_own_task
async def connect(
    cluster: ClusterSource = None,
    credentials: Path | str | None = None,
    *,
    deadline_s: float = DEADLINE_S,
    in_flight_max: int = IN_FLIGHT_MAX,
) -> AsyncIterator[Client]:
    """Open a client of ``cluster``: the result of ``read_cluster``, a configuration, the path of a
    cluster file, or None for the file that TREX_CONFIG names. ``credentials`` is the folder of the
    client's certificate. The default is the folder that TREX_CREDENTIALS names, or else
    ``credentials/admin`` beside the cluster file. Raises ConfigError if these files cannot be used.
    A cluster that is down is only noticed at the first call, and so is a cluster that runs a
    ``Machine`` of your own: there, all but the administrative calls raise :class:`Rejected`."""
    find = partial(find_cluster, cluster, credentials, ADMIN)
    cluster, folder = await found_on_disk(find, deadline_s)
    make = partial(Driver, cluster, folder, deadline_s, in_flight_max, machine=METADATA)
    driver = await once_valid(make, deadline_s)
    keeper = LeaseKeeper(driver, contact_of(driver).fleet)
    async with driver.opened(keeper.run):
        yield Client(driver, keeper)


if not TYPE_CHECKING:  # else a type checker would accept any name as part of this module
    __getattr__ = moved_from(__name__)
