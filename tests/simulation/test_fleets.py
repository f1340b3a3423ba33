"""The simulated fleet."""

import pytest

from tests.simulator.fleets import scenes

NAMES = [scene.__name__ for scene in scenes.SCENES]


@pytest.mark.parametrize("name", NAMES)
def test_a_fleet_goes_through(name):
    assert scenes.play(NAMES.index(name)).missed == {}
