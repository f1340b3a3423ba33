"""What the dashboard's tab Keys costs at 200,000 keys, as a ratio to 2,000 keys.

The tab runs at 120 x 40 without a terminal or a store. For each shape of the keys and each action,
it prints the median CPU time until the screen is drawn again, in milliseconds. For a letter
of the filter that includes the whole search, which is done in steps between which keys are read.

    python -m benchmarks.dashboard.keys [--rounds 15]
"""

from __future__ import annotations

import argparse
import json
import statistics
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial

import anyio
from textual.widgets import Input

from tests.dashboard.stage import on_stage
from trex_paxos.core.metadata.commands import ConfigDelete, ConfigEntry, encode_command
from trex_paxos.core.metadata.state import state_of
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.dashboard.tabs.keys import KeysPane, KeyTable

FEW, MANY = 2_000, 200_000
SHAPES: dict[str, Callable[[int], str]] = {
    "flat": lambda at: f"app/{at:06}",
    "folders": lambda at: f"user/{at:06}/name",
    "deep": lambda at: "/".join(f"{at:018b}"),
}


async def measure(shape: Callable[[int], str], count: int, rounds: int) -> dict[str, float]:
    """The median milliseconds of each action among ``count`` keys."""
    state = state_of(1, [ConfigEntry(shape(at), "value", 1) for at in range(count)])
    taken: dict[str, list[float]] = defaultdict(list)
    async with on_stage(KeysPane(), size=(120, 40)) as (stage, pilot):
        stage.listener.state, stage.listener.stored = state, None
        table, line = stage.query_one(KeyTable), stage.query_one(Input)

        async def timed(name: str, action: Callable[[], object]) -> None:
            began_s = time.process_time()
            action()
            stage.draw()
            await stage.workers.wait_for_complete()
            await pilot.pause(0)
            stage.lines()
            taken[name].append((time.process_time() - began_s) * 1000)

        def delete(at: int) -> None:
            before = stage.listener.state
            command = encode_command(ConfigDelete(shape(at)))
            stage.listener.state = apply(before, before.slot + 1, command)[0]

        stage.draw()
        for _ in range(40):
            table.action_open()
        for at in range(rounds):
            await timed("page down", partial(table.action_page, 1))
            await timed("a key changes", partial(delete, at))
        for at in range(rounds):
            text = shape(999)[-2 - at % 3 :]
            await timed("a letter of the filter", partial(setattr, line, "value", text))
            await timed("a key changes, with a filter", partial(delete, rounds + at))
    return {name: statistics.median(each) for name, each in taken.items()}


async def main(rounds: int) -> None:
    """Run and print JSON lines."""
    for name, shape in SHAPES.items():
        few, many = [await measure(shape, count, rounds) for count in (FEW, MANY)]
        for action in few:
            figures = {"few_ms": few[action], "many_ms": many[action]}
            figures["ratio"] = many[action] / few[action]
            rounded = {key: round(figure, 1) for key, figure in figures.items()}
            print(json.dumps({"keys": name, "action": action, **rounded}), flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    anyio.run(main, parser.parse_args().rounds)
