"""What an engine does while it is the leader: it serves the requests of all engines, including its
own.

This state belongs to one ballot, and is discarded when the engine stops leading. The engines then
resend their requests to the next leader.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

from trex_paxos.core.engine.commands import OWNER
from trex_paxos.core.engine.messages import (
    AskChange,
    AskHandOver,
    AskRead,
    Forward,
    InstanceId,
    OpenSession,
    Outbox,
    ReadSlot,
    ToLeader,
)
from trex_paxos.core.eras import era_value, why_no_effect
from trex_paxos.core.paxos.algorithm import window_left
from trex_paxos.core.paxos.reads import ReadIndex, last_recovered, read_index
from trex_paxos.core.paxos.state import Beat, Leader, Propose, StartHandOver, State
from trex_paxos.core.paxos.vote_gate import VoteGate
from trex_paxos.core.sessions import Sessions
from trex_paxos.core.wire.messages import WINDOW_SLOTS_MAX, Era, Kind, Value, encode_value

FAR_TICKS: Final = 2
"""A quorum is far away if it has lately answered no heartbeat sooner. Those answers wait for no
disk, and a busy machine is quick now and then. One tick may be rounding."""
LATELY_TICKS: Final = 50
FAR_PROPOSALS_MAX: Final = 4
"""The proposals of one tick for a quorum that is far away. Further commands share the next."""
STALL_TICKS: Final = 400
"""A leader steps down if it can commit nothing for this long. Its heartbeats may still arrive, as
on a path that loses only large messages."""
READS_MAX: Final = 4096
"""Maximum number of waiting read requests. Further ones are dropped, and their senders retry."""


class _Inbox:
    """One session's forwarded commands. Each is proposed once by this leader, and in order.

    All numbers below ``next`` were proposed, and ``values`` has none of them. A command that has
    overtaken another waits here for it. A later copy replaces a waiting one, which is how a skip
    takes back a command that was given up.
    """

    def __init__(self, session: int) -> None:
        self.session = session
        self.next = 1
        self.values: dict[int, bytes] = {}
        """By sequence number. The sender's limit on sent commands bounds them."""

    def add(self, forward: Forward) -> None:
        ballot, unanswered = forward.ballot, forward.unanswered
        if unanswered > self.next:  # an earlier leader has proposed those below
            self.next = unanswered
            self.values = {key: value for key, value in self.values.items() if key >= unanswered}
        skipped, usual = Kind.SKIP, Kind.COMMAND
        for sequence, command in enumerate(forward.commands, forward.first):
            if sequence >= self.next:
                kind = skipped if command is None else usual
                value = Value(kind, ballot, 0, self.session, sequence, unanswered, command or b"")
                self.values[sequence] = encode_value(value)


