"""What a forked child loses: sockets, also where all have one inode as on macOS, and lookups."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, os, socket, sys
from trex_paxos.runtime.aio import forks

forks._file = lambda descriptor: os.fstat(descriptor) and (0, 0)

async def main():
    server = socket.create_server(("127.0.0.1", 0))
    plain = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
    writers = [(await asyncio.open_connection(*server.getsockname()))[1] for _ in range(2)]
    ours = plain + [writer.get_extra_info("socket") for writer in writers]
    for sock in ours:
        forks.keep_socket_from_children(sock)
    numbers = [sock.fileno() for sock in ours]
    del ours
    plain.pop().close()
    plain.pop()  # dropped without a close
    writers[0].close()
    await writers[0].wait_closed()
    for reused in numbers[1:4]:
        os.dup2(server.fileno(), reused)
    if not os.fork():
        print(*(socket.socket(fileno=os.dup(n)).family.name for n in numbers), flush=True)
        os._exit(0)
    os.wait()
    os._exit(0)

__import__(sys.argv[1]).run(main())
"""


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_child_loses_our_open_sockets_and_keeps_those_that_reuse_a_number(loop):
    pytest.importorskip(loop)
    done = subprocess.run([sys.executable, "-c", PROGRAM, loop], capture_output=True, text=True)
    assert done.stdout == "AF_UNIX AF_INET AF_INET AF_INET AF_UNIX\n", done.stderr


LOOKUP = """
import ctypes, os, threading
from trex_paxos.runtime.net import resolver

resolver._ask = lambda host, family: threading.Event().wait()
resolver.name_of("voter").refresh()
if not ctypes.PyDLL(None).fork():  # runs none of Python's hooks
    print(resolver.name_of("voter").is_pending, flush=True)
    os._exit(0)
os.wait()
print(resolver.name_of("voter").is_pending)
"""


def test_a_child_that_was_forked_as_by_uwsgi_does_not_wait_for_a_lookup_of_its_parent():
    done = subprocess.run([sys.executable, "-c", LOOKUP], capture_output=True, text=True)
    assert done.stdout == "False\nTrue\n", done.stderr
