"""What a voter needs to run a service. The voter loads this package by name.

The voter loads the package before creating the machine, which forks the template process from which
the processes for snapshots are forked. So all code of a service is in memory by then, and neither
process imports a file that was deployed later. Start with ``long_calls`` and ``replay_check``.
"""

from trex_paxos.service.definition.marks import ServiceError
from trex_paxos.service.definition.service import load_service
from trex_paxos.service.shards.machine import machine_for
from trex_paxos.service.voter.long_calls import LongCalls
from trex_paxos.service.voter.replay_check import ServiceReplayCheck

__all__ = ["LongCalls", "ServiceError", "ServiceReplayCheck", "load_service", "machine_for"]
