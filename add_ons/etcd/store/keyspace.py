"""The keyspace: what all handlers of an endpoint read from and write to."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Final, NoReturn

from trex_paxos.client.driver.driver import Driver, grant_held_by, is_grant_known, submit_for
from trex_paxos.core.access import Grant, why_denied
from trex_paxos.core.levels import ETCD_LEVEL
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.metadata.commands import (
    RejectedResult,
    decode_result,
    encode_command,
    kv_changes,
)
from trex_paxos.core.metadata.kv.commands import KvDelete, KvDone, KvRevoke, KvTxn, Level4
from trex_paxos.core.metadata.kv.ids import id_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.monitoring.vitals import NO_METADATA, STALL_MS
from trex_paxos.core.request_errors import (
    Failed,
    Rejected,
    TooLarge,
    TrexError,
    Unauthorized,
    had_no_effect,
    was_late_at_leader,
)
from trex_paxos.core.wire.messages import Kind, Submit
from trex_paxos.etcd.rpc import (
    Code,
    Proto,
    Readable,
    RpcCaller,
    RpcError,
    etcd_error,
)
from trex_paxos.etcd.store import errors
from trex_paxos.etcd.store.history import KeyHistory
from trex_paxos.etcd.store.readable import readable_by
from trex_paxos.etcd.store.slices import Slicer
from trex_paxos.etcd.wire import messages
from trex_paxos.listeners.listener import DeadlineError, Listener, ListenerStoppedError, replica_of
from trex_paxos.listeners.writes.rights import shared_prefixes
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.output.logs import log_event

REQUEST_S: Final = 7.0
"""The longest wait for the cluster, in seconds, as in etcd."""
DELETE_S: Final = 0.00025
"""The seconds that each key of the cluster adds to ``REQUEST_S`` for the deletion of a range."""
LEADERLESS_S: Final = 3.0
"""After this many seconds without a sign of a leader, the cluster counts as having no leader."""
RAFT_TERM: Final = 1
"""The term in all headers. Patroni leaves an endpoint whose term is lower than a term seen
before."""
READ_ONLY: Final = (
    "this endpoint only reads, because it has no credentials to write. Run `trex cert issue --role "
    "writer etcd`, and start the listener with that folder as --write-credentials"
)


class Keyspace:
    """The keys of ``listener``. Writes go through ``driver``; with None, writes are refused. The
    methods raise :class:`RpcError`."""

    def __init__(
        self,
        listener: Listener,
        driver: Driver | None,
        history: KeyHistory,
        name: str,
        request_s: float = REQUEST_S,
    ) -> None:
        self.listener: Final = listener
        self._driver = driver
        self.on_new_rights: Final[set[Callable[[], None]]] = set()
        """Called when :meth:`readable` may have changed. The callbacks must not raise."""
        self.reader: Driver | None = None
        """Asks the leader for the time of a lease while there is no :attr:`driver`."""
        self.history: Final = history
        self.request_s = request_s
        self.slicer: Final = Slicer(request_s)
        self._replica = replica_of(listener)
        self.cluster_id: Final = id_of(self._replica.cluster_id)
        self.member_id: Final = id_of(name.encode())
        self.ceiling: Callable[[], Grant | None] = lambda: None
        """Returns the rights of the write credentials by their file and the applied rules."""
        self._is_usable = False
        """True once the endpoint has been up to date with a cluster that has feature level 4."""
        self._told = 0
        self._written = 0
        """The newest slot of a write that was answered."""
        self._started_s = time.monotonic()
        self._answered_s = self._started_s - LEADERLESS_S

    @property
    def driver(self) -> Driver | None:
        """The client that writes to the voters with the endpoint's own credentials; None if the
        endpoint only reads."""
        return self._driver

    @driver.setter
    def driver(self, driver: Driver | None) -> None:
        self._driver = driver
        self.check_streams()

    def check_streams(self) -> None:
        """End each stream whose caller may now read other keys than at its start."""
        for callback in tuple(self.on_new_rights):
            callback()

    def readable(self, grant: Grant | None) -> Readable:
        """The prefixes of the keys that a caller with the rights ``grant`` may read at this
        endpoint; None: all keys. Raises :class:`RpcError` while that is not known."""
        driver = self._driver
        held = grant_held_by(driver) if driver is not None and is_grant_known(driver) else None
        if held is not None and not held.rule:
            return readable_by(grant, held)
        # Expired credentials have no driver, and a voter tells a refused driver of no new limit.
        try:
            return readable_by(grant, held, self.ceiling())
        except RefusedError as refusal:
            raise etcd_error(Code.UNAVAILABLE, str(refusal)) from None

    @property
    def state(self) -> MetadataState:
        """The newest state in memory. Reading this property brings :attr:`history` up to date."""
        self.history.refresh()
        return self.history.state

    @property
    def revision(self) -> int:
        """The newest revision that this endpoint has applied, or has reported to a client."""
        return max(self.state.revision, self._told)

    @property
    def has_leader(self) -> bool:
        """True if there was a sign of a leader in the last LEADERLESS_S seconds."""
        return time.monotonic() - max(self._replica.news.led_s, self._answered_s) < LEADERLESS_S

    @property
    def is_stalled(self) -> bool:
        """True if there is a leader, but the leader commits none of its proposals."""
        return self.has_leader and self._replica.news.waits.commit_ms > STALL_MS

    def may_have_leader(self) -> bool:
        """True if a leader was heard recently (:attr:`has_leader`), or the endpoint is too new to
        have heard one. A client that gets the error "no leader" ends its watch for good."""
        return self.has_leader or time.monotonic() - self._started_s < LEADERLESS_S

    def header(self, revision: int | None = None) -> Proto:
        """A ``ResponseHeader``, by default with :attr:`revision`."""
        return messages.ResponseHeader(
            cluster_id=self.cluster_id,
            member_id=self.member_id,
            revision=self.revision if revision is None else revision,
            raft_term=RAFT_TERM,
        )

    # --- reads ------------------------------------------------------------------------------

    async def linearizable(self) -> MetadataState:
        """A state with every write that any client could know of before this call. Raises
        :class:`RpcError`: "request timed out" after ``request_s``, or another error if the cluster
        cannot serve etcd's API."""
        try:
            await self.listener.barrier(self.request_s)
        except DeadlineError, ListenerStoppedError:
            raise errors.timed_out() from None
        self._check_not_diverged()
        return self._usable()

    async def serializable(self) -> MetadataState:
        """A state with every write that this endpoint has answered. No voter is needed once the
        endpoint has caught up. Errors are as for :meth:`linearizable`."""
        self._check_not_diverged()
        if not self._is_usable:
            if not self._replica.ready.is_set() or self.state.level < ETCD_LEVEL:
                return await self.linearizable()
            self._usable()
        return await self.applied(self._written, self.request_s)

    def serializable_now(self) -> MetadataState | None:
        """As :meth:`serializable`; None if that would wait or fail."""
        if self._replica.differences.why:
            return None
        return self.state if self._is_usable and self.listener.applied >= self._written else None

    async def applied(self, slot: int, deadline_s: float) -> MetadataState:
        """Wait until ``slot`` is applied, and return the newest state. Raises "request timed out"
        at the deadline, or if the listener has stopped."""
        if self.listener.applied < slot:
            try:
                await self.listener.wait_applied(slot, deadline_s)
            except DeadlineError, ListenerStoppedError:
                raise errors.timed_out() from None
        return self.state

    async def fail_on_divergence(self) -> NoReturn:
        """Wait until the listener has diverged from the voters, and raise :class:`RpcError`."""
        await self.history.diverged.wait()
        raise etcd_error(Code.UNAVAILABLE, "this endpoint has diverged from the voters")

    def _check_not_diverged(self) -> None:
        if why := self._replica.differences.why:
            raise etcd_error(Code.UNAVAILABLE, f"this endpoint {why}")

    def _usable(self) -> MetadataState:
        """The newest state in memory. Raises :class:`RpcError` unless the cluster can serve etcd's
        API."""
        state = self.state
        if not self._is_usable:
            if self._replica.machine == OWN_MACHINE:
                raise etcd_error(Code.FAILED_PRECONDITION, NO_METADATA)
            if state.level < ETCD_LEVEL:
                raise etcd_error(
                    Code.UNAVAILABLE,
                    f"etcd's API needs feature level 4, and the cluster is at level {state.level}. "
                    "An admin can raise it: `trex upgrade raise`",
                )
            self._is_usable = True
        return state

    # --- writes -----------------------------------------------------------------------------

    def patience_s(self, command: Level4) -> float:
        """The longest wait for ``command``. A range may have all keys, and so take long to
        delete."""
        return self.request_s + (
            len(self.state.config) * DELETE_S if _deletes_range(command) else 0
        )

    async def write(self, command: Level4, caller: RpcCaller) -> KvDone:
        """Have the voters apply ``command``, if both the caller and the endpoint have the rights.
        Returns the result as soon as the leader has answered, so :attr:`state` may still be older.
        Raises :class:`RpcError` if the command is denied, is rejected, or gets no answer. A
        ``KvRevoke`` (the end of a lease) is limited here to the key prefixes that both may
        write."""
        driver, left_s = self.driver, self.patience_s(command)
        if driver is None:
            raise etcd_error(Code.PERMISSION_DENIED, READ_ONLY)
        command = _allowed(command, grant_held_by(driver), caller.grant)
        if not self._is_usable:  # an older voter must not get a command of level 4
            ends_s = time.monotonic() + left_s
            try:
                await self.serializable()
            except RpcError as error:
                is_leaderless = error.args == errors.timed_out().args and not self.has_leader
                raise (errors.no_leader() if is_leaderless else error) from None
            left_s = ends_s - time.monotonic()
        try:
            outcome = await submit_for(driver, caller.grant, encode_command(command), left_s)
        except TrexError as error:
            raise error_of(error) from None
        self._written = max(self._written, outcome.slot)
        self._answered_s = time.monotonic()
        result = decode_result(outcome.body)
        if isinstance(result, RejectedResult):
            raise errors.rejected(result)
        assert isinstance(result, KvDone)
        self._told = max(self._told, result.revision)
        return result


