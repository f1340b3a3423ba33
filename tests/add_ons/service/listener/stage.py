"""Classes for read replicas, and real or pretend voters that run them."""

import sqlite3
import threading
from contextlib import asynccontextmanager
from functools import partial

import msgspec
from msgspec.structs import replace

from tests.helpers.credentials import folder
from tests.listeners.backbone import BALLOT, DIGEST, Backbone, commands, make_cluster
from trex_paxos.core.chain import FixedRun
from trex_paxos.core.metadata.calls import ServiceRaise, encode_request
from trex_paxos.core.monitoring.fingerprints import StateHash
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.stream.learner import LearnerConfig
from trex_paxos.core.wire.messages import (
    CatchupEntries,
    Kind,
    SnapshotOffer,
    StreamTip,
    Value,
)
from trex_paxos.listeners import ListenerOptions, open_listener, open_replica
from trex_paxos.service import command, query
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.testing import open_cluster

SOON_S = 50
EAGER = ListenerOptions(learner=LearnerConfig("", (), silence_ms=100))
"""Without heartbeats, it soon asks an archive."""


class Accounts:
    balances: dict[str, int]

    def __init__(self) -> None:
        self.balances = {}

    @command
    def deposit(self, name: str, amount: int) -> int:
        self.balances[name] = self.balances.get(name, 0) + amount
        return self.balances[name]

    @query
    def balance(self, name: str) -> int:
        return self.balances[name]

    @query
    def everything(self) -> dict[str, int]:
        return self.balances

    @query
    def scaled(self, name: str, /, factor: int = 2, *, plus: int = 1) -> int:
        return self.balances[name] * factor + plus


class NewerAccounts(Accounts):
    service_name = "Accounts"

    @query(level=2)
    def total(self) -> int:
        return sum(self.balances.values())


class Pause:
    """Stops a command halfway, once. It is set for the thread of a blocking replica only."""

    def __init__(self) -> None:
        self.reached, self.go_on = threading.Event(), threading.Event()
        self.error: BaseException | None = None

    def __call__(self) -> None:
        if threading.current_thread().name == "trex-read replica":
            self.reached.set()
            assert self.go_on.wait(SOON_S)
            if self.error is not None:
                raise self.error


PAUSES: list[Pause] = []


class Pair:
    left: int = 0
    right: int = 0

    @command
    def bump(self) -> None:
        self.left += 1
        for pause in PAUSES:
            pause()
        self.right += 1

    @query
    def both(self) -> tuple[int, int]:
        return self.left, self.right


class SqlPair:
    db: sqlite3.Connection

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:")
        self.db.executescript("CREATE TABLE pair (l, r); INSERT INTO pair VALUES (0, 0)")

    @command
    def bump(self) -> None:
        self.db.execute("UPDATE pair SET l = l + 1")
        for pause in PAUSES:
            pause()
        self.db.execute("UPDATE pair SET r = r + 1")

    @query
    def both(self) -> tuple[int, int]:
        return self.db.execute("SELECT l, r FROM pair").fetchone()


def call(cls, name, *args):
    return service_of(cls).methods[name].encode_call(args, {})


def real_voters(cls, voters=1):
    return open_cluster(voters, machine=partial(ServiceMachine, cls))


class Pretended(Backbone):
    """Pretend voters that run ``cls``, and report the hashes of a real replica."""

    def __init__(self, cls):
        super().__init__(make_cluster())
        self.cls = cls
        self.replica = MachineReplica(ServiceMachine(cls), self.chains[0])
        self.machine = self.replica.machine.name
        self._session = self.append(Value(Kind.OPEN, BALLOT, command=b"admin"))
        self._sequence = 1

    def fix(self, *bodies):
        """Fix these commands, and multicast nothing. Returns the last slot."""
        self.append(*commands(*bodies, session=self._session, first_sequence=self._sequence))
        self._sequence += len(bodies)
        first = self.replica.applied + 1
        values, chains = tuple(self.log[first - 1 :]), tuple(self.chains[first:])
        for _ in self.replica.apply(FixedRun(first, self.chains[first - 1], values, chains)):
            pass
        return self.tip

    def call(self, name, *args, times=1):
        return self.fix(*[call(self.cls, name, *args)] * times)

    def raise_level(self, level):
        return self.fix(encode_request(ServiceRaise(level)))

    def cut_log(self):
        """Write a snapshot, and forget the log before it."""
        self.snapshot = self.tip, b"".join(self.replica.capture().encode())
        self.retained_from = self.tip + 1

    def hash_state(self):
        held = self.replica.capture()
        hashed = StateHash(held.sessions, held.machine).read()
        self.replica.hashes.add_state(held.slot, hashed.value, hashed.basis)

    def heartbeat(self, sender=0, **digest):
        if self.mute:
            return
        sender = sender or self.leader
        self.heartbeats += 1
        tip = digest.pop("tip", self.tip)
        fields = {"machine": self.machine, "agreed": self.replica.hashes.fingerprints(), **digest}
        digest = replace(DIGEST, time_ms=self.heartbeats, **fields)
        message = StreamTip(BALLOT, sender == self.leader, tip, self.chains[tip], digest)
        self.send(self.signed(message, sender), sender)

    def answer(self, voter, request):
        answer = super().answer(voter, request)
        if isinstance(answer, CatchupEntries | SnapshotOffer):
            return msgspec.structs.replace(answer, machine=self.machine)
        return answer

    @property
    def access(self):
        """The cluster and the credentials of a listener."""
        return self.cluster, folder(self.cluster, "listener")

    def read_replica(self, cls=None, **options):
        cls = cls or self.cls
        return open_replica(cls, *self.access, deadline_s=SOON_S, options=EAGER, **options)

    def listener(self, **options):
        return open_listener(*self.access, name="plain", **options)


@asynccontextmanager
async def pretended(cls):
    voters = Pretended(cls)
    try:
        async with voters.serving(0.02):
            yield voters
    finally:
        voters.close()
