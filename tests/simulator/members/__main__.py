"""Run many seeds of the simulation of members."""

from tests.partitions.simulation.seeds import main
from tests.simulator.members.storm import simulate

main(__package__, simulate)
