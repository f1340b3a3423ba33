"""Paces and retransmits the messages of the Paxos algorithm, so that a slow link does not become
congested.

The algorithm emits each Accept only once. This module only delays, repeats, drops and splits
messages, or replaces their *tip* (the announcement of the last committed slot) with an older one,
which is still true. None of that tells the receiver anything new, so it cannot affect safety. The
rules are:

S1  Each follower has a window (``pacing``). Accepts beyond it wait at the leader, and a leader
    proposes only what the followers of a quorum can take now.
S2  An uncommitted Accept is repeated after a back-off without progress, and only once the follower
    has answered a later message. Until then the first copy is probably on its way. A few small
    copies need no such sign.
S3  No tip names slots that are still on their way to the follower, which would fetch them too. The
    follower gets the newer tip as soon as they have arrived.
S4  A committed Accept is never repeated, and waits for the window only for a limited time. The
    follower then catches up (R7), so a slow follower delays no other.
S5  A follower repeats its newest vote for large values at a heartbeat, while they are uncommitted.
    So a lost vote costs no second copy of the values.
S6  A voter sends a candidate no values while earlier ones are being transmitted. Where nothing
    overtakes them, the candidate cannot ask again so soon: it waits for a promise first.
S7  On a crowded link, small Accepts take the path of large ones. As datagrams, a window of them
    would overflow the link's queue. Distance or loss alone makes no link crowded.
"""

from __future__ import annotations

from trex_paxos.core.pacing import SMALL_BYTES
from trex_paxos.core.paxos.feed import Feed, IsSending
from trex_paxos.core.paxos.state import (
    Config,
    Event,
    Leader,
    Receive,
    Send,
    State,
    Tick,
    contiguous,
    voters_now,
)
from trex_paxos.core.quorum import Tally
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    WINDOW_BYTES_MAX,
    Accept,
    Accepted,
    Fetched,
    Heartbeat,
    HeartbeatAck,
    Refused,
)


