"""Days on which workers fail in ordinary ways. All days run at once, each in a group of its own."""

from __future__ import annotations

import math
import os
import signal
import time
from argparse import Namespace
from collections.abc import Callable
from contextlib import closing
from functools import partial
from multiprocessing.pool import ThreadPool
from pathlib import Path

from benchmarks.partitions import calls
from benchmarks.partitions.crew import Crew
from benchmarks.partitions.group import show
from benchmarks.partitions.user import DEADLY
from tests.releases import ROOT, check_out, environment_of
from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import LocalCluster

Figures = dict[str, object]

WORKERS, PARTITIONS = 4, 24
DAY_S = 240.0
"""``scale`` shortens this and the other times of a day, but not the aims."""
CALL_S = 12.0
DEPLOYMENTS, QUICK_S, SLOW_S = 4, 3.0, 15.0
LATE_S = 11.0
"""Longer than a lease, so that the group has noticed each death before the next worker joins."""
LIVES, JOINS_AFTER_S = 7, 3.0
SKIPPED_S = 30.0
"""The first seconds of a crash loop, in which the group cannot know yet that it is one."""

RAISES_AIM, DEADLY_AIM = 0.98, 0.72
"""The least work that version 0.4.0 has done on these days."""
CRASH_LOOP_AIM = 0.95
SHARES_AIM = 2
"""The most even shares that one worker may hold."""
WORKS_AIM_S, STOP_AIM_S = 30.0, 1.0


def raises(crew: Crew, scale: float) -> Figures:
    """Each call works for CALL_S, and then raises."""
    began_s = crew.begin(WORKERS, fault="raises", call_s=CALL_S * scale)
    crew.switch.touch()
    crew.wait(DAY_S * scale)
    done = _work_done(crew, began_s)
    return {
        "work_done": done,
        "in_the_last_third": _work_done(crew, began_s + DAY_S * scale * 2 / 3),
        "moves": calls.moves(crew.calls, began_s),
        "ratio": _ratio(RAISES_AIM, done),
    }


def deadly(crew: Crew, scale: float, *, has_fixed_names: bool) -> Figures:
    """One partition kills each process that takes it, and a supervisor starts the worker again."""
    began_s = crew.begin(WORKERS, has_fixed_names=has_fixed_names, lives=math.inf, fault="deadly")
    crew.switch.touch()
    crew.wait(DAY_S * scale)
    done = _work_done(crew, began_s)
    with connect_blocking(crew.environment["TREX_CONFIG"]) as client:
        named = client.partitions.info(crew.group).deadly
    return {
        "work_done": done,
        "named": list(named),
        "is_named": DEADLY in named,
        "ratio": _ratio(DEADLY_AIM, done),
    }


def deployments(crew: Crew, scale: float, *, pace_s: float, late_s: float = 0) -> Figures:
    """Rolling deployments: every ``pace_s``, the oldest worker gets SIGTERM. The next one
    starts ``late_s`` after that signal."""
    began_s = crew.begin(WORKERS)
    for oldest in range(DEPLOYMENTS * WORKERS):
        crew.processes[oldest].child.send(signal.SIGTERM)
        crew.wait(late_s * scale)
        crew.start()
        crew.wait((pace_s - late_s) * scale)
    crew.wait(SLOW_S * scale)  # the last lease ends
    most = calls.most_at_one_worker(crew.calls, began_s)
    return {
        "most_at_one_worker": most,
        "work_done": _work_done(crew, began_s),
        "ratio": most / (SHARES_AIM * crew.count / WORKERS),
    }


def newcomer(crew: Crew, scale: float) -> Figures:
    """A crash loop ends, the other workers lose their database, and a healthy worker joins."""
    crew.begin(WORKERS - 1, fault="no database")
    crew.start(lives=LIVES, fault="raises after its join")
    if not crew.wait(DAY_S, until=lambda: crew.deaths >= LIVES):
        raise TimeoutError(f"the crash loop has not had {LIVES} lives after {DAY_S:g} s")
    crew.switch.touch()
    crew.wait(JOINS_AFTER_S)
    began_s, healthy = time.monotonic(), crew.start()
    crew.wait(DAY_S * scale, until=lambda: crew.shares()[healthy.number] == crew.count)
    works_s = calls.seconds_until(1, healthy.calls, began_s)
    return {
        "works_s": works_s,
        "all_worked_on_s": calls.seconds_until(crew.count, healthy.calls, began_s),
        **_wait_ratio(works_s, began_s),
    }


