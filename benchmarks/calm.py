"""Whether the leader stays the leader under full load, with busy loops beside the cluster.

Five voters with default settings and 64 clients. Prints one JSON line; the exit code is 1 if there
was an election.

    python -m benchmarks.calm [--minutes 10] [--loops 2]
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from benchmarks.peers.systems import START_S, Trex
from benchmarks.peers.turns import run_load

CLIENTS = 64
BUSY = "import time\nend = time.monotonic() + {}\nwhile time.monotonic() < end: pass"


def main() -> int:
    """Measure; the exit code."""
    parser = argparse.ArgumentParser(description=__doc__.split("\n\n")[0])
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--loops", type=int, default=2)
    asked = parser.parse_args()
    seconds = 60 * asked.minutes
    with tempfile.TemporaryDirectory() as scratch, ExitStack() as opened:
        trex = Trex(Path(scratch), opened, None)
        before = trex.status().ballot
        for _ in range(asked.loops):
            loop = subprocess.Popen([sys.executable, "-c", BUSY.format(seconds + START_S)])
            opened.callback(opened.enter_context(loop).kill)
        where = trex.endpoints(all_of_them=False)
        found = run_load(trex, "write", where, CLIENTS, CLIENTS, 256, seconds, turn_s=seconds)
        after = trex.status().ballot
    shown = {name: round(value, 1) for name, value in found.items()}
    print(json.dumps({"ballot_before": str(before), "ballot_after": str(after)} | shown))
    return int(after != before)


if __name__ == "__main__":
    sys.exit(main())
