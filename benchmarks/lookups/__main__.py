"""The agent's DNS: what it costs, and which requests fail behind proxies during faults.

    python -m benchmarks.lookups [cost] [faults] [--seconds S] [--outage S]

Everything runs on loopback. It prints JSON lines, in which a ``ratio`` is TRex's figure divided by
Consul's. `cost` needs ``consul`` on the PATH, which conda-forge has.
`faults` needs nginx and HAProxy.
"""

from __future__ import annotations

import argparse
import shutil
import tempfile
from pathlib import Path
from typing import Final

from benchmarks.lookups import cost, faults

PROGRAMS: Final = {"cost": ("consul",), "faults": ("nginx", "haproxy")}


def main() -> None:
    """Run the parts that were asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("parts", nargs="*", default=list(PROGRAMS), help="default: both")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each measurement of cost")
    parser.add_argument("--outage", type=float, default=60.0, help="seconds without voters")
    asked = parser.parse_args()
    for part in asked.parts:
        if part not in PROGRAMS:
            parser.error(f"there is no part {part}. Choose cost or faults")
        if not all(map(shutil.which, PROGRAMS[part])):
            parser.error(f"{part} needs {' and '.join(PROGRAMS[part])} on the PATH")
    with tempfile.TemporaryDirectory() as folder:
        if "cost" in asked.parts:
            cost.run(Path(folder, "cost"), asked.seconds)
        if "faults" in asked.parts:
            faults.run(Path(folder, "faults"), asked.outage)


if __name__ == "__main__":
    main()
