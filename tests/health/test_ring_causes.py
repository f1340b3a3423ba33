"""The verdict names a lost zone once, or else the worst rings and the number of the others."""

import pytest
from msgspec.structs import replace

from tests.dashboard.services import NAMES, dashboard, sees, services
from tests.dashboard.staging import after
from tests.health.evidence import NOW_MS, VOTERS, evidence, replies, said, tip, view
from tests.helpers.member_conditions import marked
from trex_paxos.core.metadata.commands import MemberLeave, MemberUpdate
from trex_paxos.core.monitoring.members import RECENT_MS, MemberRecord, Trouble
from trex_paxos.core.wire.messages import MemberTrouble
from trex_paxos.dashboard.state.judgement import verdict
from trex_paxos.dashboard.state.member_moves import Cause, moved
from trex_paxos.dashboard.state.view import RingsRead, reduce
from trex_paxos.health.evidence.evidence import MembersRead
from trex_paxos.health.evidence.ring_counts import count_rings
from trex_paxos.health.evidence.ring_verdict import RingVerdicts

FLEET = services(12)
LEADS = "oter 2 leads, and the cluster can lose 2 voters"
ZONE_B = "Zone b: 24 of 24 members silent, in 12 rings"


def ids_in(zone):
    return [each.id for each in FLEET.members.values() if each.zone == zone]


def down(*ids, why="silent", state=FLEET):
    return after(state, *(marked(each, down=why) for each in ids))


def troubles_in(state):
    record = MemberRecord()
    record.start_from(state)
    return record.report(state, NOW_MS).troubles


def watching(state, troubles=()):
    troubles = (*troubles_in(state), *troubles)
    heard = view({each: tip(each, member_troubles=troubles) for each in VOTERS})
    counts = count_rings(state.rings, state.members.values())
    specs = tuple(state.rings.values())
    return reduce(heard, RingsRead(heard.now_ms, RingVerdicts(), counts, specs=specs))


def headline(state):
    return verdict(watching(state)).words


def test_a_dead_zone_is_named_once_by_the_dashboard_and_the_doctor():
    state = down(*ids_in("b"))
    assert headline(state) == f"degraded: v{LEADS}. {ZONE_B}"
    members = tuple(state.members.values())
    read = MembersRead(members, counts=count_rings(state.rings, members))
    lost = tuple(MemberTrouble(Trouble.MANY_LOST, ring, 2, 6) for ring in NAMES)
    answers = replies(member_troubles=lost, keeps_members=True)
    (line,), code = said(evidence(members=read, replies=answers), "verdict")
    assert (line.words, code) == (f"degraded: v{LEADS}. {ZONE_B}. Problems above: members", 1)


@pytest.mark.parametrize("size", [(80, 24), (160, 48)])
async def test_the_headline_of_a_dead_zone_is_not_cut(size):
    async with dashboard(down(*ids_in("b")), size) as (stage, _):
        await sees(stage, ZONE_B)


def test_a_fault_in_another_zone_is_named_beside_the_zone():
    state = down("web/2", why="failing", state=down(*ids_in("b")))
    assert headline(state).endswith(f"{ZONE_B}. Ring web: 3 of 6 members silent or failing")


def test_a_ring_that_fails_with_its_zone_comes_after_the_cause():
    state = after(FLEET, *(MemberUpdate(f"web/{n}", zone="b") for n in range(1, 7)))
    state = down(*{*ids_in("b"), *(f"web/{n}" for n in range(1, 7))}, state=state)
    assert headline(state) == (
        "Zone b: 28 of 28 members silent, in 12 rings. Ring web: 6 of 6 members silent or failing. "
        f"V{LEADS}"
    )


def test_a_part_of_a_zone_is_named_if_it_has_all_faults_of_several_rings():
    state = down("web/1", why="failing", state=down("api/1", "cart/4"))
    assert headline(state).startswith(
        "warning: zone b: 3 of 24 members silent or failing, in 3 rings."
    )
    assert "Zone" not in headline(down("web/1", "web/4"))


def test_without_a_common_zone_the_worst_rings_are_named_and_the_rest_counted():
    some = (f"{ring}/{1 + at % 3}" for at, ring in enumerate(NAMES[:-2]))
    state = down(*some, "web/1", "web/2", "web/3", "reviews/2", "reviews/3")
    assert headline(state) == (
        f"degraded: v{LEADS}. Ring web: 3 of 6 members silent or failing. "
        "Ring reviews: 2 of 6 members silent or failing. Also sick: 10 more rings"
    )


@pytest.mark.parametrize("zone", ["a", ""])
def test_no_zone_is_blamed_if_no_other_is_better_off(zone):
    assert "Zone" not in headline(down(*FLEET.members))
    alike = after(FLEET, *(MemberUpdate(each, zone=zone) for each in FLEET.members))
    assert "Zone" not in headline(down(*ids_in("b"), state=alike))


@pytest.mark.parametrize(
    ("kind", "age_ms", "is_named"),
    [("lease_expire", 0, True), ("lease_revoke", 0, False), ("lease_expire", 2 * RECENT_MS, False)],
)
def test_members_without_a_grace_time_count_for_their_zone_after_they_are_gone(
    kind, age_ms, is_named
):
    state = after(FLEET, *map(MemberLeave, ids_in("b")))
    heard = watching(state, [MemberTrouble(Trouble.MANY_LOST, ring, 2, 6) for ring in NAMES[:3]])
    heard = replace(heard, since_ms=0)
    for each in ids_in("b"):
        cause = Cause(7, heard.now_ms - age_ms, kind)
        heard = reduce(heard, moved(heard.now_ms, cause, FLEET.members[each], None))
    words = verdict(heard).words
    assert words.endswith(f"{LEADS}. Zone b: 24 of 24 members lost, in 12 rings") == is_named
    assert ("Ring " in words) != is_named
