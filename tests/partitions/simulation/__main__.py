"""Run many seeds of the simulation of partitions."""

from tests.partitions.simulation.scenes import simulate
from tests.partitions.simulation.seeds import main

main(__package__, simulate)
