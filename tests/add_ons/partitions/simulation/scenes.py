"""What happens to a group: storms of faults, and single changes whose cost is known exactly.

Each scene begins and ends with a group at rest.
"""

from __future__ import annotations

import math
from collections import Counter
from contextlib import contextmanager
from itertools import pairwise

from tests.add_ons.partitions.simulation.judge import KEYS
from tests.add_ons.partitions.simulation.program import PROGRESS_S, STOP_S, TTL_S, Worker
from tests.add_ons.partitions.simulation.world import QUIET_S, opened
from tests.core.metadata.partitions.oracle import fewest_moves

WORKERS = "abcde"
NAMES = [f"tenant-{number}" for number in range(12)]
GRACE_S = 4
FAULT_S = (0.2, 1, TTL_S, 3 * TTL_S)
"""A fault lasts up to one of these times."""
AT_ONCE_S = 1
"""A change without faults is over in this time, which is shorter than a lease or a grace time."""


def simulate(seed, tell=None):
    """Play ``seed``. Returns how often each case has occurred."""
    with opened(seed, None if seed % 3 == 0 else 1 + seed % 13, tell) as world:
        try:
            begin(world)
            for _ in range(2):
                storm(world)
                for scene in world.chance.sample(CALM_SCENES, 2):
                    world.note(f"scene: {scene.__name__}")
                    scene(world)
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    return world.seen


def begin(world):
    if world.count is None:
        world.ask("add", world.chance.sample(NAMES, 6))
    for name in WORKERS[:3]:
        start(world, name)
    world.settle()


def start(world, name):
    weight, grace_s = world.chance.choice((1, 1, 1, 2, 5)), world.chance.choice((0, GRACE_S))
    options = {"progress_s": world.chance.choice((None, PROGRESS_S))}
    world.trace("# starts:", name, weight, grace_s, options)
    return Worker(world, name, weight, grace_s, **options)


def unused_name(world):
    used = {worker.name for worker in world.workers}
    return next((name for name in WORKERS if name not in used), None)


# --- faults ---------------------------------------------------------------------------------------


def storm(world):
    """Faults at any moment. When they end, all must come to rest."""
    world.is_stormy, world.slow_share = True, world.chance.choice((0, 0.01, 0.1))
    for _ in range(25):
        fault(world)
        # Short times let the next fault hit the steps that this one has caused.
        world.clock.run(world.chance.uniform(0, world.chance.choice((0.02, 0.2, 3))))
    world.is_stormy = False
    world.poisoned = set()
    for worker in world.workers:
        worker.hangs = worker.raises = worker.stalls = False
    world.clock.run(max(FAULT_S) + QUIET_S)
    by_name = {worker.name: worker for worker in world.workers}
    for worker in world.workers:
        if by_name[worker.name] is not worker:
            worker.kill()  # it would wait for its name for ever
    if any(worker.options.get("progress_s") for worker in world.workers):
        world.clock.run(PROGRESS_S)  # a function that has stalled is found
    world.settle()
    for name in world.below(KEYS.drained):
        world.ask("undrain", name)
    while len(world.workers) < 2:
        start(world, unused_name(world))
    world.settle()


def fault(world):
    chance = world.chance
    seconds = chance.uniform(0, chance.choice(FAULT_S))
    kind = chance.choice(
        ("worker",) * 6 + ("join", "join", "leader", "operator", "names", "poison")
    )
    if kind == "leader":
        world.note("the leader is lost", seconds)
        world.lose_leader(seconds)
    elif kind == "operator":
        world.operate(chance.choice(("drain", "undrain", "end_hold")), chance.choice(WORKERS))
    elif kind == "poison" and world.names:
        world.note("a partition fails everywhere")
        world.poisoned.add(chance.choice(world.names))
    elif kind == "names" and world.count is None:
        world.operate(chance.choice(("add", "remove")), chance.sample(NAMES, 3))
    elif kind == "worker" and world.workers:
        harm(world, chance.choice(world.workers), seconds)
    elif name := unused_name(world):
        start(world, name)


def harm(world, worker, seconds):
    def replace():
        start(world, worker.name)

    def hang():
        worker.hangs = True

    def fail_all():
        worker.raises = True

    def stall():
        worker.stalls = bool(worker.options.get("progress_s"))

    def crash():
        worker.crashes = True
        worker.stop()
        replace()

    harms = {
        "fails at all its partitions": fail_all,
        "makes no progress": stall,
        "crashes and is restarted": crash,
        "is killed": worker.kill,
        "is killed and restarted": lambda: (worker.kill(), replace()),
        "stops": worker.stop,
        "stops for good": lambda: worker.stop(for_good=True),
        "stops while its successor starts": lambda: (worker.stop(), replace()),
        "is paused": lambda: worker.pause(seconds),
        "is paused for long": lambda: worker.pause(seconds + TTL_S),
        "is cut off": lambda: worker.cut(seconds),
        "is cut off for long": lambda: worker.cut(seconds + TTL_S),
        "has its commands held up": lambda: worker.stall(max(FAULT_S) - seconds),
        "hangs": hang,
    }
    what = world.chance.choice(list(harms))
    world.note(f"a worker {what}", worker, seconds)
    harms[what]()


