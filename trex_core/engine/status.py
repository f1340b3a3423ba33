"""What an engine knows about the other engines, and why it has no leader (P6)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from trex_paxos.core.engine.messages import FOUNDED, JOINING, founding_mark
from trex_paxos.core.engine.records import Founding
from trex_paxos.core.paxos.state import Config, Polling, State, voters_now
from trex_paxos.core.wire.frames import Frame

SILENT_TICKS: Final = 150


def named(voters: Iterable[int]) -> str:
    """The ``voters`` for a message, such as "voters 1, 2 and 3"."""
    *most, last = map(str, sorted(voters))
    return f"voters {', '.join(most)} and {last}" if most else f"voter {last}"


class Peers:
    """When each other engine was last heard from, and how it was formatted."""

    def __init__(self, config: Config, founding: Founding) -> None:
        self._config = config
        self._mark = JOINING if founding.is_joining else founding_mark(founding.voters)
        self._heard_ticks: dict[int, int] = {}
        self._marks: dict[int, int] = {}

    def mark(self, state: State) -> int:
        """This engine's founding mark."""
        return self._mark if state.genesis is None else FOUNDED

    def may_vote_with(self, state: State, mark: int) -> bool:
        """P3, E9: true if the algorithm may hear a sender with this founding mark. Founders with
        different lists of voters could otherwise count two majorities."""
        if state.genesis is not None:
            return True
        return self._mark != JOINING and mark in (self._mark, FOUNDED)

    def hear(self, state: State, header: Frame) -> None:
        """Note a message, unless it is of a storage that does not vote."""
        if state.eras is None or state.eras.now.has(header.sender, header.incarnation):
            self._heard_ticks[header.sender] = state.tick
            self._marks[header.sender] = header.salt

    def is_voting(self, state: State) -> bool:
        """True if this engine's storage is one of the voters."""
        if state.eras is None:
            return self._mark != JOINING
        return state.eras.now.has(self._config.voter, self._config.incarnation)

    def others(self, state: State) -> list[int]:
        """The ids of the other voters."""
        return [voter for voter in voters_now(self._config, state) if voter != self._config.voter]

    def silent(self, state: State) -> tuple[int, ...]:
        """The voters that have not been heard from lately."""
        since, heard = state.tick - SILENT_TICKS, self._heard_ticks
        return tuple(voter for voter in self.others(state) if heard.get(voter, since) <= since)

    def why_no_leader(self, state: State) -> str:
        """The likely reason why this engine, whose storage works, knows no leader."""
        silent = self.silent(state)
        unheard = f". No message has come lately from {named(silent)}" if silent else ""
        if state.eras is None and self._mark == JOINING:
            return f"This voter is joining, and waits for the log of a running cluster{unheard}"
        if not self.is_voting(state):
            return (
                "This voter's storage was not added to the cluster yet, or was removed. To add it, "
                f"call change_voters(add=[{self._config.voter}])"
            )
        if state.eras is None:
            return self._why_not_founded(state) + unheard
        if isinstance(state.role, Polling) and any(hears for _, hears in state.role.answers):
            return f"Other voters have a leader whose messages do not reach this voter{unheard}"
        if 2 * len(silent) >= len(state.eras.now.voters):
            return f"A leader needs a majority of the voters{unheard}"
        return f"An election is under way{unheard}"

    def _why_not_founded(self, state: State) -> str:
        marks = {voter: self._marks.get(voter, FOUNDED) for voter in self.others(state)}
        if odd := [voter for voter, mark in marks.items() if not self.may_vote_with(state, mark)]:
            return (
                "All founders must be formatted with the same voters, and without joining=True. "
                f"This voter differs from {named(odd)}"
            )
        return "The first start of a cluster waits for all voters"
