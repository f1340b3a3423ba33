"""The shell of the algorithm inside an engine. It passes each input to its part, and carries out
the effects. It makes no protocol decisions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

import msgspec

from trex_paxos.core.chain import FixedRun, chain_start
from trex_paxos.core.engine.admin import LeaderChange, VoterChange
from trex_paxos.core.engine.catchup import CatchingUp
from trex_paxos.core.engine.commands import Commands
from trex_paxos.core.engine.leading import Leading
from trex_paxos.core.engine.log import EncodedSnapshot
from trex_paxos.core.engine.messages import (
    FOUNDED,
    RETRY_TICKS,
    AskLog,
    Entries,
    Hashes,
    Life,
    Message,
    Outbox,
    Probe,
    Probed,
    ReadSlot,
    SnapshotPart,
    ToLeader,
    open_envelope,
)
from trex_paxos.core.engine.queries import Queries
from trex_paxos.core.engine.records import Stored
from trex_paxos.core.engine.requests import Requests
from trex_paxos.core.engine.status import Peers
from trex_paxos.core.engine.store import Store, recover
from trex_paxos.core.engine.values import EngineStatus, EngineWork
from trex_paxos.core.machine import Machine
from trex_paxos.core.monitoring.comparison import VoterComparison
from trex_paxos.core.paxos.state import (
    Config,
    Event,
    Install,
    Leader,
    Receive,
    Send,
    Tick,
    voters_now,
)
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.wire.frames import FrameError
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    WINDOW_SLOTS_MAX,
    Accept,
    Ballot,
    HeartbeatAck,
    Kind,
    PeerMessage,
)

ELECTION_TICKS_MIN: Final = 50
"""Twice a voter's timeout, because the application and its snapshots share the engine's thread."""
ELECTION_TICKS_MAX: Final = 75
PERIOD_TICKS: Final = 50
"""The interval at which hashes are compared, and unused sessions closed."""
AHEAD_SLOTS_MAX: Final = 2 * WINDOW_SLOTS_MAX
"""A voter that is further behind catches up first. Else it would collect values without a bound."""


class Node:
    """One start of the voter whose records are ``stored``. ``Engine`` describes the calls."""

    def __init__(self, machine: Machine, stored: Stored) -> None:
        me = self._me = msgspec.structs.replace(stored.writer, boot=stored.writer.boot + 1)  # P3
        self._life: Life = me.sender, me.incarnation, me.boot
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
        self._gate = VoteGate(config, state)
        self.store: Final = Store(me, stored.founding, self._gate, log)
        self.requests: Final = Requests()
        self._outbox = Outbox(me)
        self._peers = Peers(config, stored.founding)
        self._catching_up = CatchingUp(self._outbox)
        self._commands = Commands(self._life, self.requests, self._outbox)
        self._queries = Queries(self._replica, self.requests, self._outbox)
        self._changes: dict[int, VoterChange | LeaderChange] = {}
        self._leading: Leading | None = None
        self._comparison = VoterComparison(
            self._life[:2], self._replica.hashes, states_count=False, hides_state=True
        )
        self._dropped: Counter[str] = Counter()
        self._newest_leader = NO_BALLOT
        self._elections = 0

    # --- requests ---------------------------------------------------------------------------

    def submit(self, command: bytes) -> int:
        """Take a command."""
        request = self.requests.add(len(command))
        if request in self.requests.waiting:
            self._commands.add(request, command)
        return request

    def query(self, query: bytes) -> int:
        """Take a query."""
        request = self.requests.add(len(query))
        if request in self.requests.waiting:
            self._queries.add(request, query)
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

    def give_up(self, request: int) -> None:
        """P5: end a request, with an error that says whether it may still run."""
        why = self._why_no_leader() or (
            "The voters have not answered in time. If this lasts, check their storages, and that "
            "the network carries MESSAGE_BYTES_MAX in both directions"
        )
        self._queries.give_up(request)
        may_run = self._commands.give_up(request)
        if change := self._changes.pop(request, None):
            may_run = change.was_sent
            if change.waits_for and not may_run:
                why = change.waits_for
        if may_run:
            summary = f"The request may have run, or may run later. {why}"
            self.requests.answer(request, error=OutcomeUnknown(summary, None))
        else:
            self.requests.answer(request, error=NoQuorum(f"The request did not run. {why}"))

    # --- input ------------------------------------------------------------------------------

    def tick(self) -> None:
        """Let one tick pass."""
        if self.store.pauses_voter:
            return
        self._step(Tick())
        self._step(self._catching_up.tick(self._gate.state))
        self._commands.tick(self._gate.state)
        self.store.work_on_snapshot(self._replica)
        state = self._gate.state
        if self._leading is not None:
            self._leading.tick(state)
        if state.tick % RETRY_TICKS == 0:
            for request, change in list(self._changes.items()):
                change.go_on(state, self.leader(), self.requests, self._outbox)
                if request not in self.requests.waiting:
                    del self._changes[request]
        if state.tick % PERIOD_TICKS == 0 and state.eras is not None:
            self._comparison.use_voters(state.eras.now.disks)
            self._comparison.compare()
            hashes = Hashes(self._comparison.fingerprints(), self._comparison.compared())
            for voter in self._peers.others(state):
                self._outbox.send(voter, hashes)
            if self._leading is not None:
                self._leading.close_unused(self._replica.sessions, state.eras.now)

    def receive(self, data: bytes) -> None:
        """Take an envelope from the network."""
        try:
            header, messages = open_envelope(data, self._me)
        except FrameError as error:
            self._dropped[error.reason] += 1
            return
        if self.store.pauses_voter:
            return
        self._peers.hear(self._gate.state, header)
        if header.salt == FOUNDED and self.leader() == NO_BALLOT:
            self._ask_if_unknown(header.sender)
        may_vote = self._peers.may_vote_with(self._gate.state, header.salt)
        for message in messages:
            if may_vote or not isinstance(message, PeerMessage):
                self._dispatch((header.sender, header.incarnation, header.boot), message)

    def _ask_if_unknown(self, sender: int) -> None:
        """E7: all voters that this one knows may have been replaced while it was away."""
        state = self._gate.state
        if sender not in voters_now(self._gate.config, state):
            self._catching_up.ask_unknown(state, sender)

    def stored(self, number: int) -> None:
        """Take the end of a write."""
        self._send(self.store.stored(number))

    def _dispatch(self, sender: Life, message: Message) -> None:
        state = self._gate.state
        if isinstance(message, PeerMessage):
            if not self._drops(message):
                self._step(Receive(*sender, message))
        elif isinstance(message, ToLeader):
            if self._leading is not None and isinstance(state.role, Leader):
                self._step(self._leading.take(state, state.role, sender, message))
        elif isinstance(message, ReadSlot | Probed):
            if message.asker == self._life:  # P3: else it is for an earlier start or storage
                self._on_reply(sender, message)
        elif isinstance(message, AskLog):
            self._outbox.send(sender[0], self.store.serve(sender[0], message))
        elif isinstance(message, Entries):
            self._step(self._catching_up.on_entries(state, sender[0], message))
        elif isinstance(message, SnapshotPart):
            if snapshot := self._catching_up.on_part(state, sender[0], message):
                self._install(snapshot)
        elif isinstance(message, Probe):
            self._outbox.send(sender[0], Probed(sender, message.tick, state.fixed, self.leader()))
        else:
            self._comparison.hear(sender[:2], sender[2], message.fingerprints, message.compared)
            self._comparison.compare()

    def _drops(self, message: PeerMessage) -> bool:
        """True if ``message`` is treated as lost, which is always safe."""
        if type(message) is HeartbeatAck:  # R9: without these, the leader steps down
            return self._leading is not None and self._leading.is_stalled
        return type(message) is Accept and message.first > self._gate.state.fixed + AHEAD_SLOTS_MAX

    def _on_reply(self, sender: Life, reply: ReadSlot | Probed) -> None:
        if isinstance(reply, ReadSlot):
            self._queries.confirm(reply)
            return
        self._commands.on_probed(sender[0], reply)
        self._catching_up.on_probed(sender[0], reply)
        for change in self._changes.values():
            if isinstance(change, VoterChange):
                change.hear(*sender[:2], reply)

    # --- the algorithm and its effects ------------------------------------------------------

    def _step(self, event: Event | None) -> None:
        if event is None:
            return
        effects = self._gate.step(event)
        state = self._gate.state
        if not isinstance(state.role, Leader):
            self._leading = None
        elif self._leading is None:  # a leader never changes its ballot
            self._leading = Leading(self._gate, state.role, self._outbox)
        if state.leader > self._newest_leader:
            self._newest_leader = state.leader
            self._elections += 1
        self._send(effects.sends)
        for run in effects.fixed:
            self._apply(run)
        for catchup in effects.catchups:
            self._catching_up.ask(self._gate.state, catchup.voter)

    def _send(self, sends: Iterable[Send]) -> None:
        for send in sends:
            self._outbox.send(send.to, send.message)

    def _apply(self, run: FixedRun) -> None:
        replica, commands = self._replica, self._commands
        self.store.add(run)
        for slot, _, outcome in replica.apply(run):
            value = replica.value
            if value.kind in (Kind.OPEN, Kind.CLOSE):
                commands.use_sessions(replica.sessions)
            elif value.session == commands.session and outcome is not None:
                commands.applied(value.sequence, outcome, self._raised.get(slot))

    def _note_raised(self, _method: str, slot: int, error: Exception) -> None:
        self._raised = {slot: error}

    def _install(self, encoded: EncodedSnapshot) -> None:
        snapshot = decode_snapshot(b"".join(encoded.parts))
        self._replica.restore(snapshot)
        self.store.install(encoded, snapshot.chain)
        self._commands.use_sessions(snapshot.sessions)
        self._step(Install(snapshot.slot, snapshot.chain, snapshot.formed, snapshot.eras))

    # --- output -----------------------------------------------------------------------------

    def take_work(self) -> EngineWork:
        """Do all that can be done now. Requests wait for this call, so that they form batches."""
        leader = self.leader()
        if leader != NO_BALLOT and self._gate.state.eras is not None:
            self._commands.send(leader)
            self._queries.send(leader, self._gate.state.tick)
        self._settle()
        while votes := self.store.write():
            self._send(votes)
            self._settle()
        self._queries.answer()
        messages = self._outbox.take_envelopes(self._peers.mark(self._gate.state))
        return EngineWork(messages, self.requests.take_answers(), self.store.take_writes())

    def _settle(self) -> None:
        """Deliver the messages to this voter itself, and lead, until nothing is left to do."""
        is_busy = True
        while is_busy:
            while messages := self._outbox.take_own():
                for message in messages:
                    self._dispatch(self._life, message)
            state, event = self._gate.state, None
            if self._leading is not None and isinstance(state.role, Leader):
                event = self._leading.next_event(state, state.role)
                self._step(event)
            is_busy = event is not None or self._outbox.has_own

    def leader(self) -> Ballot:
        """The ballot of the leader that would serve this engine's requests, or NO_BALLOT."""
        state = self._gate.state
        is_deposed = state.leader.voter == self._me.sender and self._leading is None
        if is_deposed or self.store.pauses_voter or not self._peers.is_voting(state):
            return NO_BALLOT
        return state.leader

    def _why_no_leader(self) -> str:
        if self.leader() != NO_BALLOT:
            return ""
        if self.store.pauses_voter:
            return "This voter waits for its storage: a write has not been reported as stored"
        return self._peers.why_no_leader(self._gate.state)

    def status(self) -> EngineStatus:
        """This engine's view of itself and its cluster."""
        state, divergence = self._gate.state, self._comparison.divergence()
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
            differs_from=divergence.voters if divergence else (),
            snapshot_error=self.store.snapshot_error,
            dropped=dict(self._dropped),
        )
