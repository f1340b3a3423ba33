"""What the agent's main thread knows of the members that are registered at its socket.

The routes in ``writes`` serve these members, in the listener's thread.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import Future
from typing import Final

import anyio

from trex_paxos.agent.control import Answer
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import AGENT, UNLISTED, marks_of
from trex_paxos.core.metadata.state import MetadataState

NOT_KNOWN: Final = "any server that has registered at the socket"
"""Stands for the members' ids until the agent has caught up with the voters."""


class Unlisting:
    """One unlisting of the whole machine, which the listener's thread carries out."""

    def __init__(self) -> None:
        self.done: Final[Future[None]] = Future()
        self.stopped: Final[set[str]] = set()
        self.left: dict[str, str] = {NOT_KNOWN: ""}
        """The members that are not confirmed as stopped, each with any reason for a rejection."""

    async def unconfirmed(self, until_s: float) -> dict[str, str]:
        """``left``, once it is empty, or at ``until_s`` on the loop's clock."""
        with anyio.move_on_at(until_s):
            await asyncio.shield(asyncio.wrap_future(self.done))
        return self.left.copy()


class MachineMarker:
    """Tells the listener's thread whether the whole machine is unlisted."""

    def __init__(self) -> None:
        self.unlisting: Unlisting | None = None
        self.changed: Final = asyncio.Event()
        """Belongs to the listener's loop."""


def registered_at(state: MetadataState, agent: str) -> list[Member]:
    """The members that are registered at the socket of the agent with the name ``agent``."""
    members = state.members.values()
    return [each for each in members if each.attributes.get(AGENT) == agent and marks_of(each)]


def row_of(member: Member, *, is_unlisted: bool) -> Answer:
    """The row of ``member`` in the agent's status."""
    why, _, error = condition_of(member)
    if why == "stopped" and UNLISTED in member.attributes and not is_unlisted:
        error = "its server has not reported since the machine was relisted"
    state = why or member.state
    return {"id": member.id, "state": state, "unlisted": is_unlisted, "error": error or ""}
