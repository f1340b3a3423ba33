"""Detects operators' mistakes, such as restoring one voter's storage from a backup, by having the
engines check each other's storages (guarantees P8 and P9 in ``__init__``).

Each engine announces the position of its last stored write, and the others remember the highest
position that they have seen. After it starts, an engine asks each of them for that position. If one
is beyond the records that it loaded, its storage has been rolled back, and only this voter halts.
The records of 0.7.0 have no positions, so a missing position proves nothing.
"""

from __future__ import annotations

import hashlib
from typing import Final

from trex_paxos.core.engine.messages import NO_INSTANCE, Outbox, Position, ReadSlot, StorageInfo
from trex_paxos.core.engine.status import SILENT_TICKS, name_voters
from trex_paxos.core.engine.store import Store
from trex_paxos.core.paxos.state import State
from trex_paxos.core.paxos.vote_gate import HaltedError
from trex_paxos.core.wire.frames import Frame, Identity, encode_body

WENT_BACK: Final = (
    "its storage has gone back in time, as by a restored backup or a virtual machine's snapshot"
)
_NOWHERE: Final[Position] = (0, 0, 0)
_Disk = tuple[int, int]
"""A voter's id and the incarnation of its storage."""


def _history(state: State) -> bytes:
    """The id of the cluster's history: a hash of its first slot, or empty without that slot."""
    if state.genesis is None:
        return b""
    return hashlib.blake2b(encode_body(state.genesis), digest_size=8).digest()


class StorageChecks:
    """The notices of the instance ``me``, which has loaded the records up to ``loaded``."""

    def __init__(self, me: Identity, loaded: Position, store: Store, outbox: Outbox) -> None:
        self._me = me
        self._loaded = loaded
        self._store = store
        self._outbox = outbox
        self._announced: dict[int, Position] = {}
        """The highest position sent to each voter that has answered this instance."""
        self._remembered: dict[_Disk, Position] = {}
        self._incarnations: dict[int, int] = {}
        self._infos: dict[int, StorageInfo] = {}
        self._due: set[int] = set()
        """The voters whose next envelope has this engine's ``StorageInfo``."""
        self._foreign: dict[_Disk, int] = {}
        """The storages of another history, each with the tick of its last message."""

    def send_info(self, voter: int) -> None:
        """Send ``voter`` this engine's ``StorageInfo``."""
        self._due.add(voter)
        self._outbox.open(voter)

    def notice(self, state: State, voter: int) -> ReadSlot:
        """The notice that begins the next envelopes to ``voter``."""
        position = None
        if voter in self._announced:
            position = self._announced[voter] = self._store.position
            if voter not in self._due:
                return ReadSlot(NO_INSTANCE, 0, 0, position)
        self._due.discard(voter)
        incarnation, is_founded = self._incarnations.get(voter, 0), state.genesis is not None
        info = StorageInfo(
            history=_history(state),
            first_state=self._store.log.first_state if is_founded else b"",
            first_chain=b"" if is_founded else state.chain,
            loaded=self._loaded if position is None else None,
            your_incarnation=incarnation,
            your_position=self._remembered.get((voter, incarnation), _NOWHERE),
            your_loaded=heard.loaded if (heard := self._infos.get(voter)) else None,
        )
        return ReadSlot(NO_INSTANCE, 0, 0, position, info)

    def admits(self, state: State, header: Frame, notice: ReadSlot | None) -> bool:
        """Take an envelope's notice. Returns False if its messages must be ignored."""
        disk = header.sender, header.incarnation
        is_outdated = False
        if notice is not None:
            remembered = self._remembered.get(disk, _NOWHERE)
            self._remembered[disk] = max(remembered, notice.position or _NOWHERE)
            if (info := notice.storage_info) is not None:
                self._on_info(state, disk, info)
                # An old copy must not vote, nor halt the original with its boot number (R10).
                is_outdated = info.loaded is not None and info.loaded < remembered
        if disk in self._foreign:
            self._foreign[disk] = state.tick
            return False
        return not is_outdated

    def _on_info(self, state: State, disk: _Disk, info: StorageInfo) -> None:
        voter = disk[0]
        self._incarnations[voter], self._infos[voter] = disk[1], info
        if info.loaded is not None:
            self.send_info(voter)
        if state.genesis is not None and info.history not in (b"", _history(state)):
            self.ignore_foreign(state, disk)
        if info.your_incarnation != self._me.incarnation:
            return
        if info.your_loaded == self._loaded:
            self._announced.setdefault(voter, _NOWHERE)
        known, announced = info.your_position, self._announced.get(voter, _NOWHERE)
        is_of_this_start = known[0] == self._me.boot and known <= announced
        if known > self._loaded and not is_of_this_start:  # P9
            raise HaltedError(f"{WENT_BACK}. Voter {voter} knows of writes that it lacks")

    def ignore_foreign(self, state: State, disk: _Disk) -> None:
        """P8: ignore a storage of another history from now on."""
        self._foreign[disk] = state.tick

    def foreign(self, state: State) -> set[int]:
        """The voters that have sent messages of another history lately."""
        since = state.tick - SILENT_TICKS
        return {voter for (voter, _), tick in self._foreign.items() if tick > since}

    def other_first_states(self, state: State) -> list[int]:
        """The voters that wait to found the cluster from another saved state than this one."""
        chains = {voter: each.first_chain for voter, each in self._infos.items()}
        return [voter for voter, chain in chains.items() if chain not in (b"", state.chain)]

    def warnings(self, state: State) -> list[str]:
        """The mistakes that stop no voter, but need a person."""
        found, mine = [], self._store.log.first_state
        if foreign := self.foreign(state):
            found.append(
                f"Messages from {name_voters(foreign)} are ignored, because they belong to another "
                "history under this cluster's id: one side was reformatted. Stop the side whose "
                "data you do not want. A storage that replaces a voter's storage must be formatted "
                "with joining=True"
            )
        history = _history(state)
        others = [
            voter
            for voter, each in self._infos.items()
            if each.history == history and each.first_state not in (b"", mine)
        ]
        if others and mine:
            found.append(
                "This state machine's snapshot at its first start differed from that of "
                f"{name_voters(others)}. If their data differed, they will give different answers. "
                "To import data, pass it to all initial voters as state="
            )
        return found
