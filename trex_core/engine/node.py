"""Connects the Paxos algorithm to the rest of the engine. It passes each input to the right
component and carries out the algorithm's effects, but makes no protocol decisions.

A cluster is *founded* once its first slot is committed. ``state.genesis`` and ``state.eras`` are
None until this voter has that slot. The *first state* is the state machine's state before that
slot. It is not in the log, so a voter that is not one of the initial voters must copy it as a
snapshot (guarantee P8 in ``__init__``).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from functools import partial
from typing import Final

import msgspec

from trex_paxos.core.chain import FixedRun, chain_start, genesis_of
from trex_paxos.core.engine.admin import LeaderChange, VoterChange
from trex_paxos.core.engine.ahead import Ahead
from trex_paxos.core.engine.catchup import CatchingUp
from trex_paxos.core.engine.commands import Commands
from trex_paxos.core.engine.comparing import Comparing, Standing
from trex_paxos.core.engine.leading import Leading
from trex_paxos.core.engine.log import EncodedSnapshot
from trex_paxos.core.engine.marks import Mark
from trex_paxos.core.engine.messages import (
    FOUNDED,
    RETRY_TICKS,
    AskLog,
    Entries,
    InstanceId,
    Message,
    Outbox,
    Probe,
    Probed,
    ReadSlot,
    SnapshotPart,
    ToLeader,
    open_envelope,
)
from trex_paxos.core.engine.patience import Patience
from trex_paxos.core.engine.queries import Queries, Query
from trex_paxos.core.engine.records import Stored
from trex_paxos.core.engine.replays import ReplayFilter
from trex_paxos.core.engine.requests import Requests
from trex_paxos.core.engine.results import replay_differs
from trex_paxos.core.engine.rivals import Rivals
from trex_paxos.core.engine.status import Peers
from trex_paxos.core.engine.storage_checks import StorageChecks
from trex_paxos.core.engine.store import Store, recover
from trex_paxos.core.engine.values import EngineStatus, EngineWork
from trex_paxos.core.machine import Machine
from trex_paxos.core.pacing import WINDOW_BYTES_MIN
from trex_paxos.core.paxos.accept_batching import BUSY_S, AcceptBatcher
from trex_paxos.core.paxos.state import (
    Beat,
    Config,
    Event,
    Install,
    Leader,
    Propose,
    Receive,
    Send,
    State,
    Tick,
    voters_now,
)
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.core.replica import Leveled, MachineReplica
from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown, Unavailable, permanent
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.wire.frames import FrameError
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Accept,
    Accepted,
    Ballot,
    Heartbeat,
    HeartbeatAck,
    Kind,
    PeerMessage,
    Poll,
)

ELECTION_TICKS_MIN: Final = 50
"""Twice the timeout of ``trex-voter``, because the application and its snapshots share the engine's
thread."""
ELECTION_TICKS_MAX: Final = 75
PERIOD_TICKS: Final = 50
"""The interval at which hashes are compared, and unused sessions closed."""
BATCHER_TICK_S: Final = 0.75 * BUSY_S
"""An engine's only clock is its ticks. With this length for a tick, the batcher holds an Accept
only if the previous Accept was in the same tick or in the one before."""
HELD_BYTES_MAX: Final = WINDOW_BYTES_MIN // 2
"""Held Accepts count against a follower's window (S1). If they filled it, later Accepts would queue
behind them, and a heartbeat could not announce those commits to the follower's reads (S3)."""
NO_LEVELS: Final = (
    "The machine has levels, which an engine does not support. An engine never raises the level, "
    "and TooOld does not stop such a machine, so an old voter would skip a new command. Remove "
    "level_command, and see the guide's steps for adding a command"
)
TOO_LATE: Final = (
    "The voters have not answered in time. If this persists, check their storages, and that the "
    "network can carry messages of MESSAGE_BYTES_MAX bytes in both directions"
)
PAST_CHANGED: Final = (
    "This voter is running with the new results, so earlier answers may no longer hold. Check your "
    "data. Closing the voter or taking a snapshot makes the new results final"
)
OUTVOTED: Final = (
    "This voter's results differ from those of a majority of the voters, so it rejects commands "
    "and linearizable queries. Use another voter, and follow 'Repair voters that differ' in "
    "docs/engine.md"
)
_SESSION_KINDS: Final = (Kind.OPEN, Kind.CLOSE)


