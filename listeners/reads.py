"""The methods that read a listener's state from memory. The asynchronous and the blocking listener
share them.

Each read of the state takes a consistent view as of one slot, and computes its result from that
view in the caller's thread.
"""

from __future__ import annotations

import warnings
from abc import ABC, abstractmethod
from collections.abc import Mapping
from time import monotonic
from typing import TYPE_CHECKING, ClassVar, Final

import msgspec

from trex_paxos.add_ons import AddOnModule
from trex_paxos.core.eras import slots_between
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.members.routing import Pick
from trex_paxos.core.metadata.owners import Owner
from trex_paxos.core.metadata.plans import Plan, writers
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.core.metadata.rings.ring import Ring
from trex_paxos.core.metadata.rings.specs import ids_in
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.request_errors import Unavailable
from trex_paxos.listeners.replica import ListenerReplica
from trex_paxos.listeners.view import ListenerView, RingsByName, known_ring
from trex_paxos.runtime.interpreter.attributes import replaceable_property

if TYPE_CHECKING:
    from trex_paxos.partitions.core import view as groups
    from trex_paxos.partitions.core.view import Route
else:
    groups = AddOnModule("partitions.core.view")

FROZEN_MS: Final = 5000
"""A listener that no longer follows the cluster refuses reads once its state is this old, but no
sooner than this long after a close. The last reads of an ordinary shutdown come sooner."""
CHECK_S: Final = 0.5
"""Reads check at most this often whether the listener still follows, because that is slow."""


class NotReadyError(RuntimeError, BaseTrexError):
    """The listener's answer could be wrong, because it has not caught up since it started, or has
    diverged from the voters. Call ``wait_ready`` first, or use ``last_known()`` if stale data is
    acceptable."""


class DivergedError(NotReadyError, Unavailable):
    """The listener's state is known to differ from the voters' state."""

    retry_safe = False


class NoPartitionError(LookupError, BaseTrexError):
    """The listener does not know this group of workers, or the group has no such partition."""


class ListenerStatus(msgspec.Struct, frozen=True):
    """A listener's progress and health, as returned by ``listener.status``.

    - ``applied``: the newest slot that is applied to the state in memory.
    - ``stored``: the newest slot in the store, or None if there is no store.
    - ``tip``: the newest slot that the listener knows to be committed.
    - ``lag``: how many slots ``applied`` is behind ``tip``.
    - ``counters``: counts of events since the listener started.
    - ``listeners_known``: this listener, plus those whose reports it has received. A listener that
      has stopped reporting is counted until its entry expires.
    - ``store_error``: why nothing is being stored, such as a full disk. None if storing works.
    """

    name: str
    applied: int
    stored: int | None
    tip: int
    lag: int
    ready: bool
    counters: dict[str, int]
    listeners_known: int = 1
    store_error: str | None = None
    stream: str = ""
    """How the listener receives the stream now, and why; "" if the network does not report that."""
    filled: int | None = None
    """The slot up to which ``commits`` and ``history`` are filled; None if they are complete."""
    trouble: str | None = None
    """Why no voter confirms the listener's state, and what to do; None if all is well. While
    there is trouble, ``tip`` and ``lag`` may be too low."""
    machine: str = ""
    """The state machine that the cluster runs: "metadata" for the built-in one (keys, members,
    leases and locks), "service:NAME" if it also runs a service, or "machine" for your own
    ``Machine``. It is "" until a voter has reported the machine."""
    differs_since: int | None = None
    """The slot at which the listener was first seen to differ from a majority of the voters; None
    if there is no difference. A listener that differs keeps running, but refuses reads."""
    age_s: float | None = None
    """How old the state and the rings may be: the listener has every write that was acknowledged
    more than this many seconds ago. Up to about 1 s is normal. None if no voter has confirmed the
    state since the listener's start."""
    failure: str | None = None
    """The error that has stopped the listener, and that every read raises; None if none has."""


