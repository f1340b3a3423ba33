"""Seeds in which the user makes one mistake, at any moment, among all the usual faults.

``world`` has what all mistakes share. The mistakes are in ``first_states``, ``histories``,
``storages`` and ``upgrades``. Each says what the engine promises for it, and names the outcome.
"""

from tests.core.engine.simulation.careless import first_states, histories, storages, upgrades

MISTAKES = (
    first_states.ImportInMachines,
    first_states.JoinerAsFounder,
    first_states.MachinesDiffer,
    first_states.StatesDiffer,
    storages.TwoEngines,
    histories.OldDiskReturns,
    histories.FounderFormattedAgain,
    storages.RestoredBackup,
    storages.LostEnd,
    storages.Copy,
    storages.CopyWithoutId,
    upgrades.OldMachineStops,
    upgrades.OldMachineSkips,
)
