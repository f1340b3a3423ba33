"""The program that ``trex-listener run --etcd`` starts: see ``trex_paxos.etcd.process``.

This module must keep its name. During an upgrade, a running listener of an older version restarts
its child from the new files.
"""

import gc
import sys

if __name__ == "__main__":
    gc.disable()  # nothing that is imported is garbage
    from trex_paxos.etcd.process import main

    gc.enable()
    sys.exit(main())