def check_not_diverged(name: str, replica: ListenerReplica) -> None:
    """Raise :class:`DivergedError` if the ``replica`` of the listener ``name`` has diverged."""
    if why := replica.differences.why:
        raise DivergedError(
            f"listener {name} {why}. It refuses reads, except for last_known() and SQL. See "
            "docs/troubleshooting.md#replicas-differ"
        )


class MemoryReads(ABC):
    """What a listener answers from memory. A read of the state or of a ring raises an error if its
    answer could be wrong:

    - :class:`NotReadyError` before the listener has caught up (see :attr:`state`), and while it
      has diverged from the voters.
    - :class:`ListenerStoppedError` if the listener no longer follows the cluster, for example
      because it was closed, and its state is 5 seconds old. After a close, the 5 seconds count
      from the close.
    - The listener's failure, once it has failed.

    The listener's position and :attr:`status` stay readable. An outage of the voters does not stop
    a ready listener from answering."""

    _frozen_error: ClassVar[type[Exception]]

    def __init__(self) -> None:
        self._warned_rings: set[str] = set()
        self._opened_at_s = self._check_at_s = monotonic()

    @replaceable_property
    def name(self) -> str:
        """The name under which the listener reports to the voters."""
        return self._own_name()

    @abstractmethod
    def _own_name(self) -> str:
        """The name of the listener of this process."""

    @abstractmethod
    def _own_replica(self) -> ListenerReplica:
        """The replica of this process."""

    @abstractmethod
    def _why_frozen(self) -> str:
        """Why the listener no longer follows the cluster; "" if it still does."""

    @abstractmethod
    def _closed_for_ms(self) -> float:
        """The time since the listener was closed; infinite if it was not closed."""

    @abstractmethod
    def _check_has_slot(self) -> None:
        """Raise :class:`NotReadyError` unless the program may read a state that has not caught
        up."""

    def _check_sound(self, replica: ListenerReplica) -> None:
        """Raise if ``replica`` has failed, is frozen and old, or has diverged."""
        replica.check()
        if why := self._why_frozen():
            if (age_ms := replica.age_ms()) < 0:  # no voter has ever confirmed the state
                age_ms = int((monotonic() - self._opened_at_s) * 1000)
            # In an outage of the voters, the state is old even before the close.
            if min(age_ms, self._closed_for_ms()) >= FROZEN_MS:
                raise self._frozen_error(
                    f"listener {self._own_name()} no longer follows the cluster, because {why}. "
                    "Read a listener only while it is open, in the process that opened it"
                )
        check_not_diverged(self._own_name(), replica)

    def _check_readable(self, replica: ListenerReplica) -> None:
        """Raise unless the state of ``replica`` may be read. After a success, reads skip this check
        for CHECK_S, unless the replica stops or diverges."""
        self._check_sound(replica)
        if not replica.view.confirmed:
            self._check_has_slot()
        self._check_at_s = monotonic() + CHECK_S

    def _not_caught_up(self) -> NotReadyError:
        return NotReadyError(
            f"listener {self._own_name()} has not caught up since it started, so its answer could "
            "be wrong. Call wait_ready() first, or last_known() if stale data is acceptable"
        )

    def _is_ready(self, replica: ListenerReplica) -> bool:
        is_sound = replica.failure is None and not replica.differences.since
        return replica.view.confirmed and is_sound and not self._why_frozen()

    def _readable_replica(self) -> ListenerReplica:
        """The replica of this process, for a read that must not go back behind an earlier read."""
        return self._own_replica()

    def _view(self) -> ListenerView:
        """The newest view, if it may be read."""
        replica = self._readable_replica()
        # Tested here, because each further call would slow every request.
        if replica.needs_check or monotonic() >= self._check_at_s:
            self._check_readable(replica)
        return replica.view

    _routing_view = _view
    """As :meth:`_view`, but never waits. The caller refuses a view that is not confirmed."""

    def _confirmed_view(self) -> ListenerView:
        view = self._routing_view()
        if not view.confirmed:
            raise self._not_caught_up()
        return view

    def last_known(self) -> ListenerView:
        """Return the newest state and rings that the listener has, even if it is not ready.

        Use this if stale routing is better than none, such as when your program starts while the
        voters are down. The data then comes from the listener's ``directory`` or from other
        listeners, and the view's ``confirmed`` is false. The call also works on a listener that has
        diverged. For example:

            view = listener.last_known()
            if member := view.pick("user:42"):
                print("send the request to", member.address)

        If the listener starts without voters and has no ``directory``, the ring is empty, unless
        another listener in the same multicast group still has the whole log in memory.
        """
        replica = self._own_replica()
        replica.check()
        return replica.view

    @property
    def state(self) -> MetadataState:
        """The cluster's keys, members and leases as of slot :attr:`applied`, read from memory.

        The value is immutable and safe to keep. Read ``state`` again to see later writes.
        For example:

            state = listener.state
            assert state.members["web-1"].address == "10.0.0.7:8000"
            assert state.config.get("no-such-key") is None

        Raises :class:`NotReadyError` on a new listener, until one of these has happened:

        - The listener has caught up (see :meth:`wait_ready`).
        - A call such as :meth:`wait_applied`, :meth:`barrier` or :meth:`changes` has given you a
          slot. The state includes that slot, but may lack later writes.
        - :meth:`wait_ready` has timed out, and the listener has loaded a state from its store.
        """
        replica = self._readable_replica()
        if replica.needs_check or monotonic() >= self._check_at_s:  # as in `_view`
            self._check_readable(replica)
        return replica.view.state

    @property
    def ring(self) -> Ring:
        """The default hash ring as of slot :attr:`applied`.

        All listeners that are at the same slot have the same ring. It is computed when you first
        use it, and updated on the first use after a change. To route a request, use :meth:`pick`,
        which also takes the members' health into account. Raises the same errors as :attr:`state`.
        """
        return self._view().ring

    @property
    def rings(self) -> Mapping[str, Ring]:
        """The named rings: ``rings[NAME]`` is like :attr:`ring`. Each ring is immutable, so look
        the ring up again for each use. An unknown name raises :class:`NoRingError`, a ``KeyError``.
        """
        self._check_readable(self._readable_replica())
        return RingsByName(lambda: self.state, lambda name: self._view().rings[name])

    @property
    def plans(self) -> tuple[Plan, ...]:
        """The plans that are changing the default ring as of slot :attr:`applied`, ordered by
        member."""
        return self.plans_of("")

    def plans_of(self, ring: str) -> tuple[Plan, ...]:
        """As :attr:`plans`, of the named ``ring``. Raises :class:`NoRingError` if it is unknown."""
        view = self._view()
        return self._plans_in(view.state, known_ring(view, ring))

    def _plans_in(self, state: MetadataState, name: str) -> tuple[Plan, ...]:
        plans = self._own_replica().built.plans(state)
        return tuple(plan for plan in plans if ring_name_of(state.rings, plan.member) == name)

    def pick(self, key: str | bytes, ring: str = "") -> Pick | None:
        """Choose the member that should handle a request for ``key``, or None if none is serving.

        The result is the first serving member clockwise from the key on the hash ring. Normally,
        that means a member that is up: :class:`Pick` describes the exception. The call makes no
        network request, and any thread may make it. For example:

            member = listener.pick("user:42")
            if member is not None:
                assert (member.id, member.address) == ("web-1", "10.0.0.7:8000")

        Pass ``ring`` to use a named ring instead of the default ring. To choose members for retries
        too, use :meth:`picks`.

        Raises :class:`NotReadyError` until the listener has caught up, and :class:`NoRingError` if
        the ring does not exist.
        """
        view = self._routing_view()
        if not view.confirmed:  # checked here, because one more call slows each request
            raise self._not_caught_up()
        return view.pick(key, ring)

    def picks(self, key: str | bytes, count: int = 2, ring: str = "") -> tuple[Pick, ...]:
        """Choose up to ``count`` members to try for ``key``, in order.

        The first is the result of :meth:`pick`. The rest are for retries, and among them, members
        that are up come before those whose lease has expired (silent) or whose health check fails
        (failing). The result is empty if no member is serving. For example:

            for member in listener.picks("user:42", count=3):
                print("try", member.address)

        Raises the same errors as :meth:`pick`, and ``ValueError`` if ``count`` is below 1.
        """
        return self._confirmed_view().picks(key, count, ring)

    def cache_stamp(self, key: str | bytes, member: str, ring: str = "") -> int | None:
        """Return a stamp that tells ``member`` if its cached value for ``key`` is still valid.

        The stamp is a number. Take it before you load the value, and keep the two together. The
        value is valid for as long as this call returns the same number, which means that no other
        member has been the key's :meth:`pick` in the meantime. The result is None if ``member`` is
        not the pick now, and None is never a valid stamp. For example:

            stamp = listener.cache_stamp("user:42", "web-1")
            value = "loaded from the database"
            # Later, before you use the cached value:
            is_valid = stamp is not None and stamp == listener.cache_stamp("user:42", "web-1")
            assert is_valid

        The stamp is a slot since which the key has always been routed to ``member``. Listeners can
        have different stamps, so never put one into the key of a shared cache. Instead, store
        :attr:`applied` with the value, and use the value only if that slot is at least the stamp.

        Keys that stay with ``member`` keep their stamps when other members join or leave. However,
        a stamp also changes:

        - at every change of the ring, while ``member`` is only a fallback for the key's first
          owner, or while its lease has expired or its health check is failing;
        - when the member's address, zone or weight changes, or ``tokens_per_weight`` is set;
        - when the listener misses changes, and whenever 1,000 members or 200,000 ring tokens have
          left.

        The first call may block while it indexes the members that have left recently.

        Raises the same errors as :meth:`pick`.
        """
        return self._confirmed_view().cache_stamp(key, member, ring)

    def owners(self, key: str | bytes, *, ring: str = "") -> tuple[Owner, ...]:
        """Return all owners of ``key``, in ring order, as of slot :attr:`applied`.

        The owners are the members that hold a copy of the key. The result includes those that are
        down or still catching up. Send requests only to those whose ``is_current`` is true.
        For example:

            current = [owner.id for owner in listener.owners("user:42") if owner.is_current]
            assert current == ["web-1"]

        Pass ``ring`` to use a named ring instead of the default ring.

        Raises :class:`NotReadyError` until the listener has caught up, and :class:`NoRingError` if
        the ring does not exist.
        """
        return self._confirmed_view().owners(key, ring=ring)

    def writers(self, key: str | bytes, *, ring: str = "") -> tuple[str, ...]:
        """Return the ids of the members that must receive a write of ``key``.

        These are the key's owners, starting with the first owner, and the members to which the key
        is about to move. Pass ``ring`` to use a named ring instead of the default ring.

        If the ring's members are nodes of a data store, write through ``open_gateway`` instead,
        because a direct write can miss a node that is joining or returning. The first call for such
        a ring issues a ``UserWarning``.

        Raises :class:`NotReadyError` until the listener has caught up, and :class:`NoRingError` if
        the ring does not exist.
        """
        view = self._confirmed_view()
        state, name = view.state, known_ring(view, ring)
        if warning := self._warning_due(state, name):
            warnings.warn(warning, stacklevel=2)
        present, plans = view.rings[name], self._plans_in(state, name)
        for plan in plans:
            if state.nodes and plan.of_nodes and plan.step == "started":
                future = self._own_replica().built.after_plan(name, present, plan)
                return tuple(dict.fromkeys((*present.replicas(key), *future.replicas(key))))
        return tuple(
            each
            for each in writers(key, present, plans)
            # A plan may outlive its member, and the member's ring.
            if each in state.members and ring_name_of(state.rings, each) == name
        )

    def _warning_due(self, state: MetadataState, name: str) -> str:
        """The warning that a ring of a data store must be written through a gateway, not through
        :meth:`writers`. "" if the ring ``name`` has no such nodes, or the warning was given
        before."""
        if not state.nodes or name in self._warned_rings:
            return ""
        if not any(ids_in(state.nodes, state.rings, name)):
            return ""
        self._warned_rings.add(name)
        return (
            f"listener {self._own_name()}: "
            f"the members of the ring {name or 'default'!r} are nodes of a "
            "store. A program that is not a node must not write to them directly, because it can "
            "miss a node that joins or returns. Use open_gateway instead of writers(): see "
            "docs/add-ons/store.md#gateways"
        )

    def route(self, group: str, key: str | bytes) -> Route:
        """Look up which worker in ``group`` handles ``key``, as of slot :attr:`applied`.

        The result has the key's partition, the worker that owns it (``owner``, or None), and that
        worker's address and fencing token. If the group's partitions have names, ``key`` is the
        partition's name.

        Raises :class:`NotReadyError` before the listener is ready, and :class:`NoPartitionError`
        for an unknown group or name.
        """
        view = self._confirmed_view()
        found = groups.route_of(view.state.config, group, key)
        if found is None:
            why = groups.why_no_route(view.state.config, group, key)
            raise NoPartitionError(f"as of slot {view.applied}, {why}")
        return found

    def revoked(self) -> frozenset[str]:
        """The serial numbers of the revoked certificates, as of slot :attr:`applied`."""
        replica = self._readable_replica()
        self._check_readable(replica)
        return replica.access.revoked()

    @property
    def applied(self) -> int:
        """The newest slot that is applied to the state in memory."""
        return self._readable_replica().view.applied

    @property
    def stored(self) -> int | None:
        """The newest slot in the store, or None if there is no store. It catches up with
        :attr:`applied` within a few seconds, or immediately if you run a query or call
        :meth:`wait_stored`."""
        storage = self._own_replica().storage
        return storage.writer.stored if storage is not None else None

    @property
    def tip(self) -> int:
        """The newest slot known to be committed."""
        return self._readable_replica().kept.tip

    @property
    def lag(self) -> int:
        """How many slots :attr:`applied` is behind :attr:`tip`, without those that a recovery has
        skipped."""
        return slots_between(self.applied, self.tip)

    @replaceable_property
    def ready(self) -> bool:
        """True if the listener has caught up since its start (see :meth:`wait_ready`), still
        follows the cluster, and is not known to differ from the voters. False after a failure or a
        close. An outage of the voters does not make it false."""
        return self._is_ready(self._own_replica())

    @property
    def status(self) -> ListenerStatus:
        """The listener's current position and condition, also after a failure."""
        follower = self._own_replica()
        storage = follower.storage
        age_ms = follower.age_ms()
        applied = follower.view.applied  # after the age, which must not be of a newer slot
        tip = max(follower.kept.tip, applied)
        failure = follower.failure
        return ListenerStatus(
            self._own_name(),
            applied,
            self.stored,
            tip,
            slots_between(applied, tip),
            self._is_ready(follower),
            dict(sorted(dict(follower.counters).items())),
            follower.listeners_counted,
            follower.store_error,
            follower.network.way,
            storage.writer.filled if storage is not None else None,
            follower.catching_up.trouble or None,
            follower.machine,
            follower.differences.since or None,
            age_s=None if age_ms < 0 else age_ms / 1000,
            failure=None if failure is None else f"{type(failure).__name__}: {failure}",
        )