def _is_cluster_behind(message: Message, state: State) -> bool:
    """P8: true if a running cluster has not reached the slot at which this storage would begin."""
    if type(message) is Poll:
        return message.fixed < state.fixed
    return type(message) is Heartbeat and message.tip.fixed < state.fixed


class Node:
    """One instance of the voter whose records are ``stored``. ``Engine`` describes the calls.

    Between calls, the algorithm, the log and the machine are at the same committed slot.
    ``_leading`` exists exactly while the algorithm leads. Messages, answers and writes leave only
    through :meth:`take_work`, until a close or a halt. A request that exceeds a limit is answered
    by ``requests.add``, and so is not ``waiting`` and reaches no other part.
    """

    def __init__(self, machine: Machine, stored: Stored) -> None:
        me = self._me = msgspec.structs.replace(stored.writer, boot=stored.writer.boot + 1)  # P3
        self._instance_id: InstanceId = me.sender, me.incarnation, me.boot
        self._raised: dict[int, Exception] = {}
        """The machine's newest exception, by its slot."""
        self._replica = MachineReplica(
            machine, chain_start(me.cluster_id), self._note_raised, rare_bases=True
        )
        state, log = recover(stored, self._replica)
        voters = stored.founding.voters
        config = Config(
            me.sender,
            voters,
            me.incarnation,
            me.boot,
            seed=me.incarnation,
            election_ticks_min=ELECTION_TICKS_MIN,
            election_ticks_max=ELECTION_TICKS_MAX,
        )
        self._gate = VoteGate(config, state, unsynced_bytes_max=None)  # see `pauses_voter`
        self._patience = Patience(self._gate)
        self.store: Final = Store(me, stored, self._gate, log)
        self.requests: Final = Requests()
        self._outbox = Outbox(me)
        self._batcher = AcceptBatcher(self._outbox.send, HELD_BYTES_MAX)
        self._last_messages: list[tuple[int, bytes]] = []
        self._peers = Peers(config, stored.founding)
        self._rivals = Rivals()
        self._catching_up = CatchingUp(self._outbox, lacks_first_state=stored.founding.is_joining)
        self._ahead = Ahead()
        self._has_copied_state = False
        self._storage_checks = StorageChecks(me, stored.position, self.store, self._outbox)
        self._replay_filters: defaultdict[tuple[int, int], ReplayFilter] = defaultdict(ReplayFilter)
        self._commands = Commands(self._instance_id, self.requests, self._outbox)
        self._queries = Queries(
            me.cluster_id,
            self._replica,
            self.requests,
            self._outbox,
            lambda: self._peers.is_voting(self._gate.state),
        )
        self._changes: dict[int, VoterChange | LeaderChange] = {}
        self._leading: Leading | None = None
        self._comparing = Comparing(self._instance_id, self._replica, self.store)
        self._warnings = [NO_LEVELS] if isinstance(machine, Leveled) else []
        # P10: the replay gave other results than the stored ones, as after a deploy of new code.
        if log.changed:
            self._warnings.append(f"{replay_differs(log.changed)}. {PAST_CHANGED}")
        self._dropped: Counter[str] = Counter()
        self._newest_leader = NO_BALLOT
        self._elections = 0

    # --- requests ---------------------------------------------------------------------------

    def submit(self, command: bytes, deadline_ticks: float) -> int:
        """Take a command."""
        request = self.requests.add(len(command))
        if request in self.requests.waiting:
            self._commands.add(request, command, deadline_ticks)
            self._reject_if_outvoted()
        return request

    def query(self, query: Query) -> int:
        """Take a query."""
        request = self.requests.add(len(query.question) if isinstance(query.question, bytes) else 0)
        if request in self.requests.waiting:
            self._queries.add(request, query)
            self._reject_if_outvoted()
        return request

    def change_voters(self, add: tuple[int, ...], remove: tuple[int, ...]) -> int:
        """Take a request to change the voters."""
        request = self.requests.add(0)
        if request in self.requests.waiting:
            self._changes[request] = VoterChange(request, add, remove, self._gate.state)
        return request

    def hand_over(self, to: int) -> int:
        """Take a request to move the leadership."""
        request = self.requests.add(0)
        if request in self.requests.waiting:
            self._changes[request] = LeaderChange(request, self._me.sender, to)
        return request

    def give_up(self, request: int, reason: str = "") -> None:
        """P5: end a request, with an error that says whether it may still run."""
        reason = reason or self._why_no_leader() or TOO_LATE
        # A request keeps its first answer. So a query that waits for `at_least` gets its own error
        # here, and the one below is ignored.
        self._queries.give_up(request)
        may_run = self._commands.give_up(request)
        if change := self._changes.pop(request, None):
            may_run = change.was_sent
            # Once the change was sent, what it had waited for is no longer the reason.
            if change.waits_for and not may_run:
                reason = change.waits_for
        if may_run:
            summary = f"The request may have run, or may run later. {reason}"
            self.requests.answer(request, error=OutcomeUnknown(summary, None))
        else:
            self.requests.answer(request, error=NoQuorum(f"The request did not run. {reason}"))

    def _standing(self) -> Standing:
        eras = self._gate.state.eras
        if not self.store.marks.differing or eras is None:
            return Standing.SERVING
        return self._comparing.standing(eras.now)

    def _reject_if_outvoted(self) -> None:
        """P13: end the requests that this voter would answer from a state that is outvoted."""
        if not self.store.marks.differing or self._standing() is not Standing.OUTVOTED:
            return
        for request in (*self._queries.take_linearizable_reads(), *self._commands.open_requests()):
            if self._commands.give_up(request):
                summary = f"The request may have run, or may run later. {OUTVOTED}"
                self.requests.answer(request, error=OutcomeUnknown(summary, None))
            else:
                error = permanent(Unavailable(f"The request did not run. {OUTVOTED}"))
                self.requests.answer(request, error=error)

    def close(self) -> None:
        """End all requests, and take the last snapshot."""
        self.requests.is_closed = True
        for request in list(self.requests.waiting):
            self.give_up(request, "The engine was closed")
        # No further tick will come. A heartbeat sends the Accepts and the tip that were held back.
        if self._leading is not None and self._batcher.is_busy(self._batcher_time_s()):
            self._step(Beat())
            self._outbox.waiting.pop(self._me.sender, None)  # a closed engine takes no messages
            self._last_messages = self._take_messages()
        self.store.close(self._replica)

    def take_last_work(self) -> EngineWork:
        """The work that is left after :meth:`close`."""
        self.store.write_last()
        messages, self._last_messages = self._last_messages, []
        return EngineWork(messages, self.requests.take_answers(), self.store.take_writes())

    # --- input ------------------------------------------------------------------------------

    def tick(self) -> None:
        """Let one tick pass."""
        # A paused voter hears nobody. If its time went on, it would take the others for dead.
        if self.store.pauses_voter:
            return
        self._patience.tick()
        self._batcher.flush()
        self._step(Tick())
        self._step(self._catching_up.tick(self._gate.state))
        self._commands.tick(self._gate.state)
        self.store.work_on_snapshot(self._replica)
        state = self._gate.state
        self._peers.tick(state, has_leader=self.leader() != NO_BALLOT)
        if self._leading is not None and isinstance(state.role, Leader):
            self._leading.tick(state, state.role)
        # Each `advance` sends its probes and its request again, so it runs at the pace of retries.
        if state.tick % RETRY_TICKS == 0:
            for request, change in list(self._changes.items()):
                change.advance(state, self.leader(), self.requests, self._outbox)
                if request not in self.requests.waiting:
                    del self._changes[request]
        if state.tick % PERIOD_TICKS == 0:
            self._each_period(state)

    def _each_period(self, state: State) -> None:
        others = self._peers.others(state)
        # Voters of another history are ignored, but still told, so that both sides can warn.
        for voter in sorted({*others, *self._storage_checks.foreign(state)}):
            self._storage_checks.send_info(voter)
        for voter in self._rivals.to_probe(state):
            self._outbox.send(voter, Probe(state.tick))
        # Before the first slot, there are no seats to compare hashes with, and no sessions.
        if state.eras is None:
            return
        state_bytes = sum(map(len, self.store.log.snapshot.parts))
        hashes = self._comparing.each_period(state.eras.now, state_bytes)
        self._reject_if_outvoted()
        for voter in others:
            self._outbox.send(voter, hashes)
        if self._leading is not None:
            self._leading.close_unused(self._replica.sessions, state.eras.now)

    def receive(self, data: bytes) -> None:
        """Take an envelope from the network."""
        state = self._gate.state
        try:
            header, notice, messages = open_envelope(data, self._me)
        except FrameError as error:
            # P4: a damaged or misdirected envelope counts as lost. The reason is kept for `status`,
            # since wrong addresses may be why there is no leader.
            self._dropped[error.reason] += 1
            self._peers.dropped(state, error.reason)
            return
        # A paused voter takes no input, because its new boot number is not durable yet, or too much
        # waits for its storage. The checks keep out other histories, and old copies of a storage.
        if self.store.pauses_voter or not self._storage_checks.admits(state, header, notice):
            return
        self._peers.on_envelope(state, header)
        self._rivals.on_envelope(state, header)
        is_founded = header.salt == FOUNDED
        is_unknown = header.sender not in voters_now(self._gate.config, state)
        if is_founded and is_unknown and self.leader() == NO_BALLOT:
            # E7: all voters that this one knows may have been replaced while it was away.
            self._catching_up.ask_unknown(state, header.sender)
        # Before the first slot, a joining voter votes with nobody, and a founder not with those
        # that list other voters. Otherwise two majorities could each found a cluster.
        may_vote = self._peers.may_vote_with(state, header.salt)
        for message in messages:
            if type(message) is SnapshotPart and not is_founded:
                continue  # P8: only a cluster's state is copied, not what one machine began with
            # This storage was formatted with a saved state that is ahead of the running cluster. So
            # that state is not from the cluster's history, and a warning must say so.
            if state.genesis is None and is_founded and _is_cluster_behind(message, state):
                self._storage_checks.ignore_foreign(state, (header.sender, header.incarnation))
                return
            # Catch-up and probes always pass: they are how a joining voter gets the first slot.
            if may_vote or not isinstance(message, PeerMessage):
                self._dispatch((header.sender, header.incarnation, header.boot), message)

    def stored(self, number: int) -> None:
        """Note that a write is durable."""
        self._send(self.store.stored(number))

    def _dispatch(self, sender: InstanceId, message: Message) -> None:
        state = self._gate.state
        if isinstance(message, PeerMessage):
            if not self._should_drop(sender, message):
                self._step(Receive(*sender, message))
        elif isinstance(message, ToLeader):
            # Any other voter drops the request. Its sender repeats it to the next leader.
            if self._leading is not None and isinstance(state.role, Leader):
                self._step(self._leading.take(state, state.role, sender, message))
        elif isinstance(message, ReadSlot | Probed):
            if message.asker == self._instance_id:  # P3: else it is for an earlier instance
                self._on_reply(sender, message)
        elif isinstance(message, AskLog):
            self._on_ask_log(sender, message)
        elif isinstance(message, Entries):
            self._on_entries(sender, message)
        elif isinstance(message, SnapshotPart):
            if snapshot := self._catching_up.on_part(state, sender[0], message):
                self._install(sender, snapshot, message.marks)
        elif isinstance(message, Probe):
            self._on_probe(sender, message)
        else:
            self._comparing.on_hashes(sender, message)
            self._reject_if_outvoted()

    def _should_drop(self, sender: InstanceId, message: PeerMessage) -> bool:
        """True if ``message`` is treated as lost, which is always safe."""
        # A leader that has long committed nothing must give way, even if its heartbeats still pass.
        if type(message) is HeartbeatAck:  # R9: without these, the leader steps down
            return self._leading is not None and self._leading.is_stalled
        state = self._gate.state
        # The network may repeat old messages for ever, which would keep a dead leader in office.
        if type(message) is Heartbeat:
            return self._replay_filters[sender[:2]].is_old(state, message)
        # An Accept is also dropped if it would fill the memory of a voter that is far behind, or if
        # its commands would be applied to a machine that lacks the cluster's first state.
        return type(message) is Accept and (
            self._replay_filters[sender[:2]].is_old(state, message)
            or not self._ahead.admits(state, message)
            or self._needs_first_state(message.values)
        )

    def _needs_first_state(self, values: tuple[bytes, ...]) -> bool:
        """P8: true if ``values`` begin a cluster that this storage did not found, and whose first
        state it lacks. A new disk may have been formatted without joining=True."""
        if self._gate.state.genesis is not None or self._has_copied_state:
            return False
        genesis = genesis_of(values, None)
        # The first slot lists the founders' storages, and a founder has the first state already.
        if genesis is None or self._me.incarnation in genesis.incarnations:
            return False
        self._catching_up.lacks_first_state = True
        return True

    def _on_ask_log(self, sender: InstanceId, asked: AskLog) -> None:
        if reply := self.store.serve(sender[0], asked):
            self._outbox.send(sender[0], reply)

    def _on_entries(self, sender: InstanceId, entries: Entries) -> None:
        state = self._gate.state
        is_next = entries.values and entries.first == state.fixed + 1
        # Two logs with different hash chains at the same slot are different histories, as when one
        # side was formatted again under the same cluster id.
        if is_next and state.genesis is not None and entries.chain_before != state.chain:  # P8
            self._storage_checks.ignore_foreign(state, sender[:2])
        # Called for its effect: with `lacks_first_state` set, these entries are not learned, and
        # the next request asks for a snapshot.
        self._needs_first_state(entries.values)
        self._step(self._catching_up.on_entries(state, sender[0], entries))

    def _on_probe(self, sender: InstanceId, probe: Probe) -> None:
        # P6: a change of the voters needs proof that this storage works, and an idle one gives
        # none. The asker watches the number of writes in the replies.
        if probe.tests_storage:
            self.store.test()
        # The asker takes the reply as a sign that all earlier Accepts have arrived, or are lost.
        self._batcher.flush()
        reply = Probed(sender, probe.tick, self._gate.state.fixed, self.leader(), self.store.writes)
        self._outbox.send(sender[0], reply)

    def _on_reply(self, sender: InstanceId, reply: ReadSlot | Probed) -> None:
        if isinstance(reply, ReadSlot):
            self._queries.confirm(reply)
            # P9: any read of this instance began after its start, so the first reply will do.
            if self._commands.start_slot is None:
                self._commands.start_slot = reply.slot
            return
        self._rivals.on_probed(sender[:2], reply.tick)
        # Two machines may answer under one id. The reply of the wrong one says nothing about what
        # the other has received, and must not decide which storage is added.
        gives_way = partial(self._rivals.gives_way, self._gate.state, sender[:2])
        if not gives_way(is_added=False):
            self._commands.on_probed(self._gate.state, sender[0], reply)
            self._catching_up.on_probed(sender[0], reply)
        for change in self._changes.values():
            if isinstance(change, VoterChange) and not gives_way(is_added=sender[0] in change.add):
                change.on_probed(*sender[:2], reply)

    # --- the algorithm and its effects ------------------------------------------------------

    def _step(self, event: Event | None) -> None:
        if event is None:
            return
        was = self._gate.state.role
        effects = self._gate.step(event)
        state = self._gate.state
        # A vote that commits has completed a quorum, which gets the next Accepts without delay.
        leader = was if effects.fixed and type(was) is Leader else None
        if leader is not None and type(event) is Receive and type(event.message) is Accepted:
            self._batcher.decided(leader, event.sender)
        if not isinstance(state.role, Leader):
            self._leading = None
        elif self._leading is None:  # a leader never changes its ballot
            self._leading = Leading(self._gate, state.role, self._outbox)
        # For `status`: a leader that is lost and heard again under its ballot is no new election.
        if state.leader > self._newest_leader:
            self._newest_leader = state.leader
            self._elections += 1
        # Only new proposals are held. An Accept that is repeated, or has waited for a window, is
        # late already.
        may_hold = self._leading is not None and self._leading.may_hold_accepts
        self._send(effects.sends, may_hold=may_hold and type(event) is Propose)
        for run in effects.fixed:
            self._apply(run)
        for catchup in effects.catchups:
            self._catching_up.ask(self._gate.state, catchup.voter)

    def _send(self, sends: Iterable[Send], *, may_hold: bool = False) -> None:
        for send in sends:
            if send.to == self._me.sender:
                self._outbox.send(send.to, send.message)
            elif may_hold:
                self._batcher.send(send.to, send.message, self._batcher_time_s())
            else:
                # The batcher holds no Accept that follows a proposal which it has not seen. So the
                # Accept that announces the commit of a follower's command is not delayed either.
                self._batcher.flush()
                self._outbox.send(send.to, send.message)

    def _batcher_time_s(self) -> float:
        return self._gate.state.tick * BATCHER_TICK_S

    def _apply(self, run: FixedRun) -> None:
        replica, commands, hash_slots = self._replica, self._commands, self._comparing.hash_slots
        self.store.add(run)
        checksums, hashes = self.store.log.checksums, replica.hashes
        for slot, _, outcome in replica.apply(run):
            checksums.append(hashes.last_outcome)
            value = replica.value
            # Checked at each slot, since later slots of this run may use the session. Session 0
            # means none, both in a value and in `commands`.
            if value.kind in _SESSION_KINDS:
                commands.use_sessions(replica.sessions)
            elif value.session == commands.session != 0 and outcome is not None:
                commands.applied(value, outcome, self._raised.get(slot))
            # Within the run, since voters can compare their states only at the same slot.
            if hash_slots and slot % hash_slots == 0:
                self._comparing.hash_state()

    def _note_raised(self, _method: str, slot: int, error: Exception) -> None:
        self._raised = {slot: error}

    def _install(
        self, sender: InstanceId, encoded: EncodedSnapshot, marks: tuple[Mark, ...]
    ) -> None:
        snapshot, state = decode_snapshot(b"".join(encoded.parts)), self._gate.state
        # The state before the first slot is the one snapshot that is needed without being ahead.
        is_first_state = (snapshot.slot, snapshot.chain) == (state.fixed, state.chain)
        is_own_history = state.genesis is None or snapshot.formed == state.genesis
        # Late snapshots were dropped before this. So this one is of another history, and would
        # replace this voter's data with that of another cluster.
        if not (is_own_history and (is_first_state or snapshot.slot > state.fixed)):  # P8
            self._storage_checks.ignore_foreign(state, sender[:2])
            return
        self._catching_up.lacks_first_state, self._has_copied_state = False, True
        self._comparing.before_copy(sender[:2], snapshot.slot, marks)
        # The machine and the log come before the step, which may commit and apply later slots.
        self._replica.restore(snapshot)
        self.store.install(encoded, snapshot, marks)
        self._commands.use_sessions(snapshot.sessions)
        self._step(Install(snapshot.slot, snapshot.chain, snapshot.formed, snapshot.eras))
        # A voter that fell so far behind probably has a slow link, and would be a poor leader.
        # Needing the first state is no such sign.
        if not is_first_state:
            self._patience.hold_back()

    # --- output -----------------------------------------------------------------------------

    def take_work(self) -> EngineWork:
        """Do all that can be done now. Requests wait for this call, so that they form batches."""
        leader = self.leader()
        # A leader drops all requests until the first slot is committed, which sets `eras`.
        has_leader = leader != NO_BALLOT and self._gate.state.eras is not None
        if has_leader and self._standing() is not Standing.UNDECIDED:  # P13
            self._commands.send(leader, self._replica.applied)
            self._queries.send(leader, self._gate.state.tick)
        self._settle()
        # A vote whose records are stored already is released at once. If it is for this voter, it
        # may lead to further records and votes.
        while votes := self.store.write():
            self._send(votes)
            self._settle()
        # After the steps above, which may have confirmed reads and applied their slots.
        self._queries.answer()
        messages = self._take_messages()
        return EngineWork(messages, self.requests.take_answers(), self.store.take_writes())

    def _take_messages(self) -> list[tuple[int, bytes]]:
        if not self._outbox.waiting:
            return []
        state = self._gate.state
        notice = partial(self._storage_checks.notice, state)
        return self._outbox.take_envelopes(self._peers.founding_code(state), notice)

    def _settle(self) -> None:
        """Deliver this voter's messages to itself, and run the leader's part, until all is done."""
        is_busy, waiting, me = True, self._outbox.waiting, self._me.sender
        while is_busy:
            while messages := waiting.pop(me, None):
                for message in messages:
                    self._dispatch(self._instance_id, message)
            state, event = self._gate.state, None
            if self._leading is not None and isinstance(state.role, Leader):
                event = self._leading.next_event(state, state.role)
                self._step(event)
            is_busy = event is not None or me in waiting

    @property
    def applied(self) -> int:
        """The newest slot that the machine has applied."""
        return self._replica.applied

    @property
    def last_accepted(self) -> int:
        """The highest slot that this voter has accepted."""
        return self._gate.state.last_accepted

    def leader(self) -> Ballot:
        """The ballot of the leader that would serve this engine's requests, or NO_BALLOT."""
        state = self._gate.state
        # The algorithm may still name this voter after it has yielded to a higher ballot.
        is_deposed = state.leader.voter == self._me.sender and self._leading is None
        if is_deposed or self.store.pauses_voter or not self._peers.is_voting(state):
            return NO_BALLOT
        return state.leader

    def _why_no_leader(self) -> str:
        if self.leader() != NO_BALLOT:
            return ""
        if self.store.pauses_voter:
            return "This voter is waiting for its storage: a write has not been reported as stored"
        state = self._gate.state
        return self._peers.why_no_leader(state, self._storage_checks.other_first_states(state))

    def status(self) -> EngineStatus:
        """This engine's view of itself and its cluster."""
        state = self._gate.state
        return EngineStatus(
            voter=self._me.sender,
            voters=voters_now(self._gate.config, state),
            is_voting=self._peers.is_voting(state),
            leader=self.leader().voter or None,
            why_no_leader=self._why_no_leader(),
            elections=self._elections,
            silent=self._peers.silent(state),
            applied=self._replica.applied,
            waiting=len(self.requests.waiting),
            differs_from=self._comparing.differs_from,
            snapshot_error=self.store.snapshot_error,
            dropped=dict(self._dropped),
            warnings=(
                *self._warnings,
                *sorted(self._comparing.warnings),
                *self._storage_checks.warnings(state),
                *self._peers.warnings(state),
                *self._rivals.warnings(state),
            ),
        )
