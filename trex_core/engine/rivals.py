"""Handles two machines that are running with the same voter id (guarantee P6 in ``__init__``).

This can happen when a voter is replaced. The right to vote belongs to one particular storage, so
only one of the machines has it. The other is called a *rival*: it is either the old machine, which
is still running, or the replacement, which has not been added yet. Messages for that id may reach
both machines, so this module decides which of them speaks for the id, and warns the operator about
a rival that keeps running.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.engine.messages import JOINING
from trex_paxos.core.engine.status import SILENT_TICKS
from trex_paxos.core.paxos.state import State
from trex_paxos.core.wire.frames import Frame

RIVAL_TICKS: Final = 100
"""A rival is reported if it answers a probe this long after its first message. Its other messages
prove nothing, since the network may have delayed them."""
_Disk = tuple[int, int]
"""A voter's id and the incarnation of its storage."""


class Rivals:
    """The storages that an engine has heard, and which of them speaks for an id.

    ``_suspect_ticks`` has the storages that had no vote at their last message. Which of them are
    rivals is worked out from the current seats at each call, because a change of the voters can
    move the vote. Nothing here is durable, and nothing here decides whose vote counts.
    """

    def __init__(self) -> None:
        self._heard_ticks: dict[_Disk, int] = {}
        self._suspect_ticks: dict[_Disk, int] = {}
        """For each storage without a vote, the tick from which its answers are reported."""
        self._probe_ticks: dict[_Disk, int] = {}
        """The tick of the newest probe that each storage has answered."""
        self._have_voted: set[_Disk] = set()
        self._have_joined: set[_Disk] = set()

    def on_envelope(self, state: State, header: Frame) -> None:
        """Note a message."""
        disk = header.sender, header.incarnation
        self._heard_ticks[disk] = state.tick
        # A storage says that it is joining only until it has the first slot, so this is remembered.
        if header.salt == JOINING:
            self._have_joined.add(disk)
        if state.eras is not None and state.eras.now.has(*disk):
            self._have_voted.add(disk)
            self._suspect_ticks.pop(disk, None)
        else:
            self._suspect_ticks.setdefault(disk, state.tick + RIVAL_TICKS)

    def on_probed(self, disk: _Disk, tick: int) -> None:
        """Note that ``disk`` has answered the probe of ``tick``."""
        self._probe_ticks[disk] = max(tick, self._probe_ticks.get(disk, 0))

    def to_probe(self, state: State) -> list[int]:
        """The ids whose rivals have sent for long."""
        rivals = self._rivals(state)
        return sorted({disk[0] for disk in rivals if state.tick >= self._suspect_ticks[disk]})

    def gives_way(self, state: State, disk: _Disk, *, is_added: bool) -> bool:
        """True if another running storage speaks for the id of ``disk``. That is the one that
        votes, or a successor if the id ``is_added``."""
        rivals = self._rivals(state)
        if is_added:
            # A storage that was formatted to join, and has never voted, is the one that the caller
            # means. All others under its id give way, even the one that votes now.
            successors = self._have_joined.intersection(rivals) - self._have_voted
            if any(voter == disk[0] for voter, _ in successors):
                return disk not in successors
            # A new disk may lack joining=True, so it can be added too. But a machine that was
            # replaced must not take the vote back from its running successor.
            if not self._is_replaced(state, disk):
                return False
        # While the voting storage is silent, a rival is all that answers for this id.
        return disk in rivals and self._is_heard(state, rivals[disk])

    def warnings(self, state: State) -> list[str]:
        """The rivals that need a person."""
        found = set()
        for disk, voting in self._rivals(state).items():
            voter, since = disk[0], max(self._suspect_ticks[disk], state.tick - SILENT_TICKS)
            # Only the answer to a recent probe proves that the rival still runs.
            if self._probe_ticks.get(disk, 0) < since:
                continue
            if self._is_replaced(state, disk):
                found.add(
                    f"A replaced machine is still running as voter {voter}. It has no vote. Stop "
                    "it, and keep it from starting again"
                )
            elif self._probe_ticks.get(voting, 0) >= since:
                # Both answer. A successor that runs alone is an ordinary replacement in progress.
                found.add(
                    f"Two machines are running as voter {voter}, and only one has a vote. Stop the "
                    "one that was replaced. To add its replacement, call "
                    f"change_voters(add=[{voter}])"
                )
        return sorted(found)

    def _rivals(self, state: State) -> dict[_Disk, _Disk]:
        """The rivals that have sent lately, each with the storage that votes under its id."""
        seats = dict(state.eras.now.disks) if state.eras else {}
        return {
            disk: (disk[0], seats[disk[0]])
            for disk in self._suspect_ticks
            if seats.get(disk[0], disk[1]) != disk[1] and self._is_heard(state, disk)
        }

    def _is_heard(self, state: State, disk: _Disk) -> bool:
        return state.tick - self._heard_ticks.get(disk, -SILENT_TICKS) < SILENT_TICKS

    def _is_replaced(self, state: State, rival: _Disk) -> bool:
        # A rival that once had the vote was replaced. `_have_voted` is lost at a restart, but the
        # first slot still names the founders.
        founders = state.genesis.incarnations if state.genesis else ()
        return rival in self._have_voted or rival[1] in founders