# --- single changes -------------------------------------------------------------------------------


@contextmanager
def moving_the_fewest(world):
    """W4: after the block, only so many functions have begun as evenness needs."""
    before, calls = world.owners, len(world.judge.calls)
    yield
    world.settle()
    has = Counter(worker for name, worker in before.items() if name in world.names)
    fewest = fewest_moves(len(world.names), world.weights, has)
    begun = world.judge.calls[calls:]
    assert len(begun) == fewest, f"W4: {fewest} must move from {before}, not {begun}"


def is_even_at_once(world):
    world.clock.run(AT_ONCE_S)
    assert not world.why_not_even(), f"after {AT_ONCE_S} s: {world.why_not_even()}"


def join(world):
    if name := unused_name(world):
        with moving_the_fewest(world):
            start(world, name)
            is_even_at_once(world)


def leave_for_good(world):
    if len(world.workers) > 1:
        with moving_the_fewest(world):
            worker = world.chance.choice(world.workers)
            worker.stop(for_good=True)
            is_even_at_once(world)  # W5
            assert worker.error is None


def die(world):
    if len(world.workers) > 1:
        with moving_the_fewest(world):
            worker = world.chance.choice(world.workers)
            worker.kill()
            world.clock.run(TTL_S + worker.grace_s)
            is_even_at_once(world)


def rename(world):
    if world.count is None:
        with moving_the_fewest(world):
            world.ask(world.chance.choice(("add", "remove")), world.chance.sample(NAMES, 3))
            is_even_at_once(world)


def restart(world):
    """W5: a rolling restart within the grace time moves nothing, and interrupts no other."""
    for worker in [each for each in world.workers if each.grace_s]:
        before, calls = world.owners, len(world.judge.calls)
        world.chance.choice((worker.stop, worker.kill))()
        world.clock.run(world.chance.uniform(0.2, GRACE_S - AT_ONCE_S))
        Worker(world, worker.name, worker.weight, worker.grace_s)
        world.settle()
        others = [call for call in world.judge.calls[calls:] if call.process.name != worker.name]
        assert world.owners == before and not others, f"W5: a restart has moved {others}"


def deploy(world):
    """W12: workers that end without a clean stop, one after the other, are replaced. Probation
    leaves no partition idle, and gives no worker more than twice its share."""
    workers = world.workers
    if len(workers) < 3 or not world.names:
        return
    world.judge.most_held = 0
    for worker in workers:
        worker.kill()
        Worker(world, worker.name, worker.weight)
        world.clock.run(TTL_S + 2 * AT_ONCE_S)
        assert world.share_worked_on(1) == 1, f"W12: only {world.worked_on} are worked on"
    weights = sorted(worker.weight for worker in workers)
    share = len(world.names) * weights[-1] / (sum(weights) - weights[-2])  # while one is away
    most = math.ceil(2 * share)
    assert world.judge.most_held <= most, f"W12: a worker has held {world.judge.most_held}"
    world.settle()


def troubles_of(world, worker):
    return next(each for each in world.ask("info").workers if each.name == worker.name).troubles


def fail(world):
    """W6: a function that raises is reported, and started again after a growing pause."""
    if not world.judge.running:
        return
    worker, partition, _ = min(world.judge.running, key=lambda call: call.grant)
    calls, worker.raises = len(world.judge.calls), True
    world.clock.run(QUIET_S)  # no partition is given up yet
    assert partition.name in troubles_of(world, worker).failing, "W6: no failure is reported"
    times = [call.began_s for call in world.judge.calls[calls:] if call.partition is partition]
    pauses = [later - earlier for earlier, later in pairwise(times)]
    assert len(pauses) > 2, "W6: a function that has raised is not started again"
    assert all(later > 1.5 * earlier for earlier, later in pairwise(pauses)), f"W6: {pauses}"
    worker.raises = False
    world.settle()
    assert not troubles_of(world, worker).failing_count, "W6: a failure is reported for ever"


def hang(world):
    """W6: a function that does not stop keeps its partition and is reported, until an operator
    ends its hold."""
    if not world.judge.running or len(world.workers) < 2:
        return
    worker, partition, _ = min(world.judge.running, key=lambda call: call.grant)
    worker.hangs = True
    world.operate("drain", worker.name)
    world.clock.run(STOP_S + 2 * AT_ONCE_S)
    assert partition.name in troubles_of(world, worker).overdue, "W6: no hang is reported"
    assert world.judge.token_of(partition.name) == partition.token
    assert world.ask("end_hold", worker.name) > 0
    world.clock.run(AT_ONCE_S)
    assert world.judge.token_of(partition.name) > partition.token, "W6: the hold goes on"
    assert not partition.held
    worker.hangs = False
    world.ask("undrain", worker.name)
    world.settle()


CALM_SCENES = (join, leave_for_good, die, rename, restart, deploy, fail, hang)
