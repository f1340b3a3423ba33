"""The program that ``trex-listener run --etcd`` starts: see ``process``."""

import gc
import sys

if __name__ == "__main__":
    gc.disable()  # nothing that is imported is garbage
    from trex_paxos.listeners.etcd.process import main

    gc.enable()
    sys.exit(main())
