"""The entry point of the child process that ``trex-listener run --http`` starts.

It runs the HTTP service, including the routes for writes and service calls.
"""

import gc
import sys

if __name__ == "__main__":
    gc.disable()  # imports create no garbage
    from trex_paxos.listeners.http.service import main
    from trex_paxos.listeners.writes.routes import open_writes

    gc.enable()
    sys.exit(main(open_writes))
