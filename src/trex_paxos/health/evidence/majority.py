"""Determines which voter leads, whether writes succeed, and which voters are safe to stop.

``trex status``, ``trex doctor`` and the dashboard all call :func:`judge`, so they always agree. The
input is what is known of each voter (:class:`Known`), from a status over TCP (:func:`from_status`)
or from heartbeats. This module reads no clock.

Anything unknown counts as bad. A voter may be stopped only if, by the voters' own reports, every
possible next leader still has a majority that accepts writes.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

from trex_paxos.core.dormancy import dormancy_of, goes_back
from trex_paxos.core.monitoring.alarms import DISK_STALL_ADVICE
from trex_paxos.core.monitoring.vitals import BEHIND_SLOTS, STALL_MS
from trex_paxos.core.monitoring.waits import LONG_SYNC_MS
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Ballot,
    Dormancy,
    MissingVote,
    Status,
    VoterDigest,
    Waits,
)
from trex_paxos.health import fmt
from trex_paxos.health.codes import Code

LINK_MS: Final = 500
"""A leader and a voter that have not heard from each other for longer than this are cut off.

The leader sends a heartbeat every 80 ms, and each heartbeat is answered.
"""
GREETING_MS: Final = 3_000
"""As ``LINK_MS``, for two voters that do not lead. Such voters exchange a greeting every second."""
GREETED_S: Final = 3
"""A voter that has run for longer than this has exchanged greetings with all others."""
QUORUM_LATE_MS: Final = 400
"""A leader that no majority has answered for longer than this (five heartbeats) commits nothing."""
SMALL_BYTES: Final = 256
"""A proposal of up to this size is hardly larger than a heartbeat."""
LARGE_BYTES: Final = 16 << 10
"""A proposal above this size may take seconds on a link that is slow or full."""
START_S: Final = 1
"""Up to this uptime, a voter may not have measured the free disk space yet."""

LEARNER: Final = "learner"
"""The role of a voter that copies the log but may not vote, such as one on a new disk."""
DORMANT: Final = "dormant"
"""The role of a voter with a recovery that is not in use. It answers only requests for its status,
so it sends no heartbeats, and its archive is closed."""

Silence: TypeAlias = Literal["refused", "expired", "foreign", "certificate", "closed", "unknown"]
"""Why a voter did not answer.

