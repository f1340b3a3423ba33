"""``trex``, whose agent reports a problem at its next look, and not after a minute."""

from trex_paxos.cli.__main__ import main
from trex_paxos.core.monitoring import problems

if __name__ == "__main__":
    problems.COUNTS_MS = 1
    main()
