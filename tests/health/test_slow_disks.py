"""Which voter is blamed for a slow disk."""

from tests.dashboard.samples import healthy_world
from trex_paxos.dashboard.state.judgement import findings


def blamed(*syncs_ms):
    world = healthy_world(3)
    for voter, sync_ms in enumerate(syncs_ms, 1):
        world.peers[voter].fsync_p99_us = sync_ms * 1000
    found = findings(world.run(2_000))
    return {each.subject: each.words for each in found if each.code == "slow_disk"}


def test_no_voter_is_blamed_if_all_are_slow():
    found = blamed(182, 1000, 1000)
    assert list(found) == ["cluster"] and "182 ms at voter 1, 1.0 s at voter 2" in found["cluster"]


def test_a_voter_that_stands_out_among_slow_ones_is_named():
    assert list(blamed(60, 900, 60)) == ["cluster", "voter 2"]


def test_only_quicker_voters_are_an_example():
    assert "; the others need 2" in blamed(182, 2, 2)["voter 1"]
    assert blamed(182, 2, 2000)["voter 1"] == "needs 182 ms (p99) to sync its disk"
