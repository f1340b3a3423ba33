"""What a voter needs if it runs a service. The voter loads this package by name.

It does so before it makes the machine, which forks the template for snapshots. So all code of a
service is in memory by then, and neither process imports a file that was deployed later.
"""

from trex_paxos.service.definition.marks import ServiceError
from trex_paxos.service.definition.service import load_service
from trex_paxos.service.shards.machine import machine_for
from trex_paxos.service.voter.long_calls import LongCalls
from trex_paxos.service.voter.replay_check import ServiceReplayCheck

__all__ = ["LongCalls", "ServiceError", "ServiceReplayCheck", "load_service", "machine_for"]
