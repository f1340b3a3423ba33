"""The program that ``trex-listener run --http`` starts: the HTTP service with calls and writes."""

import gc
import sys

if __name__ == "__main__":
    gc.disable()  # imports create no garbage
    from trex_paxos.listeners.http.service import main
    from trex_paxos.listeners.writes.routes import open_writes

    gc.enable()
    sys.exit(main(open_writes))