def outage(crew: Crew, scale: float) -> Figures:
    """The database is down for all workers during one half of the day, and then returns."""
    crew.begin(WORKERS, fault="no database")
    crew.switch.touch()
    crew.wait(DAY_S / 2 * scale)
    crew.switch.unlink()
    returned_s = time.monotonic()
    crew.wait(DAY_S / 2 * scale)
    stops_s = calls.stops_s(crew.calls, returned_s, time.monotonic())
    longest_s = max(stops_s, default=0.0)
    return {
        "moves": calls.moves(crew.calls, returned_s),
        "stops": len(stops_s),
        "longest_stop_s": longest_s,
        "all_worked_on_s": calls.seconds_until(crew.count, crew.calls, returned_s),
        "work_done": _work_done(crew, returned_s),
        "ratio": longest_s / STOP_AIM_S,
    }


def crash_loop(crew: Crew, scale: float) -> Figures:
    """Beside three healthy workers, a fourth is killed soon after each join."""
    began_s = crew.begin(WORKERS - 1)
    crew.start(lives=math.inf, fault="killed after its join")
    crew.wait(DAY_S / 2 * scale)
    share = _work_done(crew, began_s + SKIPPED_S * scale)
    return {
        "worked_on": share,
        "with_the_start": _work_done(crew, began_s),
        "ratio": _ratio(CRASH_LOOP_AIM, share),
    }


def no_database(crew: Crew, scale: float) -> Figures:
    """A second worker joins, which has no database. The time counts from its first call."""
    crew.begin(1)
    crew.switch.touch()
    failing = crew.start(fault="no database")
    if not crew.wait(DAY_S, until=lambda: bool(failing.calls)):
        raise TimeoutError(f"the second worker has no partition after {DAY_S:g} s")
    began_s = failing.calls[0].begin_s

    def all_worked_on_s() -> float | None:
        return calls.seconds_until(crew.count, crew.calls, began_s)

    crew.wait(DAY_S / 2 * scale, until=lambda: all_worked_on_s() is not None)
    return {"all_worked_on_s": all_worked_on_s(), **_wait_ratio(all_worked_on_s(), began_s)}


DAYS: dict[str, Callable[[Crew, float], Figures]] = {
    "raises": raises,
    "deadly": partial(deadly, has_fixed_names=False),
    "deadly-fixed-names": partial(deadly, has_fixed_names=True),
    "slow-deployments": partial(deployments, pace_s=SLOW_S),
    "late-deployments": partial(deployments, pace_s=SLOW_S, late_s=LATE_S),
    "quick-deployments": partial(deployments, pace_s=QUICK_S),
    "newcomer": newcomer,
    "outage": outage,
    "crash-loop": crash_loop,
    "no-database": no_database,
}
FAULTS = ["crash-loop", "no-database"]


def run(asked: Namespace, place: Path) -> None:
    """Measure the days that were asked for."""
    source = check_out(asked.release, place / "release") if asked.release else ROOT
    path = os.pathsep.join([environment_of(source)["PYTHONPATH"], str(ROOT)])
    # Without bytecode, each of the many starts would compile the whole client.
    environment = {"PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": ""}
    names = list(dict.fromkeys(asked.day or (FAULTS if asked.only == "faults" else DAYS)))
    with LocalCluster(place / "trex", 3) as cluster, ThreadPool(len(names)) as threads:
        cluster.start_voters()
        environment |= cluster.environment

        def live(name: str) -> Figures:
            with closing(Crew(name, place, environment, asked.partitions, asked.ttl_ms)) as crew:
                return DAYS[name](crew, asked.scale) | {"deaths": crew.deaths}

        for name, figures in zip(names, threads.imap(live, names), strict=True):
            show(name.replace("-", " "), release=asked.release, **figures)


def _work_done(crew: Crew, from_s: float) -> float:
    return calls.mean_at_work(crew.calls, from_s, time.monotonic()) / crew.count


def _ratio(aim: float, done: float) -> float:
    return aim / max(done, 0.001)  # JSON has no infinity


def _wait_ratio(seconds: float | None, began_s: float) -> Figures:
    """What never happened has taken at least as long as the day has waited."""
    waited_s = time.monotonic() - began_s
    return {"waited_s": waited_s, "ratio": (waited_s if seconds is None else seconds) / WORKS_AIM_S}
