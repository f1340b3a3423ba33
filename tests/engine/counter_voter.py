"""The guide's counter, with callers at a Unix socket. The arguments are its id and all addresses.

A call is a line with a number to add, or an empty line to read. The answer is the total.
"""

import ast
import os
import socketserver
import sys
from contextlib import suppress
from pathlib import Path

from trex_paxos.engine import FileStorage, TcpNetwork, TrexError, open_engine_blocking

EXAMPLE = Path(__file__).parents[2] / "examples" / "engine" / "counter.py"


def the_examples_machine():
    """An import would also run the example's voter."""
    tree, names = ast.parse(EXAMPLE.read_text()), {}
    tree.body = [node for node in tree.body if isinstance(node, ast.ClassDef)]
    exec(compile(tree, EXAMPLE, "exec"), names)
    return names["Counter"]()


def main():
    me, addresses = int(sys.argv[1]), dict(enumerate(sys.argv[2:], start=1))
    network = TcpNetwork(me, addresses, os.environ["CLUSTER_KEY"])

    class Call(socketserver.StreamRequestHandler):
        def handle(self):
            number = self.rfile.readline().strip()
            with suppress(TrexError, OSError):
                self.wfile.write(voter.submit(number, 60) if number else voter.query(b"", 60))

    with (
        FileStorage(f"voter-{me}") as storage,
        open_engine_blocking(the_examples_machine(), storage, network) as voter,
    ):
        Path(f"calls-{me}").unlink(missing_ok=True)
        socketserver.ThreadingUnixStreamServer(f"calls-{me}", Call).serve_forever()


if __name__ == "__main__":
    main()