"refused": nothing listens at the voter's port. "expired": the voter's certificate has expired.
"foreign": the two certificates come from different clusters. "certificate": TLS has failed for
another reason. "closed": the other side accepted the connection, and closed it without a reason.
"""
HealthState: TypeAlias = Literal[
    "healthy", "degraded", "no leader", "no quorum", "disks stalled", "unknown"
]


class Cause(msgspec.Struct, frozen=True):
    """A reason why a voter does not count towards a majority. ``code`` is a stable name, ``short``
    fits a table column, ``words`` continues "voter 3 …", and ``advice`` is what to do."""

    code: Code
    short: str
    words: str
    advice: str


class Known(msgspec.Struct, frozen=True, kw_only=True):
    """The current knowledge about one voter.

    - ``silent``: why nothing is known of the voter; "" if the voter reports.
    - ``silence``: why the voter gave no status; None if it did, or was not asked.
    - ``ballot``: a leader's own ballot; for any other voter, the ballot of the followed leader.
    - ``quorum_age_ms``: as in ``Status``.
    - ``hears``: how many milliseconds ago the voter heard from each other voter (-1: never;
      missing: unknown).
    - ``greets``: the voter has sent greetings for long enough to have reached the others.
    - ``has_room``: the voter has enough free disk space; None if unknown.
    - ``behind``: the number of slots that the voter lacks if that is too many, else 0.
    - ``certificate_left_s``: None if unknown.
    - ``revoked``: the voter's certificate is known to be revoked.
    - ``learns``: the voter runs, but on a disk that has no vote.
    - ``knows_eras``: the voter knows the set of voters, which can then be changed.
    - ``is_empty``: the voter has committed nothing since its disk was formatted.
    - ``differs``: the voter reports results or a state that differ from another voter's.
    - ``waits``: what the voter waits for.
    - ``dormancy``: the recovery of a dormant voter, if its status is known.
    - ``others``: further causes that the caller has found.
    """

    voter: int
    silent: str = ""
    silence: Silence | None = None
    role: str = ""
    ballot: Ballot = NO_BALLOT
    promised: Ballot = NO_BALLOT
    quorum_age_ms: int = -1
    hears: Mapping[int, int] = {}
    greets: bool = False
    has_room: bool | None = None
    free_bytes: int = 0
    behind: int = 0
    certificate_left_s: int | None = None
    revoked: bool = False
    learns: bool = False
    knows_eras: bool = False
    is_empty: bool = False
    differs: bool = False
    is_crowded: bool = False
    waits: Waits = Waits()
    dormancy: Dormancy | None = None
    others: tuple[Cause, ...] = ()

    @property
    def has_no_vote(self) -> bool:
        """True if the voter runs, but is a learner or dormant."""
        return self.learns or self.role == DORMANT


class VoterHealth(msgspec.Struct, frozen=True):
    """The judgement of one voter.

    The voter counts towards a majority if ``causes`` is empty. ``may_stop`` is True if writes would
    continue after a clean shutdown of the voter now. ``is_heard`` is True if another voter has just
    heard from it.
    """

    voter: int
    causes: tuple[Cause, ...]
    may_stop: bool
    is_heard: bool = False

    @property
    def counts(self) -> bool:
        """True if the voter counts towards a majority."""
        return not self.causes

    @property
    def is_silent(self) -> bool:
        """True if there is no current report from the voter."""
        return any(each.code == Code.VOTER_SILENT for each in self.causes)


class Health(msgspec.Struct, frozen=True):
    """The judgement of a cluster.

    ``leader`` is 0 if none is known. ``writes`` is True if a new client can write, and None if too
    little is known. ``can_lose`` is how many voters may fail, whichever they are, while writes
    continue.
    """

    state: HealthState
    leader: int
    ballot: Ballot
    writes: bool | None
    why: str
    """Why writes fail, or why that is not known; "" if writes succeed."""
    can_lose: int
    voters: tuple[VoterHealth, ...]
    cuts: tuple[str, ...] = ()
    """One sentence for each pair of followers that cannot reach each other."""
    has_majority: bool = True
    """True if a majority runs and has free disk space. Otherwise no voter can be replaced."""
    knows_eras: bool = False
    """True if some voter knows the set of voters, which can then be changed."""
    may_run: bool = False
    """True if a majority may be running, although too few voters answered this machine."""
    differs: bool = False
    """True if voters have diverged. A restart may then destroy the only correct state."""
    is_crowded: bool = False
    """True if a fleet is still connecting to some voter."""
    is_link_full: bool = False
    """True if writes fail, and the likely cause is that the leader's link is full."""
    has_new_disks: bool = False
    """True if some voter runs on a new disk, which has no vote."""
    is_majority_lost: bool = False
    """True if so many voters run on new disks that the others cannot form a majority."""
    dormant: tuple[int, ...] = ()
    """The voters that have a recovery that is not in use."""
    awaits_add: bool = False
    """True if some voter is dormant, and no majority is known to run without the recovery."""
    are_disks_empty: bool = False
    """True if a majority answers, and all voters that answer have empty disks. The cluster is then
    new, or has lost its data."""
    goes_back: bool = False
    """True if the highest dormant recovery would discard newer data. Nobody advises using it."""

    @property
    def majority(self) -> int:
        """The smallest number of voters that is more than half of them."""
        return len(self.voters) // 2 + 1

    @property
    def may_stop(self) -> frozenset[int]:
        """The voters of which any one may be stopped now."""
        return frozenset(each.voter for each in self.voters if each.may_stop)

    @property
    def serves(self) -> bool:
        """True if, as far as is known, a client that reaches the same voters can write."""
        reached = self.leader != 0 and not self.voter(self.leader).is_silent
        return reached and self.writes is not False

    @property
    def advice(self) -> str:
        """Advice on which voter may be stopped, or on how to regain a lost majority."""
        if self.awaits_add:
            return KEEP_NEWEST if self.goes_back else ADD_MAJORITY
        if self.is_majority_lost:
            return NEW_DISKS
        if self.are_disks_empty:
            return EMPTY_DISKS
        if self.may_run:
            return ASK_AGAIN
        if not self.has_majority:
            return NO_MAJORITY
        if self.is_crowded and self.can_lose:
            return (
                "Do not stop any running voter: many clients are still connecting, and could "
                "lose their leases. Check again in a few seconds."
            )
        if not self.may_stop:
            return "Do not stop any voter: writes could fail."
        if self.differs:
            return BACK_UP_FIRST
        running = {each.voter for each in self.voters if not each.is_silent}
        if running <= self.may_stop:
            return "Any one voter may be stopped. The leader then hands over first."
        if running - {self.leader} <= self.may_stop and self.can_lose:  # too little is known
            return (
                "Any one voter but the leader may be stopped. Before you stop voter "
                f"{self.leader}, hand leadership over (`trex leader handover`) and check again."
            )
        if not running & self.may_stop:
            return "Do not stop any running voter: writes would fail."
        some = listed(sorted(running & self.may_stop), "or")
        return f"Only {some} may be stopped. Stopping any other could make writes fail."

    def voter(self, voter: int) -> VoterHealth:
        """The voter with that id. Raises ``StopIteration`` for an unknown id."""
        return next(each for each in self.voters if each.voter == voter)

    def if_lost(self, voter: int) -> str:
        """Advice for the case that a silent voter's disk is lost, to append to other advice."""
        return _if_lost(voter, self)


