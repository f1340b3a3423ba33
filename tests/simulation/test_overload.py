"""Voters and engines on slow links work on through an overload and faults, and then recover.

``python -m tests.simulator.overload`` runs more seeds.
"""

import pytest

from tests.core.engine.simulation.loaded import try_engines
from tests.simulator.overload.scene import OVERLOADS, Scene, draw
from tests.simulator.overload.trial import Faults, Trial
from tests.simulator.overload.voters import try_voters
from trex_paxos.core.paxos.state import Leader

pytestmark = pytest.mark.computes

both = pytest.mark.parametrize("play", [try_voters, try_engines], ids=["voters", "engines"])


@both
@pytest.mark.parametrize("seed", range(2 * len(OVERLOADS)))
def test_a_cluster_comes_back_after_an_overload(play, seed):
    assert not play(draw(seed)).failures, draw(seed)


def test_distant_followers_do_not_fetch_what_is_on_its_way():
    """The follower that votes later gets its Accepts after their commit. If a tip overtakes them,
    that follower also catches up, which keeps it behind."""
    scene = Scene(
        seed=10,
        voters=3,
        link_bytes_per_s=1_000_000,
        delay_s=0.04,
        has_slow_follower=False,
        value_bytes=20_000,
        steady_share=0.3,
        overload="flood",
        overload_s=3,
        loss=0.0,
    )
    assert not try_voters(scene).failures


@pytest.mark.parametrize("seed", [40, 48, 60])
def test_engines_vote_on_the_first_accepts_while_later_ones_are_on_their_way(seed):
    """If they all shared one envelope, the link would idle until the answer to the whole."""
    assert not try_engines(draw(seed)).failures


@both
def test_the_judge_of_progress_notices_a_deaf_leader_that_stays(play, monkeypatch):
    def deafen_leader(trial):
        leader = trial._cluster.newest_leader()
        return Faults(cuts={(other, leader) for other in trial._voters if other != leader})

    monkeypatch.setattr(Trial, "_any_faults", deafen_leader)
    monkeypatch.setattr(Leader, "quorum_age", lambda *_: 0)
    assert list(play(draw(5), overloads=False).failures) == ["progress"]
