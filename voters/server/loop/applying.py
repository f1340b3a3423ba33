"""Applies committed slots to the voter's state, and triggers snapshots and state hashes."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.monitoring.fingerprints import StateHash
from trex_paxos.core.paxos.state import Config, State
from trex_paxos.core.replica import name_of
from trex_paxos.core.snapshot import Snapshot
from trex_paxos.core.wire.messages import CHAIN_CHECK_SLOTS, ChainReport, decode_value
from trex_paxos.runtime.output.logs import command_id
from trex_paxos.voters.logs import LOG, log
from trex_paxos.voters.server.admin.divergence import DivergenceWatch
from trex_paxos.voters.server.admin.replay_check import ReplayCheck
from trex_paxos.voters.server.leadership import Leadership
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.sliced.applier import Applier
from trex_paxos.voters.server.sliced.state_hasher import StateHasher
from trex_paxos.voters.server.snapshot_writer import SnapshotSchedule, SnapshotWriter
from trex_paxos.voters.server.status import StatusReporter
from trex_paxos.voters.storage.journal import Journal
from trex_paxos.voters.storage.snapshots import Snapshots


class Applying:
    """Applies committed slots to ``replica``, and starts the work that is due at certain slots.

    That work begins between two slots, because all voters must save and hash the state after the
    same slot: otherwise they could not compare their states, or continue each other's downloads.
    ``wake`` schedules a turn, and ``hashed`` gets each hash of the state.

    The committed slots that ``replica`` lacks are, in order, those of ``applier.runs`` and then
    those of ``fixed``. :meth:`apply` returns each run once, when it moves to the applier.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        config: Config,
        replica: Replica,
        journal: Journal,
        snapshots: Snapshots,
        results: ReplayCheck | None,
        report: StatusReporter,
        *,
        wake: Callable[[], None],
        hashed: Callable[[int, StateHash], None],
        send_to_all: Callable[[ChainReport], None],
    ) -> None:
        self._me = config.voter
        self._incarnation = config.incarnation
        self._replica = replica
        self._wake = wake
        self.fixed: list[FixedRun] = []
        """The ``fixed`` (committed) runs that the applier does not have yet."""
        self.downloaded: deque[Snapshot] = deque()
        """The snapshots that wait to be installed."""
        self.results = results
        """The check of results against earlier runs; None for the built-in machine."""
        self.snapshots = snapshots
        snapshots.on_downloaded = replica.prepare_restore
        self.applier = Applier(replica, wake)
        self._schedule = SnapshotSchedule(cluster.journal)
        self.writer = SnapshotWriter(
            snapshots, cluster.journal.snapshots_kept, journal, report, self._me, wake, hashed
        )
        self.divergence = DivergenceWatch(config, replica, report, send_to_all)
        self.hasher = StateHasher(replica, report, hashed, self.writer.reader)

    def apply(self, state: State, leadership: Leadership | None) -> list[FixedRun]:
        """Apply the committed runs (of consecutive slots), as far as one time slice allows.
        ``leadership`` queues the replies. Returns all runs that were committed since the last call,
        applied or not.
        """
        applier, results, schedule = self.applier, self.results, self._schedule
        runs, self.fixed = self.fixed, []
        had_backlog = bool(applier.runs)
        applier.runs.extend(runs)
        every, small_bytes = schedule.every, schedule.small_bytes
        traced = LOG.isEnabledFor(logging.DEBUG)
        for slot, value, delivered in applier.apply():
            # A slot that a crash took out of the journal is applied again here, and not in the
            # replay at the start. If its result differs from the earlier one, which a client may
            # have seen, the voter stops.
            if results is not None and not results.applied(slot, delivered):
                results.require_same()
            if leadership is not None:
                leadership.applied(slot, value, delivered)
            if traced:
                self._trace(slot, value)
            may_be_due = slot % every == 0 or len(value) > small_bytes  # saves most slots a call
            due = may_be_due and schedule.due(slot, len(value))
            if due:
                self.writer.add(self._replica, due)
            if slot == 1:
                self._save_first_state()
            if not slot % CHAIN_CHECK_SLOTS:
                self.divergence.tell(state)
                if not due:  # a snapshot is hashed anyway
                    self.hasher.start()
        if results is not None:
            results.files.flush()  # before any reply
        # A leader proposes no commands while slots wait to be applied, so it needs a turn now.
        if had_backlog and not applier.runs:
            self._wake()  # for the commands that have waited
        return runs

    def _save_first_state(self) -> None:
        """Write a snapshot at the first slot, if this is a founder with a user's own machine.

        That machine may have begun with data, which no log holds. A restart and a new disk get the
        data from this snapshot, and the founders compare its hash. A voter that joined later has
        no say: its machine may be empty.
        """
        replica, genesis = self._replica, self._replica.genesis
        is_founder = genesis is not None and self._incarnation in genesis.incarnations
        if is_founder and name_of(replica.machine) == OWN_MACHINE:
            self.writer.add_now(replica, [lambda *_: None])  # a request is written without pauses

    def _trace(self, slot: int, data: bytes) -> None:
        """Log that the command in ``slot`` is applied here."""
        value = decode_value(data)
        if not value.sequence:
            return  # not a client's command
        name = command_id(value.session, value.sequence)
        log(logging.DEBUG, "voter.command.applied", voter=self._me, command=name, slot=slot)

    def stop(self) -> None:
        """Stop applying and hashing. A last snapshot can still be written."""
        self.applier.close()
        self.hasher.close()

    async def aclose(self) -> None:
        """End the writing of snapshots and of results."""
        await self.writer.aclose()
        if self.results is not None:
            self.results.files.close()