# --- the judgement ----------------------------------------------------------------------------


def judge(known: Sequence[Known]) -> Health:
    """Judge a cluster. ``known`` must have an entry for every voter."""
    differs = any(each.differs for each in known)
    return msgspec.structs.replace(_Judge(known).health(), differs=differs)


class _Writes(NamedTuple):
    succeed: bool | None
    why: str
    are_disks_stalled: bool = False
    is_link_full: bool = False


class _Judge:
    """Works out the health of a cluster from its voters and the links between them."""

    def __init__(self, known: Sequence[Known]) -> None:
        self.known = {each.voter: each for each in known}
        self.majority = len(self.known) // 2 + 1
        self.speaking = [each for each in known if not each.silent and not each.has_no_vote]
        self.knows_eras = any(each.knows_eras for each in known)
        self.leader, self.ballot = self._leader()
        self.dormant = tuple(each.voter for each in known if each.role == DORMANT)
        held = (each.dormancy for each in known if each.dormancy)
        self.goes_back = goes_back(max(held, key=lambda each: each.slot, default=None))
        formed = sum(each.knows_eras for each in self.speaking)  # a blank disk does not count
        self.awaits_add = bool(self.dormant) and not self.leader and formed < self.majority
        self.has_majority = self._has_majority() and not self.awaits_add
        self.new_disks = [each.voter for each in known if each.learns]
        is_lost = not self.leader and len(known) - len(self.new_disks) < self.majority
        self.is_majority_lost = is_lost and not self.awaits_add
        is_empty = [each.is_empty for each in known if not each.silent]
        self.are_disks_empty = not self.leader and len(is_empty) >= self.majority and all(is_empty)
        led = self.known[self.leader].waits if self.leader else Waits()
        self.missing = {each.voter: each for each in led.votes}
        """The voters that answer the leader's heartbeats, but not its proposals."""
        self.causes = {each.voter: tuple(self._causes(each)) for each in known}
        fit = {each.voter for each in self.speaking if not tuple(_own_causes(each))}
        ids = self.known.keys()
        self.linked = {
            sure: {
                one: frozenset(other for other in ids if self._linked(one, other, sure=sure))
                for one in ids
            }
            for sure in (True, False)
        }
        """The voters that each voter reaches. Under True: links known to work in both directions.
        Under False: links not known to be broken."""
        self.fit = frozenset(fit - self.missing.keys())
        """The voters that accept writes from any leader that reaches them."""
        self.alive = frozenset(each for each in ids if self._alive(self.known[each]))
        self.may_run = self._may_run()

    def _leader(self) -> tuple[int, Ballot]:
        """The leader and the leader's ballot; (0, NO_BALLOT) if there is no leader.

        Of the voters that claim to lead, the one with the highest ballot wins. If no voter claims
        to lead, the leader is the voter that others follow, provided that a majority has answered
        that voter recently.
        """
        led = [(each.ballot, each.voter) for each in self.speaking if each.role == "leader"]
        led = led or [
            (each.ballot, each.ballot.voter)
            for each in self.speaking
            if each.role == "follower"
            and each.ballot.voter in self.known
            and 0 <= each.quorum_age_ms <= LINK_MS
        ]
        ballot, leader = max(led, default=(NO_BALLOT, 0))
        return leader, ballot

    def _has_majority(self) -> bool:
        """True if a majority runs and has free disk space.

        The evidence comes from the voters themselves or from the leader, which may also reach
        voters that are silent here.
        """
        voting = [each for each in self.known.values() if not each.has_no_vote]
        able = [each for each in voting if each.has_room is not False]
        if sum(not each.silent or _has_ended(each) for each in able) >= self.majority:
            return True
        followers = [each for each in self.speaking if each.ballot == self.ballot]
        witnesses = [each for each in followers if each.voter == self.leader] or followers
        led = any(0 <= each.quorum_age_ms <= QUORUM_LATE_MS for each in witnesses)
        return self.leader != 0 and led and len(able) >= self.majority

    def _may_run(self) -> bool:
        """True if too few voters answer to judge the cluster, and this machine may be the cause.

        The cause may also be the network on the way here. That is ruled out if the voters that
        answer do not hear the other voters either.
        """
        unanswered = sum(
            each.silence not in (None, "refused", "expired")
            and (each.voter in self.alive or not self.speaking)
            for each in self.known.values()
        )
        answered = len(self.speaking)
        return self.leader == 0 and answered < self.majority <= answered + unanswered

    def _hears(self, one: int, other: int) -> bool | None:
        """True if voter ``one`` hears from voter ``other``; None if unknown."""
        heard_ms = self.known[one].hears.get(other)
        if self.known[one].silent or heard_ms is None:
            return None
        if self.leader in (one, other):
            return 0 <= heard_ms <= LINK_MS
        if 0 <= heard_ms <= GREETING_MS:
            return True
        return False if self.known[one].greets and self.known[other].greets else None

    def _linked(self, one: int, other: int, *, sure: bool) -> bool:
        """True if messages pass both ways between two voters.

        Without ``sure``, the link only needs to be not known as broken.
        """
        if one == other:
            return True
        both = (self._hears(one, other), self._hears(other, one))
        return both == (True, True) if sure else False not in both

    def _alive(self, voter: Known) -> bool:
        """True if ``voter`` has a vote and runs, according to any voter."""
        if voter.has_no_vote:
            return False
        return not voter.silent or any(
            0 <= each.hears.get(voter.voter, -1) <= GREETING_MS for each in self.speaking
        )

    def _is_heard(self, voter: int) -> bool:
        """True if another voter has just heard from ``voter``. While there is a leader, only its
        links count, because they show a stopped voter soonest."""
        return any(
            self._hears(each.voter, voter)
            for each in self.speaking
            if each.voter != voter and self.leader in (0, each.voter, voter)
        )

    def _causes(self, voter: Known) -> Iterable[Cause]:
        """The reasons why ``voter`` cannot support the current leader."""
        if voter.silent:
            if _has_ended(voter):
                yield _certificate_ended(voter)
            else:
                advice = silence_advice(voter.silence, is_heard=self._is_heard(voter.voter))
                advice = advice or _MAY_BE_STOPPED.format(voter.voter) + _if_lost(voter.voter, self)
                yield Cause(Code.VOTER_SILENT, "silent", voter.silent, advice)
            yield from voter.others
            return
        if voter.has_no_vote:
            yield self._no_vote(voter)
            return
        if voter.revoked:
            yield Cause(
                Code.CERTIFICATE_REVOKED,
                "certificate revoked",
                "has a certificate that was revoked, so the other voters refuse it",
                f"Issue a new one with `trex cert renew voter-{voter.voter}`, and copy its folder "
                "to that machine.",
            )
        elif self.leader == 0:
            reached = sum(self._hears(voter.voter, each) is not False for each in self.known)
            if reached < self.majority:
                few = self.majority - 1
                trusted = sum(not each.revoked for each in self.speaking)
                is_explained = self.awaits_add or trusted < self.majority
                yield Cause(
                    Code.VOTER_ISOLATED,
                    "cut off from a majority",
                    f"hears from {f'fewer than {few}' if few > 1 else 'none of the'} other voters",
                    "See the other voters' problems first." if is_explained else _NETWORK,
                )
        elif voter.voter != self.leader:
            yield from self._cut_off(voter)
            if voter.voter in self.missing and not _is_disk_stalled(voter):
                yield _not_accepting(self.missing[voter.voter], self.leader)
            if voter.promised > self.ballot:
                yield Cause(
                    Code.PROMISED_HIGHER,
                    "promised a higher ballot",
                    f"has promised ballot {voter.promised} and so accepts nothing from voter "
                    f"{self.leader}, which leads under the lower ballot {self.ballot}",
                    "This normally clears in about a second: the leader stands for election "
                    "again, or another voter leads. If it lasts, check the network between the "
                    "two.",
                )
        yield from _own_causes(voter)

    def _no_vote(self, voter: Known) -> Cause:
        """Why ``voter``, which is a learner or dormant, does not vote, and what to do."""
        if voter.role == DORMANT:
            advice = "It changes nothing until `trex voters add` gives it a majority."
            if self.goes_back:
                advice = "It changes nothing while it is dormant."
            if not self.awaits_add:
                advice = (
                    "The other voters have a majority without it. If it stays dormant, drop the "
                    "recovery: stop the voter, move its directory away, format and start it, and "
                    f"run {_replace(voter.voter)}."
                )
            words = "is dormant: it holds a recovery that is not in use"
            return Cause(Code.VOTER_DORMANT, DORMANT, words, advice)
        advice = "Leave it running. It can get a vote once a majority of the voters runs."
        if self.awaits_add and not self.goes_back:
            advice = "Leave it running, and name it in `trex voters add`."
        elif self.has_majority:
            advice = f"Next: {_replace(voter.voter)}."
        elif self.is_majority_lost:
            advice = (
                "It cannot get a vote, because that needs a majority of the voters to run on "
                "their old disks."
            )
        words = "has a new disk: it copies the log and does not vote yet"
        return Cause(Code.VOTER_LEARNS, "does not vote", words, advice)

    def _cut_off(self, voter: Known) -> Iterable[Cause]:
        """The causes that concern the link between ``voter`` and the leader."""
        leader = self.leader
        unheard = self._hears(leader, voter.voter) is False
        deaf = self._hears(voter.voter, leader) is False
        searching = voter.role in ("polling", "candidate")
        if unheard and deaf:
            since = _since(voter.hears[leader], ",")
            yield Cause(
                Code.VOTER_MISSED,
                "cut off from the leader",
                f"has had no contact with the leader, voter {leader}{since}",
                _NETWORK,
            )
        elif unheard:
            since = _since(self.known[leader].hears[voter.voter])
            yield Cause(
                Code.VOTER_MISSED,
                "not heard by the leader",
                f"has not been heard from by the leader{since}",
                _NETWORK,
            )
        elif deaf:
            since = _since(voter.hears[leader])
            yield Cause(
                Code.VOTER_ALONE if searching else Code.ONE_WAY,
                "does not hear the leader",
                f"has not heard from the leader, voter {leader}{since}, although the leader hears "
                "it",
                _NETWORK,
            )
        elif searching:
            yield Cause(
                Code.VOTER_ALONE,
                "looks for a leader",
                f"looks for a leader, although voter {leader} leads",
                _NETWORK,
            )

    def _cuts(self) -> Iterator[str]:
        """Which followers cannot reach each other, though each is in touch with the leader."""
        near = [
            each.voter
            for each in self.speaking
            if each.voter != self.leader
            and not any(cause.code in _CUT_OFF for cause in self.causes[each.voter])
        ]
        for one, other in itertools.combinations(near, 2):
            deaf = [self._hears(one, other) is False, self._hears(other, one) is False]
            if all(deaf):
                yield f"voters {one} and {other} cannot reach each other"
            elif any(deaf):
                sender, receiver = (other, one) if deaf[0] else (one, other)
                yield f"voter {sender} cannot reach voter {receiver}"

    # --- tolerance of failures --------------------------------------------------------------

    def _survives(self, gone: AbstractSet[int], *, sure: bool) -> bool:
        """True if writes continue without the voters in ``gone``.

        The leader must still have a majority. If the leader itself is gone or about to hand over,
        each voter that could be elected must have a majority. With ``sure``, those majorities count
        only links that are known to work.
        """
        linked = self.linked[sure]
        if self.leader in self.fit - gone:
            helping = {each for each in self.fit if self.known[each].promised <= self.ballot}
            return len((linked[self.leader] & helping) - gone) >= self.majority
        electable = [
            each
            for each in self.alive - gone
            if len((self.linked[False][each] & self.alive) - gone) >= self.majority
        ]
        return bool(electable) and all(
            len((linked[each] & self.fit) - gone) >= self.majority
            and (self._takes_clients(self.known[each]) or not sure)
            for each in electable
        )

    def _takes_clients(self, voter: Known) -> bool:
        """True if new clients can connect to ``voter``, as all writers must if that voter leads."""
        return not voter.silent and not _has_ended(voter)

    def _can_lose(self) -> int:
        for count in range(1, len(self.known) + 1):
            for gone in itertools.combinations(self.known, count):
                if not self._survives(frozenset(gone), sure=False):
                    return count - 1
        return 0

    # --- the result -------------------------------------------------------------------------

    def health(self) -> Health:
        writes, why, are_disks_stalled, is_link_full = self._writes()
        cuts = tuple(self._cuts())
        faults = cuts or any(self.causes.values())
        state: HealthState = "degraded" if faults or writes is None else "healthy"
        if self.awaits_add and not self.may_run:
            state = "no quorum"
        elif not self.speaking or self.may_run:
            state = "unknown"
        elif self.leader == 0:
            state = "no quorum" if len(self.speaking) < self.majority else "no leader"
        elif writes is False and not _has_ended(self.known[self.leader]):
            state = "disks stalled" if are_disks_stalled else "no quorum"
        goes = self.leader != 0 and writes is not False
        # FL8: a voter is a good successor only when the holders have their connections to it.
        is_crowded = any(each.is_crowded for each in self.speaking)
        needed = {each.voter for each in self.speaking} if is_crowded else set()
        voters = tuple(
            VoterHealth(
                each,
                self.causes[each],
                goes and each not in needed and self._survives({each}, sure=True),
                self._is_heard(each),
            )
            for each in self.known
        )
        return Health(
            state,
            self.leader,
            self.ballot,
            writes,
            why,
            self._can_lose() if goes else 0,
            voters,
            cuts,
            self.has_majority,
            self.knows_eras,
            self.may_run,
            is_crowded=is_crowded,
            is_link_full=is_link_full,
            has_new_disks=bool(self.new_disks),
            is_majority_lost=self.is_majority_lost,
            dormant=self.dormant,
            awaits_add=self.awaits_add,
            are_disks_empty=self.are_disks_empty,
            goes_back=self.goes_back,
        )

    def _writes(self) -> _Writes:
        """Whether a new client can write, and if not, why."""
        need = f"{self.majority} of {len(self.known)} are needed"
        if all(_has_ended(each) for each in self.known.values()):
            return _Writes(
                False, "the certificates of all voters have ended, so no new client can connect"
            )
        if self.awaits_add:
            why = f"the recovery at {listed(self.dormant)} is dormant, and no majority answers"
            return _Writes(None if self.may_run else False, f"{why} with its own data")
        if not self.speaking:
            return _Writes(None, "no voter answers")
        if self.is_majority_lost:
            old = _voters(len(self.known) - len(self.new_disks))
            why = f"the disk is new at {listed(self.new_disks)}, so at most {old} can vote"
            return _Writes(False, f"{why}, and {need}")
        if self.leader == 0:
            return self._writes_without_leader(need)
        leader = self.known[self.leader]
        if leader.silent and not _has_ended(leader):
            others = [each.voter for each in self.speaking if each.ballot == self.ballot]
            follow = "follows" if len(others) == 1 else "follow"
            return _Writes(
                None, f"{listed(others)} {follow} voter {self.leader}, which {leader.silent}"
            )
        if _has_ended(leader):
            return _Writes(
                False,
                f"the certificate of voter {self.leader}, which leads, has ended, so no new client "
                "can connect to it",
            )
        if self.majority > 1 and not 0 <= leader.quorum_age_ms <= QUORUM_LATE_MS:
            since = _since(leader.quorum_age_ms)
            return _Writes(
                False, f"voter {self.leader} leads, but no majority has answered it{since}"
            )
        # A follower's sync begins after the proposal, and its report may be older.
        long_ms = LONG_SYNC_MS if leader.waits.commit_ms > STALL_MS else STALL_MS
        stalled = [each.voter for each in self.speaking if each.waits.sync_ms > long_ms]
        if stalled and len(self.alive.difference(stalled)) < self.majority:
            return _Writes(
                False, f"at {listed(stalled)}, the disk has stalled", are_disks_stalled=True
            )
        if leader.waits.commit_ms > STALL_MS:
            why = (
                f"voter {self.leader} leads, but has committed none of its proposals"
                f"{_since(leader.waits.commit_ms)}"
            )
            # A leader misses no vote for a proposal that it is still sending.
            is_link_full = not any(self.causes.values())
            if is_link_full:
                why += ": its link is probably full, or too slow for these writes"
            return _Writes(False, why, is_link_full=is_link_full)
        takes = {
            each: self._accepts(self.known[each])
            for each in self.linked[False][self.leader] & self.alive
            if self.known[each].promised <= self.ballot
        }
        able = sum(accepts is not False for accepts in takes.values())
        if able < self.majority:
            return _Writes(False, f"only {_voters(able)} can accept writes, and {need}")
        sure = sum(
            accepts is True and each in self.linked[True][self.leader]
            for each, accepts in takes.items()
        )
        if sure >= self.majority:
            return _Writes(True, "")
        known = "is known" if sure == 1 else "are known"
        return _Writes(None, f"only {_voters(sure)} {known} to accept writes, and {need}")

    def _writes_without_leader(self, need: str) -> _Writes:
        if self.are_disks_empty:
            which = "" if len(self.speaking) == len(self.known) else " that answers"
            return _Writes(False, f"every voter{which} has a new disk with an empty journal")
        if len(self.speaking) < self.majority:
            answer = "voter answers" if len(self.speaking) == 1 else "voters answer"
            why = f"only {len(self.speaking)} {answer}, and {need}"
            return _Writes(None if self.may_run else False, why)
        return _Writes(False, "no voter leads")

    def _accepts(self, voter: Known) -> bool | None:
        """True if ``voter`` accepts the leader's proposals; None if unknown, or if only some."""
        if _is_disk_stalled(voter):
            return False
        return None if voter.voter in self.missing else voter.has_room


