"""Tracks what an engine has heard from the other engines, so that its status can explain why there
is no leader (guarantee P6 in ``__init__``)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from trex_paxos.core.engine.messages import FOUNDED, JOINING, founders_code
from trex_paxos.core.engine.records import Founding
from trex_paxos.core.paxos.state import Config, Polling, State, voters_now
from trex_paxos.core.wire.frames import Frame

SILENT_TICKS: Final = 150
ELECTING_TICKS: Final = 250
"""Voters that hear each other elect a leader well within this time."""
_STRAY: Final = {
    "receiver": "Messages for another voter are arriving here. Check the addresses of all voters, "
    "and that this voter has its own storage",
    "cluster": "Messages with another cluster id are arriving here. Check the addresses, and that "
    "all voters were formatted with the same id",
}
_REPLACED: Final = (
    "This machine was replaced: another storage now votes as voter {}. Stop this machine, and keep "
    "it from starting again"
)


def name_voters(voters: Iterable[int]) -> str:
    """The ``voters`` for a message, such as "voters 1, 2 and 3"."""
    *most, last = map(str, sorted(voters))
    return f"voters {', '.join(most)} and {last}" if most else f"voter {last}"


class Peers:
    """When each other engine was last heard from, and how it was formatted."""

    def __init__(self, config: Config, founding: Founding) -> None:
        self._config = config
        self._code = JOINING if founding.is_joining else founders_code(founding.voters)
        self._heard_ticks: dict[int, int] = {}
        self._codes: dict[int, int] = {}
        self._stray_ticks: dict[str, int] = {}
        """When a message was last dropped, by the reason."""
        self._electing_tick = 0
        """The tick since which enough voters for an election have been reachable, but no leader."""
        self._has_voted = False

    def tick(self, state: State, *, has_leader: bool) -> None:
        """Note whether this engine knows a leader, and whether it votes."""
        self._has_voted |= state.eras is not None and self.is_voting(state)
        if has_leader or self._lacks_voters(state):
            self._electing_tick = state.tick

    def dropped(self, state: State, reason: str) -> None:
        """Note a message that was damaged, or not meant for this engine."""
        self._stray_ticks[reason] = state.tick

    def founding_code(self, state: State) -> int:
        """This engine's founding code."""
        return self._code if state.genesis is None else FOUNDED

    def may_vote_with(self, state: State, code: int) -> bool:
        """P3, E9: true if the algorithm may get messages with this founding code. Founders with
        different lists of voters could otherwise form two majorities."""
        if state.genesis is not None:
            return True
        return self._code != JOINING and code in (self._code, FOUNDED)

    def on_envelope(self, state: State, header: Frame) -> None:
        """Note a message, unless it is from a storage that does not vote."""
        if state.eras is None or state.eras.now.has(header.sender, header.incarnation):
            self._heard_ticks[header.sender] = state.tick
            self._codes[header.sender] = header.salt

    def is_voting(self, state: State) -> bool:
        """True if this engine's storage is one of the voters."""
        if state.eras is None:
            return self._code != JOINING
        return state.eras.now.has(self._config.voter, self._config.incarnation)

    def warnings(self, state: State) -> list[str]:
        """A warning if another storage has taken the vote of this one."""
        voter = self._config.voter
        founders = state.genesis.incarnations if state.genesis else ()
        has_voted = self._has_voted or self._config.incarnation in founders
        if not has_voted or self.is_voting(state) or voter not in voters_now(self._config, state):
            return []
        return [_REPLACED.format(voter)]

    def others(self, state: State) -> list[int]:
        """The ids of the other voters."""
        return [voter for voter in voters_now(self._config, state) if voter != self._config.voter]

    def silent(self, state: State) -> tuple[int, ...]:
        """The voters that have not been heard from lately."""
        since, heard = state.tick - SILENT_TICKS, self._heard_ticks
        return tuple(voter for voter in self.others(state) if heard.get(voter, since) <= since)

    def _lacks_voters(self, state: State) -> bool:
        silent = len(self.silent(state))
        return silent > 0 if state.eras is None else 2 * silent >= len(state.eras.now.voters)

    def why_no_leader(self, state: State, other_first_states: list[int]) -> str:
        """The likely reason why this engine, whose storage works, knows no leader.
        ``other_first_states`` are the voters that were formatted with another state."""
        for reason, advice in _STRAY.items():
            if state.tick - self._stray_ticks.get(reason, -SILENT_TICKS) < SILENT_TICKS:
                return advice
        silent = self.silent(state)
        unheard = f". No message has arrived recently from {name_voters(silent)}" if silent else ""
        if state.eras is None and self._code == JOINING:
            return (
                f"This voter is joining, and is waiting for the log of a running cluster{unheard}"
            )
        if not self.is_voting(state):
            return "".join(self.warnings(state)) or (
                "This voter's storage was not added to the cluster yet, or was removed. If it was "
                "removed because its data is wrong, first stop it and format new storage with "
                f"joining=True. To add it, call change_voters(add=[{self._config.voter}]). That "
                "cannot succeed without a majority of the old voters. If this machine was "
                "replaced, stop it instead"
            )
        if state.eras is None and (reason := self._why_not_founded(state, other_first_states)):
            return reason + unheard
        if isinstance(state.role, Polling) and any(hears for _, hears in state.role.answers):
            return f"Other voters have a leader whose messages do not reach this voter{unheard}"
        if self._lacks_voters(state):
            return f"A leader needs a majority of the voters{unheard}"
        if state.tick - self._electing_tick > ELECTING_TICKS:
            return (
                "Messages are arriving from enough voters, but no election finishes. Check that "
                "each voter has the right addresses for the others. If a round trip or a sync "
                f"takes over 20 ticks, use a longer tick interval at all voters{unheard}"
            )
        return f"An election is under way{unheard}"

    def _why_not_founded(self, state: State, other_first_states: list[int]) -> str:
        codes = {voter: self._codes.get(voter, FOUNDED) for voter in self.others(state)}
        if odd := [voter for voter, code in codes.items() if not self.may_vote_with(state, code)]:
            return (
                "All initial voters must be formatted with the same list of voters, and without "
                f"joining=True. This voter differs from {name_voters(odd)}"
            )
        if other_first_states:
            return (
                "All initial voters must be formatted with the same state. This voter differs from "
                f"{name_voters(other_first_states)}. Reformat the storages that are wrong"
            )
        if self._lacks_voters(state):
            return "A new cluster cannot start until all its voters are running"
        return ""
