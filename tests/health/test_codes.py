"""The codes of findings."""

from trex_paxos.core.metadata.state import QUOTAS
from trex_paxos.core.stream.listener_faults import Fault
from trex_paxos.health.codes import Code


def test_each_listener_fault_and_each_quota_has_a_code():
    """The rules build these codes from names, so a missing one would fail only during the fault."""
    built = {f"listener_{fault}" for fault in Fault} | {f"quota_{each.name}" for each in QUOTAS}
    assert built <= set(Code)