LINK_CAUSES: Final = (
    "Possible causes are a network fault, a firewall (peer_port, UDP and TCP), a wrong "
    "listen_host, a host name that resolves to another address, a wrong clock, and outdated "
    "credentials."
)
_NETWORK: Final = f"Read its log. {LINK_CAUSES}"
REPAIR_CUT: Final = f"{LINK_CAUSES} If another voter fails, they may not find a leader."
_CUT_OFF: Final = (
    Code.VOTER_MISSED,
    Code.VOTER_ALONE,
    Code.ONE_WAY,
    Code.VOTER_ISOLATED,
    Code.CERTIFICATE_REVOKED,
)
"""The codes of the causes that mean a voter is cut off from the leader or from a majority."""


FULL_LINK_ADVICE: Final = (
    "If the link is full, use multicast or a faster link, or run `trex-shape-link` so that "
    "listeners cannot delay commits (see docs/install.md)."
)
MAJORITY_LOST: Final = "If the disks of a majority are lost for good, follow docs/recovery.md."
NO_MAJORITY: Final = (
    "A majority of the voters must run and have free disk space: start all that can be started. "
    + MAJORITY_LOST
)
NEW_DISKS: Final = (
    "Waiting will not help. If the original disks still exist, start those voters from them, but "
    "never from an older copy. Otherwise, recover the cluster from a remaining voter or a backup "
    "with `trex-voter recover` (see docs/recovery.md). That can lose acknowledged writes."
)
EMPTY_DISKS: Final = (
    "If the cluster had data, start the voters from their original disks, or recover it (see "
    "docs/recovery.md). If the cluster is new, all voters must run and reach each other, and one "
    "needs `trex-voter format --id N --new-cluster`, which you can run while voter N is running."
)
ADD_MAJORITY: Final = (
    "To use the recovery, start enough other voters for a majority, and run `trex voters add "
    "HOST:PORT...` with their addresses. In a cluster of one, pass the voter's own address. If an "
    "add was interrupted, repeat it. To keep the old data instead, start the old majority."
)
KEEP_NEWEST: Final = (
    "The recovery would discard the cluster's newest data. To keep that data, start the other "
    "voters. If too few are left, or you are returning to older data now, see docs/recovery.md."
)
ASK_AGAIN: Final = (
    "Do not stop any voter: too little is known. If this machine is busy or far from them, wait "
    "longer (`trex status --deadline 30`), or ask from another machine."
)


