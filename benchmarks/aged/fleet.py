"""The commands that a fleet writes, day after day.

Each day, every machine is replaced under a new name, one in five after a power cut. There are 20
deployments, checks fail and recover, and cron jobs run ``trex config put`` and ``trex lock``. The
leader changes every ten days. The commands are those that real agents and commands write.
"""

from __future__ import annotations

import random

from benchmarks.aged.journals import Log
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.kv.commands import KvRevoke

SLOTS_A_DAY = 26_000
"""What 300 machines write."""
LAST_MEMBER, LAST_ADDRESS = "web/last/app", "10.9.9.9"
"""The only member that serves at the end."""
REFUSED = "ConnectionRefusedError: [Errno 111] Connection refused"


class Machine:
    """A machine whose agent keeps one member registered."""

    def __init__(self, log: Log, draw: random.Random) -> None:
        self._log = log
        self._id = f"web/i-{draw.getrandbits(48):012x}/app"
        self._address = "10.{}.{}.{}:8000".format(*draw.randbytes(3))
        self._session = log.open_session(b"web")
        self._lease = log.write(self._session, c.LeaseGrant(10_000))
        self._slot = 0
        self._marks = {"trex.grace_ms": "120000", "trex.lease": str(self._lease)}
        self._write(c.MemberJoin(self._id, self._address, None, 1, "up", self._marks))

    def report(self, why_down: str = "", error: str = "") -> None:
        """Report that the member is down, or without a reason that it is up."""
        state, marks = ("down", self._down(why_down, error)) if why_down else ("up", self._marks)
        self._write(c.MemberUpdate(self._id, self._address, "", 1, state, marks, (), 0))

    def end(self, *, is_clean: bool) -> None:
        """Shut down, or lose power. The leader then removes the member."""
        log = self._log
        if is_clean:
            self.report("stopped")
            log.write(self._session, KvRevoke(self._lease, ("web/",)))
            log.close_session(self._session)
        else:
            log.write_as_leader(c.LeaseExpire(self._lease))
            marks = self._down("silent")
            del marks["trex.lease"]
            silent = c.MemberUpdate(self._id, state="down", attributes=marks)
            self._slot = log.write_as_leader(c.Txn(self._unchanged(has_lease=False), (silent,)))
        log.pause()
        log.write_as_leader(c.Txn(self._unchanged(has_lease=False), (c.MemberLeave(self._id),)))

    def _unchanged(self, *, has_lease: bool) -> tuple[c.MemberCompare, c.LeaseCompare]:
        return c.MemberCompare(self._id, slot=self._slot), c.LeaseCompare(self._lease, has_lease)

    def _write(self, operation: c.MemberJoin | c.MemberUpdate) -> None:
        txn = c.Txn(self._unchanged(has_lease=True), (operation,))
        self._slot = self._log.write(self._session, txn)
        self._log.pause()

    def _down(self, why: str, error: str = "") -> dict[str, str]:
        marks = {**self._marks, "trex.down": why, "trex.since_ms": str(self._log.time_ms)}
        return marks | {"trex.error": error} if error else marks


def _write_once(log: Log, owner: bytes, command: c.Command) -> None:
    session = log.open_session(owner)
    log.write(session, command)
    log.close_session(session)


def play(log: Log, machines: int, slots: int) -> None:
    """Write about ``slots`` slots. At the end the machines shut down, so that no lease expires
    during a measurement, and LAST_MEMBER joins."""
    draw = random.Random(1)
    ring = (c.ConfigPut("ring/web/prefix", "web/"), c.ConfigPut("ring/web/tokens_per_weight", "64"))
    _write_once(log, b"admin", c.Txn((), ring))
    fleet = [Machine(log, draw) for _ in range(machines)]

    def deploy(at: int) -> None:
        fleet[at].report("stopped")
        fleet[at].report("stopped", REFUSED)
        fleet[at].report()

    def flap(at: int) -> None:
        fleet[at].report("failing", "GET /health: status 503")
        fleet[at].report()

    def replace(at: int) -> None:
        fleet[at].end(is_clean=draw.random() < 0.8)
        fleet[at] = Machine(log, draw)

    def put(at: int) -> None:
        _write_once(log, b"cron", c.ConfigPut(f"app/key-{at % 200}", draw.randbytes(20).hex()))

    def lock(at: int) -> None:
        session = log.open_session(b"cron")
        lease = log.write(session, c.LeaseGrant(10_000))
        log.write(session, c.ClaimPut("lock", f"job-{at % 5}", lease, value=f"cron@host pid {at}"))
        log.pause()
        log.write(session, c.LeaseRevoke(lease))
        log.close_session(session)

    times_a_day = {deploy: 20, flap: 2, replace: 1, put: 2, lock: 2}
    day = [(event, at) for event, times in times_a_day.items() for at in [*range(machines)] * times]
    count, shutdown_slots = 0, 4 * machines
    while log.slot < slots - shutdown_slots:
        if count % len(day) == 0:
            draw.shuffle(day)
        if count % (10 * len(day)) == 5 * len(day):
            log.elect()
        event, at = day[count % len(day)]
        event(at)
        log.pause()
        count += 1
    for machine in fleet:
        machine.end(is_clean=True)
    _write_once(log, b"admin", c.MemberJoin(LAST_MEMBER, f"{LAST_ADDRESS}:8000", None, 1, "up", {}))
