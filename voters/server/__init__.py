"""The running voter: the loop around ``paxos.step``, and the state that a leader keeps. Start
reading at ``voter``."""

from typing import TYPE_CHECKING

from trex_paxos.moved import moved_from

if not TYPE_CHECKING:  # else a type checker would accept any name as part of this module
    __getattr__ = moved_from(__name__)