class Sender:
    """Paces the messages of one voter. ``is_sending`` is None if no message overtakes another.

    ``_feeds`` has one feed for each other voter while this one leads, and is empty otherwise. Feeds
    last for one ballot, and so for one set of voters. Their open Accepts can go with them, because
    the next election recovers whatever may be committed (R3). ``_vote`` names only stored values,
    so a copy of it need not wait for the disk (R5).
    """

    def __init__(self, config: Config, is_sending: IsSending | None) -> None:
        self._config = config
        self._is_sending = is_sending
        self._ballot = NO_BALLOT
        """The ballot under which this voter leads."""
        self._feeds: dict[int, Feed] = {}
        self._vote: Accepted | None = None
        """The newest votes for adjacent slots that have left, merged."""
        self._vote_tick = 0

    def room(self, state: State) -> int:
        """S1: the bytes that a leader should propose now. Above 0, one value of any size fits."""
        config, tick = self._config, state.tick
        rooms = [(feed.room(tick), voter) for voter, feed in self._feeds.items()]
        rooms.append((WINDOW_BYTES_MAX, config.voter))
        quorums, voters = config.quorums(voters_now(config, state)), []
        # The quorum with the most room decides, so that a slow minority delays no commit.
        for room, voter in sorted(rooms, reverse=True):
            voters.append(voter)
            if quorums.accept(voters) is Tally.WIN:
                return room
        return 0

    def is_crowded(self, voter: int) -> bool:
        """S7: true if an Accept for ``voter`` should go by TCP, whatever its size."""
        feed = self._feeds.get(voter)
        return feed is not None and feed.is_crowded()

    def slow_voters(self, tick: int) -> list[int]:
        """The followers for whose votes this leader has lately had to wait (RS2)."""
        return [voter for voter, feed in self._feeds.items() if tick < feed.slow_until]

    def pace(self, state: State, event: Event, sends: list[Send]) -> list[Send]:
        """The messages to send now, after a step in which ``event`` has led to ``state`` and to
        ``sends``, which has no votes."""
        role = state.role
        if type(role) is Leader:
            return self._lead(state, role, event, sends)
        # This voter has just stopped leading, and must repeat nothing.
        if self._ballot is not NO_BALLOT:
            self._ballot, self._feeds = NO_BALLOT, {}
        # Most steps of a follower send only votes, and those do not pass here.
        if not sends:
            return sends
        if type(event) is Receive and type(event.message) is Heartbeat:
            return sends + self._repeat_vote(state, event.message)
        return [send for send in sends if not self._must_wait(send)]

    # --- a leader ---------------------------------------------------------------------------

    def _lead(self, state: State, role: Leader, event: Event, sends: list[Send]) -> list[Send]:
        if role.ballot != self._ballot:
            config, self._ballot = self._config, role.ballot
            others = [voter for voter in voters_now(config, state) if voter != config.voter]
            self._feeds = {voter: Feed(config, voter, self._is_sending) for voter in others}
        out: list[Send] = []
        if type(event) is Receive:
            self._hear(state, event, out)
        elif type(event) is Tick:
            for each in self._feeds.values():
                each.tick(state.fixed, state.tick, out)
        sized, size = None, 0
        for send in sends:
            message, feed = send.message, self._feeds.get(send.to)
            if feed is not None and type(message) is Accept:
                # All followers get the same object, so its values are summed only once.
                if message is not sized:
                    sized, size = message, sum(map(len, message.values))
                feed.add(message, size, state.tick, out)
            elif feed is not None and type(message) is Heartbeat:
                feed.beat(message, state.tick, out)
            else:
                out.append(send)
        return out

    def _hear(self, state: State, event: Receive, out: list[Send]) -> None:
        feed, message = self._feeds.get(event.sender), event.message
        # R10: a vote that the algorithm has ignored must not end the repeats.
        if feed is None or (event.sender, event.incarnation, event.boot) not in state.boots:
            return
        if type(message) is Accepted and message.ballot == self._ballot:
            feed.on_vote(message.first, message.last, state.tick, out)
        elif type(message) is HeartbeatAck and message.ballot == self._ballot:
            feed.on_ack(message, state.fixed, state.tick, out)
        elif type(message) is Refused:
            # A follower refuses slots that it has committed, so no vote will come for them. Its
            # `fixed` is true under any ballot.
            feed.on_fixed(message.fixed, state.fixed, state.tick, out)

    # --- a follower -------------------------------------------------------------------------

    def voted(self, vote: Accepted, tick: int) -> None:
        """Record that ``vote`` is stored, and leaves now."""
        last = self._vote
        # Merged over a gap, the vote would name slots that this voter has not accepted.
        if last and last.ballot == vote.ballot and last.first <= vote.first <= last.last + 1:
            vote = Accepted(vote.ballot, last.first, max(last.last, vote.last))
        self._vote, self._vote_tick = vote, tick

    def _repeat_vote(self, state: State, heartbeat: Heartbeat) -> list[Send]:
        """S5: the vote to repeat, if there is one. At most one is sent in a tick."""
        vote = self._vote
        # A leader counts only votes of its own ballot. Reads can cause many heartbeats in one tick.
        if vote is None or vote.ballot != heartbeat.ballot or self._vote_tick == state.tick:
            return []
        if vote.ballot < state.promised:
            return []  # that leader is being replaced
        first = max(vote.first, state.fixed + 1)
        held = contiguous(state.accepted, first, vote.last, vote.ballot)
        # The leader soon repeats small values (S2), and that brings a new vote.
        if sum(map(len, held)) <= SMALL_BYTES:
            return []
        self._vote_tick = state.tick
        return [Send(vote.ballot.voter, Accepted(vote.ballot, first, vote.last))]

    def _must_wait(self, send: Send) -> bool:
        """S6: true if ``send`` is dropped. The candidate asks again if it still lacks values."""
        is_sending = self._is_sending
        return type(send.message) is Fetched and is_sending is not None and is_sending(send.to)
