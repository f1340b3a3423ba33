"""The leases that a process keeps alive."""

import os

from trex_paxos.client.kept_leases import is_kept, keeping


def test_a_lease_is_kept_until_its_last_block_ends():
    with keeping(b"one", 7):
        with keeping(b"one", 7):
            assert not is_kept(b"other", 7) and not is_kept(b"one", 8)
        assert is_kept(b"one", 7)
    assert not is_kept(b"one", 7)


def test_a_forked_child_keeps_only_its_own(monkeypatch):
    with keeping(b"one", 7), monkeypatch.context() as child:
        child.setattr(os, "getpid", lambda: -1)
        assert not is_kept(b"one", 7)
        with keeping(b"one", 8):
            assert is_kept(b"one", 8) and not is_kept(b"one", 7)