def _replace(voter: int) -> str:
    """The command that gives the vote of ``voter`` to a new disk."""
    return f"`trex voters replace {voter}`"


def _if_lost(voter: int, judged: Health | _Judge) -> str:
    if judged.awaits_add and not judged.goes_back:
        return f" If its disk is lost, format a new one: `trex-voter format --id {voter}`."
    if not judged.has_majority or judged.are_disks_empty:
        return " Format no disk now: the data on it may still be needed."
    advice = f" If its disk or machine is lost, replace it: {_replace(voter)}."
    return advice if judged.knows_eras else ""


def _own_causes(voter: Known) -> Iterable[Cause]:
    """The reasons why ``voter`` cannot support any leader."""
    if voter.has_room is False:
        yield Cause(
            Code.DISK_FULL,
            "disk full",
            f"accepts no writes: its disk is full ({fmt.size(voter.free_bytes)} free)",
            FREE_SPACE,
        )
    elif voter.has_room is None:
        yield Cause(
            Code.VOTER_STARTING,
            "starting",
            "has just started and has not reported its free disk space yet",
            "Wait a few seconds.",
        )
    if _is_disk_stalled(voter):
        yield Cause(
            Code.DISK_STALLED,
            "disk stalled",
            f"accepts no writes: its disk has not finished a sync{_since(voter.waits.sync_ms)}",
            DISK_STALL_ADVICE,
        )
    elif voter.behind:
        yield Cause(
            Code.VOTER_BEHIND,
            "behind",
            f"is {fmt.behind(voter.behind)} and is catching up",
            "Wait until it has caught up. If `committed` does not rise, check its disk and its "
            "network.",
        )
    if _has_ended(voter):
        yield _certificate_ended(voter)
    yield from voter.others


