"""A store with its voters, disks, processes and judge, and what its users and operator can do."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count

from msgspec.structs import replace

from tests.add_ons.node.simulation.disks import KEYS, Disk
from tests.add_ons.node.simulation.gateway import DEADLINE_MS, Gateway
from tests.add_ons.node.simulation.judge import Judge
from tests.add_ons.node.simulation.network import Network
from tests.add_ons.node.simulation.process import Process
from tests.add_ons.node.simulation.tasks import Tasks
from tests.add_ons.node.simulation.voters import BEGAN_MS, CLUSTER, Voters
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import faults, steps
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import Plan
from trex_paxos.core.request_errors import Rejected
from trex_paxos.node.client import node_plans
from trex_paxos.node.core.actions import AskApplied, Send
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.core.runner import Runner

NAMES = "abcdef"
REPORT_AFTER_MS = 800
STALL_MS = 2 * REPORT_AFTER_MS
"""Long enough for a report."""
STORY_LINES = 120


class World:
    """A ring of ``replicas`` copies, whose writes need ``min_current`` current owners."""

    def __init__(self, seed: int, replicas: int, min_current: int) -> None:
        self.confirming = ""
        """Who has ``confirm_reads``: the "nodes", the "gateways", or nobody."""
        self.tasks = Tasks(seed)
        self.chance, self.seen = self.tasks.chance, self.tasks.seen
        self.voters = Voters(self.tasks)
        self.network = Network(self.tasks)
        self.judge = Judge(self.tasks, self.voters)
        self.running = self.network.running
        self.disks: defaultdict[str, Disk] = defaultdict(self.new_disk)
        """The disk that the machine of each node has."""
        self.full: set[str] = set()
        """The nodes that cannot write to their disks."""
        self.stall_ms = 0
        """For how long a source answers nothing else when it is asked for a copy."""
        self.refused: dict[str, Disk] = {}
        """The last disk with which each node was refused."""
        self.may_need_consent = False
        """Whether data was lost, or given up."""
        self.values = count(1)
        self._gateways = count(1)
        self.voters.commit(c.LevelRaise(STAMPS_LEVEL))
        self.set("replication_factor", replicas)
        self.set("min_current", min_current)
        self.set("report_after_ms", REPORT_AFTER_MS)
        self.set("tokens_per_weight", self.chance.choice((1, 2)))
        self.set("spread", self.chance.choice(("none", "zone", "balanced")))

    @property
    def view(self) -> NodeRing:
        return self.voters.view

    def run_until(self, is_done: Callable[[], object], within_ms: int = 30_000) -> None:
        assert self.tasks.run(within_ms, is_done), f"it has not happened within {within_ms} ms"

    def settle(self) -> None:
        """Run until the nodes have not changed the ring for a second."""
        for _ in range(60):
            slot = self.view.slot
            self.tasks.run(1000)
            if self.view.slot == slot:
                return
        raise AssertionError("the nodes never come to rest")

    # --- processes --------------------------------------------------------------------------

    def new_disk(self, **fields: object) -> Disk:
        disk = Disk(**fields)
        self.judge.disks.append(disk)
        return disk

    def start(self, name: str) -> None:
        if name not in self.running:
            self.refused.pop(name, None)
            self.running[name] = Process(self, name)

    def gateway(self, slot: int | None = None) -> Gateway:
        """A new gateway, whose view is that of ``slot``, or else the newest."""
        name, confirms = f"gateway-{next(self._gateways)}", self.confirming == "gateways"
        return Gateway(self, name, self.view.slot if slot is None else slot, confirms=confirms)

    # --- users ------------------------------------------------------------------------------

    def begin(self, sender: Gateway, requests: Iterable[Coroutine]) -> list[bool | None]:
        """Begin ``requests``. Returns a list that gets the result of each at its end."""
        results: list[bool | None] = []

        async def run(index: int, request: Coroutine) -> None:
            results[index] = await request

        for index, request in enumerate(requests):
            results.append(None)
            self.tasks.start(run(index, request), sender)
        return results

    def end(self, results: list[bool | None]) -> int:
        """Run until the requests with ``results`` have ended. Returns how many have succeeded."""
        self.run_until(lambda: None not in results, 10 * DEADLINE_MS)
        return sum(results)

    def write_all(self, sender: Gateway, deadline_ms: int = DEADLINE_MS) -> int:
        return self.end(self.begin(sender, (sender.write(key, deadline_ms) for key in KEYS)))

    def write_on(self, senders: Sequence[Gateway], for_ms: int) -> None:
        """Begin a write each 100 ms, without waiting for any."""
        for _ in range(for_ms // 100):
            sender = self.chance.choice(senders)
            self.tasks.start(sender.write(self.chance.choice(KEYS), 2 * STALL_MS), sender)
            self.tasks.run(100)

    def read_all(self, sender: Gateway, deadline_ms: int = DEADLINE_MS) -> int:
        return self.end(self.begin(sender, (sender.read(key, deadline_ms) for key in KEYS)))

    # --- the operator -----------------------------------------------------------------------

    def set(self, setting: str, value: object) -> None:
        self.voters.commit(c.ConfigPut(f"ring/{setting}", str(value)))

    def send(self, txn: c.Txn) -> None:
        async def send() -> None:
            with suppress(OSError):
                await self.voters.ask("operator", "command", partial(self.voters.commit, txn))

        self.tasks.start(send())

    def ask(self, plan: Plan) -> None:
        """Ask for ``plan``, as an operator's command does."""
        with suppress(Rejected):
            step = node_plans.requested(self.view, plan)
            if isinstance(step, c.Txn):
                self.send(step)

    def ask_for_settings(self, **settings: object) -> None:
        wanted = replace(self.view.layout.ring.settings, **settings)
        with suppress(Rejected):
            step = node_plans.requested_settings(self.view, wanted)
            if isinstance(step, c.Txn) and self.view.nodes:
                self.send(step)

    def cancel(self, plan: Plan) -> None:
        self.send(steps.cancellation(plan))

    def accept_loss(self) -> bool:
        """Returns whether anything was waiting for that."""
        consent = node_plans.consent(self.view, ())
        if consent is not None:
            self.may_need_consent = True
            self.send(consent[1])
        return consent is not None

    def hold_out(self, name: str) -> None:
        if (member := self.view.members.get(name)) is not None:
            hold = faults.Fault("operator", "maintenance", member.lease, is_held=True)
            self.send(faults.reporting(self.view, member, hold))

    def let_in(self, name: str) -> None:
        self.send(c.Txn((), (c.ConfigDelete(faults.fault_key(name)),)))

    def take_step(self, view: NodeRing) -> None:
        """Take the next step of the plans in ``view``, as any client may."""
        runner, me = Runner(is_operator=True), NodeProcess("", CLUSTER, "")
        now_ms = BEGAN_MS + self.tasks.now_ms
        action = runner.next(me, view, now_ms)
        if isinstance(action, AskApplied):
            runner.done(me, action, self.voters.behind(action), now_ms)
            action = runner.next(me, view, now_ms)
        if isinstance(action, Send):
            self.send(action.txn)


@contextmanager
def opened(seed: int, replicas: int, min_current: int) -> Iterator[World]:
    """A world without nodes. An error in the block gets the seed and the last events as a note."""
    world = World(seed, replicas, min_current)
    try:
        yield world
    except Exception as error:
        lines = (" ".join(map(str, line)) for line in world.tasks.story[-STORY_LINES:])
        error.add_note("\n".join((f"seed {seed}, {replicas} copies", *lines)))
        raise
    finally:
        world.tasks.cancel_all()
