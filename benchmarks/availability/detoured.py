"""Runs a node's program with a network that can fail: ``detoured.py DETOURS PROGRAM ARGUMENTS``.

DETOURS is a JSON file that maps ports to the ports that get their connections instead. It is read
for each connection. This also prints a line for each request of a copy, in any version of TRex.
If the file ``stall`` is beside DETOURS, a scan for a copy holds the database for its seconds.
"""

import json
import os
import runpy
import socket
import sqlite3
import sys
import time
from functools import partial
from pathlib import Path

detours = Path(sys.argv[1])
connect_directly = socket.socket.connect


def connect(self: socket.socket, to: tuple[str, int]) -> None:
    """Connect to the port of the detour, if there is one."""
    host, port = to
    connect_directly(self, (host, json.loads(detours.read_text()).get(str(port), port)))


class StallingDatabase(sqlite3.Connection):
    """A database that is slow to scan, as a large one is."""

    def execute(self, statement: str, values: object = (), /) -> sqlite3.Cursor:
        """Run ``statement``."""
        stall = detours.with_name("stall")
        if statement == "SELECT * FROM data" and stall.exists():
            os.write(1, b"stalls\n")
            time.sleep(float(stall.read_text()))
        return super().execute(statement, values)


def print_copies(event: str, arguments: tuple[object, ...]) -> None:
    """An audit hook."""
    if event == "http.client.send" and bytes(arguments[1]).startswith(b"POST /copy "):
        os.write(1, b"copies\n")  # in one piece, since copies run side by side


socket.socket.connect = connect
sqlite3.connect = partial(sqlite3.connect, factory=StallingDatabase)
sys.modules["uvloop"] = None  # it connects without the module socket
sys.addaudithook(print_copies)
del sys.argv[:2]
runpy.run_path(sys.argv[0], run_name="__main__")
