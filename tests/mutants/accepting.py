"""Mutants of accepting: connections that stay open, or are more than a limit allows."""

from __future__ import annotations

from typing import Final

from tests.mutants.sources import RELAY, one

ACCEPTOR = "src/trex_paxos/runtime/net/acceptor.py"
_OUTLIVES: Final = "runtime/test_acceptor.py::test_no_connection_outlives_its_server"

ACCEPTING: Final = (
    one(
        "accepted-and-cancelled",
        "a connection is closed also if its task has not begun",
        ACCEPTOR,
        "        while self.new:\n            self.drop_oldest()\n",
        "        for task in self._tasks:\n            task.cancel()\n",
        _OUTLIVES + "[archive]",
    ),
    one(
        "accepted-after-the-relay",
        "a relay that stops ends its new connections",
        RELAY,
        "                await port.aclose()\n",
        "                port._accepting.cancel()\n",
        _OUTLIVES + "[relay]",
    ),
    one(
        "accepted-all-at-once",
        "one connection is accepted per pass of the loop",
        ACCEPTOR,
        "        await asyncio.sleep(0)\n",
        "",
        "runtime/test_acceptor.py::test_a_server_that_stops_leaves_a_crowd_to_its_successor",
    ),
    one(
        "accepted-beyond-the-limit",
        "a connection that is closed makes room for one other only",
        "src/trex_paxos/runtime/http/connection.py",
        "        self.connections.discard(self)  # or",
        "        # or",
        "runtime/test_acceptor.py::test_a_crowd_does_not_exceed_the_limit_of_http_connections",
    ),
    one(
        "greetings-without-limit",
        "only so many handshakes are under way",
        "voters/net/frame_server.py",
        "            self.drop_oldest()\n",
        "",
        "runtime/test_acceptor.py::test_the_oldest_handshakes_make_room_for_new_ones",
    ),
)