def _is_disk_stalled(voter: Known) -> bool:
    return voter.waits.sync_ms > STALL_MS


def _not_accepting(missing: MissingVote, leader: int) -> Cause:
    advice = "It is probably overloaded, or its disk is slow. Check its load, its disk and its log."
    if missing.size_bytes > LARGE_BYTES:
        advice = (
            f"The link from voter {leader} may be full: compare its traffic with its bandwidth. "
            f"{FULL_LINK_ADVICE} If not, the path probably loses large packets. Check the MTU of "
            "both machines, and the tunnels and firewalls between them (peer_port, UDP and TCP)."
        )
    elif missing.size_bytes > SMALL_BYTES:
        advice = (
            f"The path from voter {leader} probably loses large packets. Check the MTU of both "
            "machines, and the tunnels and firewalls between them (peer_port, UDP and TCP). "
            "Otherwise check its load and its disk."
        )
    return Cause(
        Code.VOTER_NOT_ACCEPTING,
        "no answer to proposals",
        f"answers heartbeats, but has not answered a proposal of {fmt.size(missing.size_bytes)}"
        f"{_since(missing.wait_ms)}",
        advice,
    )


def _certificate_ended(voter: Known) -> Cause:
    left_s = voter.certificate_left_s
    ago = f" {fmt.age(-1_000 * left_s)} ago" if left_s else ""
    return Cause(
        Code.CERTIFICATE_ENDED,
        "certificate ended",
        f"has a certificate that ended{ago}, so no new client can connect to it",
        RENEW,
    )


