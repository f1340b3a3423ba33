"""Plays seeds of one simulator, and gives each its verdict."""

from __future__ import annotations

import logging
import multiprocessing
import traceback
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from typing import NamedTuple

import pytest

from tests.simulate.catalogue import KNOWN, SIMULATORS, Played


class Verdict(NamedTuple):
    seed: int
    played: Played
    failure: str
    """Why the seed fails the run, and how to replay it. Empty if it does not."""


def flag_of(option: str) -> str:
    return "--" + option.replace("_", "-")


def replay_command(name: str, seed: int, options: dict[str, object]) -> str:
    words = [f"just simulate {name} --seed {seed}"]
    for option, value in options.items():
        flag = flag_of(option)
        words.append(flag if value is True else f"{flag} {value}")
    return " ".join(words)


def _problems(played: Played, known: set[str]) -> list[str]:
    new = [f"{name}: {text}" for name, text in played.missed.items() if name not in known]
    met = sorted(known - played.missed.keys())
    return new + [f"{name}: it is met now. Take it out of KNOWN in catalogue.py" for name in met]


def play_seed(name: str, options: dict[str, object], seed: int) -> Verdict:
    # Any option but the trace makes another history than the one that is listed.
    known = set() if options.keys() - {"trace"} else KNOWN.get((name, seed), set())
    try:
        played = SIMULATORS[name].play(seed, **options)
    except Exception, pytest.skip.Exception:  # noqa: BLE001 - a skipped seed has shown nothing
        played, problems = Played(), [traceback.format_exc().rstrip()]
    else:
        problems = _problems(played, known)
    if not problems:
        return Verdict(seed, played, "")
    replay = f"To replay it: {replay_command(name, seed, options)}"
    return Verdict(seed, played, "\n".join([f"FAILED: seed {seed} of {name}", *problems, replay]))


def silence_logs() -> None:
    """Simulated voters warn of the faults that a seed injects on purpose."""
    logging.getLogger("trex").setLevel(logging.ERROR)


def play_seeds(
    name: str, seeds: Iterable[int], options: dict[str, object], jobs: int = 1
) -> Iterator[Verdict]:
    """The verdicts in the order of ``seeds``. A single job runs in this process."""
    play = partial(play_seed, name, options)
    if jobs == 1:
        yield from map(play, seeds)
        return
    # A fork of a process with threads and signal handlers, such as a test runner, may hang.
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(jobs, context, silence_logs) as pool:
        yield from pool.map(play, seeds)


def add_counts(totals: Counter[str], counts: Counter[str]) -> None:
    for name, number in counts.items():
        if name.startswith("worst"):
            totals[name] = max(totals[name], number)
        else:
            totals[name] += number


def run_seeds(name: str, first: int, count: int) -> tuple[Counter[str], list[str]]:
    """For tests: the totals of ``count`` seeds, and their failures."""
    totals: Counter[str] = Counter()
    failures = []
    for verdict in play_seeds(name, range(first, first + count), {}):
        add_counts(totals, verdict.played.counts)
        if verdict.failure:
            failures.append(verdict.failure)
    return totals, failures


def summary(totals: Counter[str]) -> str:
    return "\n".join(f"{number:>12,} {name}" for name, number in sorted(totals.items()))
