"""Run many seeds of the simulation of members. Each seed plays all three storms."""

from pathlib import Path
from tempfile import TemporaryDirectory

from tests.partitions.simulation.seeds import main
from tests.simulator.members.older import older_release
from tests.simulator.members.storm import simulate, simulate_ring

with TemporaryDirectory() as folder, older_release(Path(folder)) as older:

    def simulate_all(seed, tell):
        return simulate(seed, tell) + simulate_ring(seed, tell) + simulate_ring(seed, tell, older)

    main(__package__, simulate_all)