class Leading:
    """The requests that wait at the new leader ``role``.

    A value leaves its queue only when the algorithm has room for it, and this leader never takes
    the same command again. So the caller must step each event of :meth:`next_event` at once.
    ``_reads`` and ``_awaited`` are in ascending order, so only their first entries can be due next.
    """

    def __init__(self, gate: VoteGate, role: Leader, outbox: Outbox) -> None:
        self.ballot: Final = role.ballot
        self._config = gate.config
        self._sender = gate.sender
        self._outbox = outbox
        self._recovered = last_recovered(role)
        self._inboxes: dict[int, _Inbox] = {}
        """By voter, in the order in which they are served."""
        self._others: dict[bytes, int] = {}
        """The values to propose that are not commands, each with the voter that waits for it."""
        self._reads: deque[tuple[ReadIndex, InstanceId, int]] = deque()
        self._awaited: deque[int] = deque()
        """The last slot of each proposal whose commit a follower is waiting for."""
        self._fixed = self._stalled_ticks = 0
        self._was_full = self._may_have_values = False
        self._answer_ages = deque([0], maxlen=LATELY_TICKS)
        """At each recent tick, the age of the newest heartbeat that a quorum had answered."""
        self._round_trip_ticks = 0
        self._proposals = 0
        """Since the last tick."""

    @property
    def is_stalled(self) -> bool:
        """True if this leader should step down."""
        return self._stalled_ticks >= STALL_TICKS

    @property
    def may_hold_accepts(self) -> bool:
        """True if the newest proposal may wait for the next tick (``paxos.accept_batching``)."""
        # A follower answers its callers from its own machine, so it needs the values and the tip.
        if self._awaited:
            return False
        # Proposals for a distant quorum overlap. If a follower failed, all commits of the next
        # round trip would wait for a tick, instead of only one.
        return self._round_trip_ticks < FAR_TICKS

    def tick(self, state: State, role: Leader) -> None:
        """Measure the round trip, and the time in which values wait and none is committed."""
        self._answer_ages.append(state.tick - role.quorum_tick)
        self._round_trip_ticks = min(self._answer_ages) - 1  # an answer shows at the next tick
        self._proposals = 0
        is_waiting = state.accepted and state.fixed == self._fixed
        self._stalled_ticks = self._stalled_ticks + 1 if is_waiting else 0
        self._fixed = state.fixed

    def take(
        self, state: State, role: Leader, sender: InstanceId, message: ToLeader
    ) -> StartHandOver | None:
        """Take a request. Returns an event for the algorithm, if the request needs one."""
        voter, incarnation, _ = sender
        # The sender repeats its request when it knows this ballot. Before the first slot, nobody
        # can tell which storages vote.
        if message.ballot != self.ballot or state.eras is None:
            return None
        match message:
            # A repeated or outdated change would take a slot, and have no effect.
            case AskChange(change=change) if not why_no_effect(state.eras, change):
                self._others[era_value(change, Value(Kind.ERA, self.ballot))] = voter
            case _ if not state.eras.now.has(voter, incarnation):
                pass  # a storage that does not vote may only ask for a change
            case Forward(session=session):
                # A session's id is the slot that opened it, so a higher one is newer. Nobody waits
                # for the commands of the old one any more.
                if voter not in self._inboxes or self._inboxes[voter].session < session:
                    self._inboxes[voter] = _Inbox(session)
                # A lower session is that of an earlier instance.
                if self._inboxes[voter].session == session:
                    self._inboxes[voter].add(message)
                    self._may_have_values = True
            case AskRead(request=request):
                if len(self._reads) < READS_MAX:
                    self._reads.append((read_index(state, role, self._recovered), sender, request))
            case OpenSession():
                # Repeats that wait together have one key. Later ones open spare sessions, which
                # `close_unused` ends.
                value = Value(Kind.OPEN, self.ballot, command=OWNER.pack(*sender))
                self._others[encode_value(value)] = voter
            # With 0, the algorithm itself chooses a successor that answers.
            case AskHandOver(to=to) if to == 0 or self._could_lead(state, role, to):
                return StartHandOver(to)
            case _:
                pass
        return None

    def _could_lead(self, state: State, role: Leader, voter: int) -> bool:
        """P6: commits pause during a hand-over, so its target must not be silent or behind."""
        return any(
            ack.voter == voter
            and state.tick - ack.tick <= 2 * self._config.heartbeat_ticks
            and state.fixed - ack.fixed <= 4 * WINDOW_SLOTS_MAX
            for ack in role.acks
        )

    def close_unused(self, sessions: Sessions, era: Era) -> None:
        """Close all sessions but one for each voter: the first of its newest instance."""
        in_use: dict[int, tuple[int, int]] = {}
        for name in sorted(sessions.open):
            voter, incarnation, boot = OWNER.unpack(sessions.open[name].owner)
            # Among the sessions of one instance the lowest stays, since `Commands` uses that one.
            if era.has(voter, incarnation) and boot > in_use.get(voter, (0, 0))[0]:
                in_use[voter] = boot, name
        for name in sorted(set(sessions.open) - {name for _, name in in_use.values()}):
            value = Value(Kind.CLOSE, self.ballot, session=name)
            self._others[encode_value(value)] = self._config.voter

    def next_event(self, state: State, role: Leader) -> Propose | Beat | None:
        """Reply to the confirmed reads, and return the algorithm's next event, if there is one."""
        # A read waits until a quorum has answered a heartbeat that was sent after it arrived.
        # Otherwise a newer leader might have committed slots that the read would miss.
        while self._reads and self._reads[0][0].is_reached(role.beat_acked, state.fixed):
            index, asker, request = self._reads.popleft()
            self._outbox.send(asker[0], ReadSlot(asker, request, index.slot))
        # A follower answers its caller only when it learns of the commit. That is worth a heartbeat
        # now, instead of one at the next tick.
        has_news = False
        while self._awaited and self._awaited[0] <= state.fixed:
            has_news = self._awaited.popleft() > role.announced
        if proposal := self._proposal(state, role):
            self._proposals += 1
            return proposal  # its Accept announces the commits too
        # A round for the newest read also serves all earlier ones.
        if has_news or (self._reads and self._reads[-1][0].needs_round(role)):
            return Beat()
        return None

    def _may_overlap(self) -> bool:
        """True if a proposal need not wait for the commit of earlier ones. Each costs every voter a
        sync, whatever its size, so commands usually wait and share one."""
        if self._was_full:  # it has filled the followers' windows, so batches cannot get larger
            return True
        is_far = self._round_trip_ticks >= FAR_TICKS
        # A commit that takes much longer than a round trip waits for something else, such as disks.
        waits_for_network = is_far and self._stalled_ticks <= 2 * self._round_trip_ticks
        return waits_for_network and self._proposals < FAR_PROPOSALS_MAX

    def _proposal(self, state: State, role: Leader) -> Propose | None:
        if state.eras is None or (role.flights and not self._may_overlap()):
            return None
        is_first = role.next_slot == state.eras.now.first
        # Most calls have nothing to propose, and are spared the work on the windows.
        if not (self._may_have_values or self._others or is_first):
            self._was_full = False
            return None
        slots, size = window_left(state)
        size = min(size, self._sender.room(state))  # S1
        # A window is full, or a hand-over runs. The values stay queued for a later call.
        if not size:
            return None
        values: list[bytes] = []
        is_awaited = False
        for voter, value in self._take_values():
            values.append(value)
            is_awaited = is_awaited or voter != self._config.voter
            size -= len(value)
            if len(values) == slots or size <= 0:
                break
        self._was_full = size <= 0
        if is_awaited:
            self._awaited.append(role.next_slot + len(values) - 1)
        if not values and is_first:
            # A change of the voters is answered once the new ones have committed a slot.
            values.append(encode_value(Value(Kind.NOOP, self.ballot)))
        return Propose(tuple(values)) if values else None

    def _take_values(self) -> Iterator[tuple[int, bytes]]:
        """Remove and yield the values that can be proposed, each with the voter that waits."""
        # These are few, and come first so that a flood of commands cannot starve them.
        for value in list(self._others):
            yield self._others.pop(value), value
        for voter in list(self._inboxes):
            inbox = self._inboxes[voter] = self._inboxes.pop(
                voter
            )  # round robin: move it to the end
            # The caller may stop at any yield, so the inbox is brought up to date before it.
            while inbox.next in inbox.values:
                inbox.next += 1
                yield voter, inbox.values.pop(inbox.next - 1)
        # Not reached if the caller has stopped early, when values may be left.
        self._may_have_values = False