def silence_advice(silence: Silence | None, *, is_heard: bool) -> str:
    """What to do about a voter that does not answer, if there are signs that it is running.
    Otherwise "". ``is_heard`` is True if another voter has just heard from it."""
    if silence in _LISTENS:
        return _LISTENS[silence]
    if not is_heard:
        return ""
    advice = (
        unreachable_causes(silence) if silence else "Its heartbeats may be lost or rejected here."
    )
    return f"Another voter heard it a moment ago, so it runs, unless it has just stopped. {advice}"


def unreachable_causes(silence: Silence | None) -> str:
    """Why a voter that runs may not have answered. Only a refused connection rules out that the
    network or a machine was too slow."""
    slow = "" if silence == "refused" else "packet loss, a busy machine, "
    return (
        f"Possible causes are {slow}a wrong listen_host or port in a cluster file, a host name "
        "that resolves to another address, and a firewall."
    )


_MAY_BE_STOPPED: Final = (
    "Check that its process runs (`systemctl status trex-voter@{}`), and read its log. If it runs, "
    "check its disk, its host and listen_host, and the network."
)
_LISTENS: Final[Mapping[Silence | None, str]] = {
    "foreign": "A process is running there, but it does not belong to the cluster of these "
    "credentials. If the cluster was replaced with a new one, install the new cluster file and "
    "credentials on the machine that still has the old ones. Otherwise, check the address.",
    "certificate": "A process is running there, but TLS failed. Check the clocks of both machines, "
    "and the certificates: `trex cert show` says when they end.",
    "closed": (
        "A process accepts connections there. Possible causes are a clock on that machine that "
        "makes your certificate appear invalid, too many connections, and a proxy in front of a "
        "stopped voter. Check that clock, and read the voter's log."
    ),
}
"""Advice for each kind of failure that shows that a process listens at the voter's address."""


