"""The *driver*: a low-level client that works with any state machine. It finds the leader, retries
requests, and uses a session so that a retried command is applied only once.

Start with ``driver``, which has the public class and lists the other modules.
"""

from typing import TYPE_CHECKING

from trex_paxos.moved import moved_from

if not TYPE_CHECKING:  # else a type checker would accept any name as part of this module
    __getattr__ = moved_from(__name__)
