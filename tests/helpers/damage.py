"""Damaged keys, as an earlier version has let an admin write them."""

from unittest.mock import patch

from trex_paxos.voters.server import replica


def as_before_the_check():
    """Within this block, the voters of this process accept a damaged list or rule."""
    return patch.object(replica, "why_damaging", lambda *_: "")
