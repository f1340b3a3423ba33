"""Runs a test's voters in one event loop, with real sockets and journals. A test can start, stop
and disconnect each voter."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, suppress
from typing import Final, NamedTuple

from trex_paxos.core.paxos.state import CatchupFailed, Leader
from trex_paxos.voters.config import VoterFailedError
from trex_paxos.voters.server.voter import Voter

TURN_S: Final = 0.05
"""Longest wait for the next turn of one voter's main loop, in seconds. The voter may have been
stopped meanwhile."""


class _Holding(NamedTuple):
    """The task that holds a voter open, from ``started`` until ``over`` is set."""

    task: asyncio.Task[None]
    started: asyncio.Future[None]
    over: asyncio.Event


class VoterGroup:
    """The voters that ``open_voter(id)`` opens. A separate task holds each voter, so a voter that
    fails cancels no caller. No wait takes longer than ``deadline_s`` seconds."""

    def __init__(
        self, open_voter: Callable[[int], AbstractAsyncContextManager[Voter]], deadline_s: float
    ) -> None:
        self.running: Final[dict[int, Voter]] = {}
        self.cut: Final[dict[int, ExitStack]] = {}
        """The running voters that are cut off, each with the stack whose ``close()`` heals the
        cut."""
        self._open_voter = open_voter
        self._deadline_s = deadline_s
        self._held: dict[int, _Holding] = {}

    async def start(self, voter: int) -> None:
        """Start a voter. Raises what ``open_voter`` raises."""
        # Else an earlier call was cancelled, and the voter kept starting.
        if voter not in self._held:
            started, over = asyncio.get_running_loop().create_future(), asyncio.Event()
            self._held[voter] = _Holding(
                asyncio.create_task(self._hold(voter, started, over)), started, over
            )
        task, started, _ = self._held[voter]
        await asyncio.wait([task, started], return_when=asyncio.FIRST_COMPLETED)
        if not started.done():
            del self._held[voter]
            await task

    async def _hold(self, voter: int, started: asyncio.Future[None], over: asyncio.Event) -> None:
        async with self._open_voter(voter) as running:
            self.running[voter] = running
            started.set_result(None)
            await over.wait()

    async def stop(self, voter: int) -> None:
        """Stop a voter cleanly. If the voter had already failed, raise that error."""
        task, _, over = self._forget(voter)
        over.set()
        await task

    async def crash(self, *voters: int) -> list[VoterFailedError]:
        """Stop these voters, or all, without a hand-over. Returns the errors of the voters that had
        already failed."""
        voters = voters or tuple(self._held)
        stopped = [self.running[voter] for voter in voters if voter in self.running]
        tasks = [self._forget(voter).task for voter in voters]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        return [each.failure for each in stopped if each.failure is not None]

    def _forget(self, voter: int) -> _Holding:
        self.running.pop(voter, None)
        self.cut.pop(voter, None)
        return self._held.pop(voter)

    def cut_off(self, voter: int) -> None:
        """Drop all messages between a running voter and the others, until :meth:`heal`."""
        if voter not in self.cut:
            self.cut[voter] = ExitStack()
            self.cut[voter].enter_context(_isolated(self.running[voter]))

    def heal(self, voter: int) -> None:
        """End :meth:`cut_off`, if the voter is cut off."""
        self.cut.pop(voter, ExitStack()).close()

    @property
    def connected(self) -> list[Voter]:
        """The running voters that are not cut off."""
        return [running for voter, running in self.running.items() if voter not in self.cut]

    def leading(self) -> Voter | None:
        """The leader that all connected voters follow, if they agree."""
        leaders = [each for each in self.connected if isinstance(each.state.role, Leader)]
        if len(leaders) != 1:
            return None
        ballot = leaders[0].state.leader
        return leaders[0] if all(each.state.leader == ballot for each in self.connected) else None

    async def leader(self) -> Voter:
        """Wait until all connected voters follow one leader, and slot 1 is committed. Returns that
        leader. Raises ``TimeoutError`` at the group's deadline."""
        await self.until(lambda: (led := self.leading()) is not None and led.state.fixed > 0)
        found = self.leading()
        assert found is not None
        return found

    async def until(self, holds: Callable[[], bool]) -> None:
        """Wait until ``holds()``, which is called after the turns of the voters' main loops. Raises
        ``TimeoutError`` at the group's deadline, or the error of a voter that has failed."""
        async with asyncio.timeout(self._deadline_s):
            while not holds():
                if not self.running:
                    await asyncio.sleep(TURN_S)
                for voter in list(self.running.values()):
                    await _until_tick(voter, holds)


async def _until_tick(voter: Voter, holds: Callable[[], bool]) -> None:
    tick = voter.state.tick
    with suppress(TimeoutError):
        await voter.until(lambda: holds() or voter.state.tick > tick, TURN_S)


@contextmanager
def _isolated(voter: Voter) -> Iterator[None]:
    """Cut ``voter`` off from the other voters during the block, by replacing three methods of that
    voter's network objects. So the code that real voters run needs no test for a cut."""
    transport, catchup = voter._transport, voter._catchup  # noqa: SLF001
    drain = transport.drain
    vars(transport).update(send=lambda *_, **__: None, drain=lambda most: drain(most)[:0])
    vars(catchup).update(ask=lambda peer, _first: voter.inject(CatchupFailed(peer)))
    yield
    del vars(transport)["send"], vars(transport)["drain"], vars(catchup)["ask"]
