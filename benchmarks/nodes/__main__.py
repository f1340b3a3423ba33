"""The nodes of a store at size, and beside Serf's gossip, as JSON lines.

    python -m benchmarks.nodes [--only ring|gossip|costs|storms] [--small] [--nodes N] [--tokens N]

``ring``: 300 nodes in six processes and three zones each update an attribute every 10 s. Measured
are a death until all listeners show it, a start until the node is current, a look-up, the loss and
return of a zone, and 30 joins at once. A ``ratio`` above 1 misses its aim. ``process_s`` is the
part of a start until Python has imported the program.

``gossip``: 50 processes of TRex, then 50 agents of Serf, all on 127.0.0.1. It needs ``serf`` on the
PATH. `apt-get download serf && dpkg -x serf_*.deb serf` puts Debian's into ``serf/usr/bin``, and
starts no service. The traffic is that of the whole machine's loopback, so keep the machine quiet.

``costs``, only if asked for: the CPU time of a death, a return, a join and a removal in rings
of ``--sizes``, and its ratio to that in the first ring.

``storms``, only if asked for: 1,000 nodes start at once, lose their leader, lose all voters, and
return after a power failure. Then 30 processes join 300 nodes. It fails if a lease was lost.
"""

from __future__ import annotations

import argparse
import shutil
import sys

from benchmarks.nodes import costs, gossip, ring, storms

SMALL = {
    "nodes": 6,
    "processes": 1,
    "joins": 2,
    "every": 1.0,
    "ttl_ms": 2000,
    "rounds": 1,
    "gossip_nodes": 3,
    "changes": 1,
    "idle": 1.0,
    "profile": "local",
    "sizes": [6],
    "beside": 3,
    "outage": 1.0,
}


def main() -> None:
    """Measure the parts that were asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", choices=["ring", "gossip", "costs", "storms"])
    parser.add_argument("--small", action="store_true", help="defaults that take seconds")
    parser.add_argument("--nodes", type=int, help="300, and 1,000 in storms")
    parser.add_argument("--tokens", type=int, help="of each node; by default 384")
    parser.add_argument("--processes", type=int, default=2, help="of each zone")
    parser.add_argument("--joins", type=int, default=30)
    parser.add_argument("--every", type=float, default=10.0, help="seconds between two updates")
    parser.add_argument("--ttl-ms", type=int, default=10_000, help="of each node's lease")
    parser.add_argument("--rounds", type=int, default=3, help="deaths, and returns")
    parser.add_argument("--sizes", type=int, nargs="+", default=[30, 300, 1000, 2000])
    parser.add_argument("--beside", type=int, default=300, help="nodes that the processes join")
    parser.add_argument("--tick-ms", type=int, default=20, help="of the voters in storms")
    parser.add_argument("--outage", type=float, default=30.0, help="seconds without voters")
    parser.add_argument("--gossip-nodes", type=int, default=50)
    parser.add_argument("--changes", type=int, default=11)
    parser.add_argument("--idle", type=float, default=10.0, help="seconds of measuring idle nodes")
    parser.add_argument("--profile", choices=["lan", "local", "wan"], default="lan", help="Serf's")
    if parser.parse_args().small:
        parser.set_defaults(**SMALL)
    asked, serf = parser.parse_args(), shutil.which("serf")
    parts = [asked.only] if asked.only else ["ring", "gossip"]
    asked.nodes = asked.nodes or (1000 if "storms" in parts else 300)
    if "gossip" in parts and serf is None:
        print("Serf is left out: it is not on the PATH. --help says how to get it", file=sys.stderr)
    if "ring" in parts:
        ring.measure(asked)
    if "gossip" in parts:
        gossip.measure(asked, serf)
    if "costs" in parts:
        costs.measure(asked)
    if "storms" in parts:
        storms.measure(asked)


if __name__ == "__main__":
    main()
