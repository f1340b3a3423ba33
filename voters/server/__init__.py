"""The running voter: the main loop that drives the Paxos algorithm (``paxos.step``), and the extra
state that a leader keeps. Start reading at ``voter``.
"""

from typing import TYPE_CHECKING

from trex_paxos.moved import moved_from

if not TYPE_CHECKING:  # else a type checker would accept any name as part of this module
    __getattr__ = moved_from(__name__)
