"""The scenes of the simulated fleet notice the lack of each rule."""

import pytest

from tests.simulator.fleets import scenes
from trex_paxos.client.driver import dispatcher, fleet, leader_connection, spares
from trex_paxos.voters.net import crowds
from trex_paxos.voters.server.leadership import Leadership

NAMES = [scene.__name__ for scene in scenes.SCENES]
next_round = Leadership.next_round


@pytest.mark.full
@pytest.mark.parametrize(
    ("name", "figure", "change"),
    [
        ("small_cluster", "closed", (dispatcher, "PROGRESS_BYTES", 0)),
        ("kill", "lapsed", (fleet, "RENEWALS_MIN", 1000)),
        ("rolling_restart", "missing spares", (spares, "KNOCK_AFTER_S", 1000)),
        ("short_break", "connections", (fleet, "PATIENCE_S_MAX", 0.001)),
        ("cut", "still patient", (leader_connection, "PROGRESS_BYTES", 0)),
        ("busy", "Await", (fleet, "BUSY_S_MAX", 0)),
        ("reset", "connections", (dispatcher, "BUSY_S_MAX", 0)),
        ("proxy", "ended", (crowds.Crowds, "is_one_of_few", lambda *_: False)),
        ("proxy_of_all", "ended", (fleet, "BUSY_S_MAX", 220)),
        ("proxy_of_thousands", "lapsed", (fleet, "BUSY_S_MAX", 35)),
        ("forgotten_spares", "ended", (spares.Spares, "close_if_dead", lambda *_: None)),
        ("stragglers", "ended", (crowds.Crowds, "note_late", lambda *_: None)),
        ("hand_over", "early watches", (fleet.Fleet, "hold_back_s", lambda _: 0)),
        (
            "rest",
            "rounds",
            (Leadership, "next_round", lambda self, role, _: next_round(self, role)),
        ),
        ("reset", "ended", (crowds, "CROWDED_S", 0)),
    ],
)
def test_a_scene_fails_without_its_rule(name, figure, change, monkeypatch):
    monkeypatch.setattr(*change)
    assert figure in scenes.play(NAMES.index(name)).missed


@pytest.mark.full
def test_a_spare_that_a_proxy_acknowledges_must_be_closed_too(monkeypatch):
    """Under most seeds, the dialer's second attempt comes just in time."""
    monkeypatch.setattr(spares, "ANSWERED_S", 1000)
    seeds = range(NAMES.index("proxied_spares"), 10 * len(NAMES), len(NAMES))
    assert any("lapsed" in scenes.play(seed).missed for seed in seeds)
