"""Voters and engines on slow links work on through an overload and faults, and then recover.

``just simulate overload`` runs more seeds.
"""

from dataclasses import replace

import pytest

from tests.core.engine.simulation.loaded import overload_engines, try_engines
from tests.simulator.overload.scene import OVERLOADS, Scene, draw
from tests.simulator.overload.trial import Faults, Trial
from tests.simulator.overload.voters import overload_voters, try_voters
from trex_paxos.core.overload import Overload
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


@pytest.mark.parametrize(
    "seed", [25, 54, 84], ids=["forwarded values", "small commands", "slow candidate"]
)
def test_engines_between_sites_use_the_link_and_come_back(seed):
    assert not try_engines(draw(seed)).failures


@both
def test_the_judge_of_progress_notices_a_deaf_leader_that_stays(play, monkeypatch):
    def deafen_leader(trial):
        leader = trial._cluster.newest_leader()
        return Faults(cuts={(other, leader) for other in trial._voters if other != leader})

    monkeypatch.setattr(Trial, "_any_faults", deafen_leader)
    monkeypatch.setattr(Leader, "quorum_age", lambda *_: 0)
    assert list(play(draw(5), overloads=False).failures) == ["progress"]


def test_small_accepts_do_not_overflow_the_queue_of_a_slow_link():
    assert not try_voters(draw(70)).failures


def busy_links(seed, deadlines_s=(5,)):
    """Links that carry ten values a second."""
    return replace(
        draw(10),
        seed=seed,
        voters=3,
        link_bytes_per_s=1_000_000,
        value_bytes=50_000,
        delay_s=0.005,
        has_slow_follower=False,
        deadlines_s=deadlines_s,
    )


@pytest.mark.parametrize("clients", [1, 10])
def test_voters_answer_in_time_during_a_lasting_overload(clients):
    assert not overload_voters(busy_links(1), clients).failures


@pytest.mark.parametrize("seed", [1, 2], ids=["at the leader", "at a follower"])
def test_engines_answer_in_time_during_a_lasting_overload(seed):
    assert not overload_engines(busy_links(seed)).failures


@pytest.mark.parametrize("seed", [54, 52], ids=["small values", "large values"])
def test_probes_let_no_commands_queue_up_at_the_leader_during_a_lasting_overload(seed):
    assert not overload_engines(replace(draw(seed), deadlines_s=(5,))).failures


@pytest.mark.parametrize("play", [overload_voters, overload_engines], ids=["voters", "engines"])
def test_impatient_callers_do_not_hide_a_lasting_overload(play):
    assert not play(busy_links(1, deadlines_s=(1, 5, 5, 5))).failures


def test_the_judge_of_answers_in_time_notices_a_queue_that_sends_its_oldest(monkeypatch):
    monkeypatch.setattr(Overload, "leaves_out", lambda *_: False)
    assert list(overload_voters(busy_links(1)).failures) == ["in time"]
