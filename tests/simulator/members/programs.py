"""The programs of the simulation: a server that holds a member, and an operator's tools."""

from __future__ import annotations

from dataclasses import dataclass, field

import anyio

from tests.add_ons.partitions.simulation.process import Process
from trex_paxos.client.holding.health import Outcome
from trex_paxos.client.holding.probes import CheckFailedError
from trex_paxos.core.metadata.commands import MemberUpdate, encode_command

SLOW_S = 2
ILLS = ("fails", "hangs", "is slow", "says no", "is refused")
DEFAULTS = {"check_interval_s": 1, "check_timeout_s": 1.25, "check_failures": 3, "strict": False}


@dataclass
class Machine:
    """The settings and the health that all processes with one id share."""

    id: str
    ttl_ms: int
    grace_s: float | None
    has_check: bool
    health: str = "passes"
    """What the check does: "passes", or one of ILLS."""
    settings: dict = field(default_factory=dict)
    """The settings of the check that differ from DEFAULTS. 0.6.0 has none."""

    def setting(self, name):
        return self.settings.get(name, DEFAULTS[name])

    @property
    def passes(self):
        if self.health == "is slow":
            return self.setting("check_timeout_s") > SLOW_S
        return self.health == "passes"


@dataclass
class Check:
    """One call of a check. ``answer`` is None unless the call has returned."""

    began_s: float
    answer: bool | None = None


class Server(Process):
    """Holds the member of ``machine`` until it is stopped. Its name is the member's address."""

    def __init__(self, fleet, machine):
        super().__init__(fleet, f"{machine.id}:{len(fleet.processes) + 1}", self._serve)
        self.machine = machine
        self.registration = None
        self._waits = fleet.chance.random() < 0.5
        self._clearing_s = fleet.chance.choice((0, 2))
        self._stopping = anyio.Event()
        self.checks = []
        self.was_paused = False

    def pause(self, seconds):
        self.was_paused = True
        super().pause(seconds)

    def stop(self):
        self._loop.call_soon(self._stopping.set)
        self.run()

    async def _serve(self, client):
        machine = self.machine
        async with client.registered(
            machine.id,
            address=self.name,
            ttl_ms=machine.ttl_ms,
            grace_s=machine.grace_s,
            check=self._check if machine.has_check else None,
            on_lost=self._clear_cache,
            wait=self._waits,
            **machine.settings,
        ) as self.registration:
            await self._stopping.wait()

    async def _check(self):
        health, check = self.machine.health, Check(anyio.current_time())
        self.checks.append(check)
        if health == "is slow":
            await anyio.sleep(SLOW_S)
        if health == "is refused":
            raise CheckFailedError("the port is closed", Outcome.CLOSED)
        if health == "hangs":
            await anyio.sleep_forever()
        if health == "fails":
            raise OSError(f"an error whose text changes: {anyio.current_time()}")
        check.answer = health != "says no"
        return check.answer

    async def _clear_cache(self, _registration):
        await anyio.sleep(self._clearing_s)


class Operator(Process):
    """Runs ``tool`` on one member."""

    def __init__(self, fleet, tool, member_id):
        super().__init__(fleet, tool.__name__, lambda client: tool(client, member_id))
        self.tool = tool
        self.member_id = member_id


async def drain(client, member_id):
    await client.drain(member_id)


async def undo(client, member_id):
    await client.drain(member_id, undo=True)


async def set_draining(client, member_id):
    """Drain as 0.5.0 or a transaction does, without marks."""
    await client.driver.submit(encode_command(MemberUpdate(member_id, state="draining")))


async def set_up(client, member_id):
    """Undo a drain in the same way."""
    await client.driver.submit(encode_command(MemberUpdate(member_id, state="up")))


async def replace_attributes(client, member_id):
    await client.update(member_id, attributes=_label())


async def erase_marks(client, member_id):
    """Replace the attributes as 0.5.0 does."""
    await client.driver.submit(encode_command(MemberUpdate(member_id, attributes=_label())))


async def write_outdated_marks(client, member_id):
    """Add an attribute as a slow script with 0.5.0 does: read all, and later write all."""
    if member := await client.member(member_id):
        await anyio.sleep(3)
        update = MemberUpdate(member_id, attributes=member.attributes | _label())
        await client.driver.submit(encode_command(update))


def _label():
    return {"label": f"{anyio.current_time():.0f}"}
