"""``trex``, whose agent reports a problem at its next look, and not after a minute."""

from trex_paxos.core.monitoring import problems
from trex_paxos.dashboard.cli.__main__ import main

if __name__ == "__main__":
    problems.COUNTS_MS = 1
    main()