BACK_UP_FIRST: Final = (
    "The voters differ, and one may hold the only right copy: restart none before you have a "
    "backup of each."
)
FREE_SPACE: Final = (
    "Free some space on that disk, but delete no file of a voter. If a listener keeps its "
    "store.duckdb there, restart that listener with a lower --history. The processes there then "
    "resume automatically."
)
RENEW: Final = (
    "Renew it with `trex cert renew` and copy its folder to that machine. A running process picks "
    "up the new files automatically."
)


def _has_ended(voter: Known) -> bool:
    """True if the voter's certificate is known to have expired."""
    return voter.certificate_left_s is not None and voter.certificate_left_s <= 0


def _since(age_ms: int, comma: str = "") -> str:
    return f"{comma} yet" if age_ms < 0 else f"{comma} for {fmt.age(age_ms)}"


def _voters(number: int) -> str:
    return fmt.plural(number, "voter")


def listed(voters: Sequence[int], last: str = "and") -> str:
    """Voters as a phrase: "voter 3", "voters 1, 2 and 4". ``last`` is the word before the last id.
    ``voters`` must not be empty."""
    *others, end = map(str, voters)
    return f"voters {', '.join(others)} {last} {end}" if others else f"voter {end}"


# --- from the status of a voter ---------------------------------------------------------------


def from_status(status: Status, newest: int, free_bytes_min: int) -> Known:
    """Convert a voter's status into the input of :func:`judge`.

    ``newest`` is the highest slot that any voter knows to be committed. Below ``free_bytes_min`` a
    voter accepts no writes.
    """
    if dormancy := dormancy_of(status):
        return Known(voter=status.voter, role=DORMANT, dormancy=dormancy)
    lacks = newest - status.fixed
    return Known(
        voter=status.voter,
        role=status.role,
        ballot=status.ballot,
        promised=status.promised,
        quorum_age_ms=status.quorum_age_ms,
        hears={each.voter: each.heard_ms for each in status.peers},
        greets=status.greets and status.uptime_s > GREETED_S,
        has_room=status.free_bytes >= free_bytes_min if knows_free_space(status) else None,
        free_bytes=status.free_bytes,
        behind=lacks if lacks > BEHIND_SLOTS else 0,
        certificate_left_s=certificate_left_s(status),
        learns=status.eras is not None
        and not status.eras.now.has(status.voter, status.incarnation),
        knows_eras=status.eras is not None,
        is_empty=status.eras is None and status.fixed == status.snapshot_slot,  # 0, or a seed's
        differs=differs(status),
        is_crowded=status.is_crowded,
        waits=status.waits,
    )


def differs(report: Status | VoterDigest) -> bool:
    """True if the voter reports that its results or state differ from another voter's.

    A difference only in the bytes of snapshots does not count, since equal states can cause that.
    """
    return report.divergence is not None and not report.divergence.only_bytes


def knows_free_space(report: Status | VoterDigest) -> bool:
    """True if the voter has measured the free disk space. Until then the voter reports 0."""
    return report.free_bytes != 0 or report.uptime_s > START_S


def certificate_left_s(report: Status | VoterDigest) -> int | None:
    """Seconds until a voter's certificate expires, by the voter's own clock; None if unknown."""
    if not report.certificate_until_s or not report.time_ms:
        return None
    return report.certificate_until_s - report.time_ms // 1_000