def _deletes_range(command: object) -> bool:
    if isinstance(command, KvTxn):
        return any(map(_deletes_range, (*command.then, *command.otherwise)))
    return isinstance(command, KvDelete) and bool(command.end)


def error_of(error: TrexError) -> RpcError:
    """Etcd's error for a request to the voters that has failed with ``error``. Without an answer,
    the error is "no leader" only if the request surely was not carried out, and else "request timed
    out"."""
    if isinstance(error, Unauthorized):
        log_event(errors.LOG, logging.WARNING, "etcd.write.denied", {"why": str(error)})
        return errors.denied()
    if isinstance(error, TooLarge):
        return errors.invalid("request is too large", "request_bytes")
    if isinstance(error, Rejected) and not isinstance(error, Failed):
        return etcd_error(Code.UNAVAILABLE, str(error))
    is_leaderless = had_no_effect(error) and not was_late_at_leader(error)
    return errors.no_leader() if is_leaderless else errors.timed_out()


def _allowed(command: Level4, *grants: Grant | None) -> Level4:
    """Return ``command`` if each of ``grants`` (the rights of a certificate) allows it, or raise
    "permission denied". The revocation of a lease is returned limited to the key prefixes that all
    grants share."""
    limited = [
        grant
        for grant in grants
        if grant is not None and (grant.prefixes or grant.role not in ("writer", "admin"))
    ]
    if not limited:
        return command
    if isinstance(command, KvRevoke):
        both = shared_prefixes(*(grant.prefixes for grant in limited))
        # Without any shared prefix, the command is denied below.
        command = KvRevoke(command.lease, both)
    named, request = kv_changes(command), Submit(0, Kind.COMMAND, 0, 0, 0, b"")
    if any(why_denied(grant, request, lambda _: named) for grant in limited):
        raise errors.denied()
    return command
