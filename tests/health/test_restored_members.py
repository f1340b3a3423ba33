"""The doctor names each ring that waits after a restore, although voters report only some."""

from tests.agent.render.test_restored_rings import stopped
from tests.agent.render.test_template import member
from tests.health.evidence import evidence, replies
from trex_paxos.core.metadata.rings.specs import RingSpec, RingSpecs
from trex_paxos.core.wire.messages import MemberTrouble
from trex_paxos.health.evidence.evidence import MembersRead
from trex_paxos.health.evidence.ring_counts import count_rings
from trex_paxos.health.show import doctor


def test_each_ring_is_named_once():
    specs = RingSpecs([RingSpec(name, f"{name}/") for name in "abc"])
    members = stopped("a/1"), stopped("b/1"), stopped("c/1"), member("c/2")
    read = MembersRead(members, counts=count_rings(specs, members))
    told = replies(member_troubles=(MemberTrouble("none_serves", "a", 1, 1),))
    findings = doctor.examine(evidence(replies=told, members=read)).findings
    named = [each.subject for each in findings if each.code == "members_none_serves"]
    assert named == ["ring a", "ring b"]
