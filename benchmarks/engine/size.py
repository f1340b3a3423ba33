"""The engine with a long history, and with a large state."""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import pairwise

from benchmarks.engine import voter
from benchmarks.engine.group import open_group
from benchmarks.engine.work import CALLERS, VOTERS
from benchmarks.processes import resident_mib

INTERVALS = 20
MIB = 1 << 20


def growth(commands: int) -> Iterator[dict[str, float]]:
    """The largest memory and storage of any voter, at intervals."""
    share = max(1, commands // INTERVALS // len(VOTERS))
    with open_group(voter.run) as group:
        for interval in range(1, INTERVALS + 1):
            group.call_all("overwrite", share)
            memory = max(resident_mib(process.pid) for process in group.processes.values())
            stored = max(
                sum(path.stat().st_size for path in group.layout.folder(number).iterdir())
                for number in VOTERS
            )
            yield {
                "commands": interval * share * len(VOTERS),
                "memory_mib": round(memory, 1),
                "storage_mib": round(stored / MIB, 2),
            }


def catch_up(state_mib: int, seconds: float) -> dict[str, float]:
    """Kill a follower, grow the state, and start that follower again after ``seconds`` of load."""
    with open_group(voter.run) as group:
        group.call_all("state_bytes")  # every voter has now taken part in the first start
        late = group.follower()
        group.kill(late)
        others = tuple(group.processes)
        at_first = group.call_all("elections")
        group.call(group.leader(), "grow", state_mib)
        group.call_all("state_bytes")

        group.start_callers(CALLERS, others)
        loaded_s = time.monotonic()
        time.sleep(seconds)
        leader = group.leader()
        before = group.call_all("elections")
        began_s = time.monotonic()
        group.start(late)
        started_s = time.monotonic()
        state_bytes = group.call(late, "state_bytes")
        ended_s = time.monotonic()
        answered = sorted(ended for _, ended in group.stop_callers())

        after = group.call_all("elections")
        elections = max(after[number] - before[number] for number in others)
        rate_before, pause_before = _rate_and_pause(answered, loaded_s, began_s)
        rate, pause = _rate_and_pause(answered, began_s, ended_s)
        peak = max(resident_mib(each.pid, at_peak=True) for each in group.processes.values())
        return {
            "state_mib": round(state_bytes / MIB, 1),
            "start_s": round(started_s - began_s, 2),
            "catch_up_s": round(ended_s - started_s, 2),
            "commits_per_s": rate,
            "commits_per_s_before": rate_before,
            "longest_pause_ms": pause,
            "longest_pause_ms_before": pause_before,
            "elections": elections,
            "elections_before": max(before[number] - at_first[number] for number in others),
            "leader_stayed": elections == 0 and group.leader() == leader,
            "peak_memory_mib": round(peak),
        }


def deploy(state_mib: int) -> dict[str, float]:
    """Close one follower, commit a little, close the others, and start all again."""
    with open_group(voter.run) as group:
        group.call(group.leader(), "grow", state_mib)
        group.call_all("overwrite", 1)  # so that each close needs a snapshot
        late = group.follower()
        one_s = group.close(late)
        group.call_all("overwrite", 2)
        others_s = group.close(*group.processes)
        began_s = time.monotonic()
        group.start(*VOTERS)
        sizes = group.call_all("state_bytes")
        return {
            "state_mib": round(sizes[late] / MIB, 1),
            "close_one_s": round(one_s, 2),
            "close_others_s": round(others_s, 2),
            "restart_all_s": round(time.monotonic() - began_s, 2),
            "downloads": sum(group.call_all("restores").values()) - len(VOTERS),
        }


def _rate_and_pause(answered: list[float], began_s: float, ended_s: float) -> tuple[int, int]:
    """The answers a second in this time, and the most milliseconds without any."""
    within = [moment for moment in answered if began_s <= moment <= ended_s]
    pause_s = max(later - earlier for earlier, later in pairwise([began_s, *within, ended_s]))
    return round(len(within) / (ended_s - began_s)), round(pause_s * 1000)
