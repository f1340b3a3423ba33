"""Running voters whose leader has a stalled disk, or has lost its TCP to the others."""

import threading

import msgspec
import pytest

from tests.voters.here import SOON_S, Here, some_cluster
from tests.voters.server.test_stalls import Observed, propose
from trex_paxos.core.wire.frames import decode_peer, encode_body
from trex_paxos.core.wire.messages import Ballot, HeartbeatAck
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.judge.rules import apply_rules
from trex_paxos.runtime.output.logs import event_of, fields_of
from trex_paxos.voters.server.loop import sickness

TIMING = {"election_ticks_min": 500, "election_ticks_max": 510}
"""Only a resignation changes the leader."""


def resignations(caplog):
    return [fields_of(each) for each in caplog.records if event_of(each) == "voter.leader.resigns"]


def lose_patience(leader):
    leader._sickness._resigning._patience_ticks = 5


def has_other_leader(here, leader):
    leaders = {each.state.leader.voter for each in here.running.values()}
    return len(leaders) == 1 and leaders.isdisjoint({0, leader.config.voter})


async def test_a_leader_with_a_stalled_disk_waits_for_a_majority_and_hands_over(tmp_path, caplog):
    with some_cluster(timing=TIMING) as cluster, pytest.MonkeyPatch.context() as patch:
        async with Here(cluster, tmp_path) as here:
            await here.start()
            leader = await here.leader()
            follower = next(each for each in here.running.values() if each is not leader)
            patch.setattr(sickness, "has_stalled", lambda _config, sync_ticks: sync_ticks > 0)
            leader_syncs, follower_syncs = threading.Event(), threading.Event()
            for voter, syncs in ((leader, leader_syncs), (follower, follower_syncs)):
                patch.setattr(voter._journal._disk, "fdatasync", lambda _, s=syncs: s.wait(SOON_S))

            def is_reported():
                acks = leader.state.role.acks
                return any(ack.voter == follower.config.voter and ack.is_stalled for ack in acks)

            def writes_until_it_resigns():
                if not resignations(caplog) and not leader.state.role.flights:
                    propose(leader, 10)
                return has_other_leader(here, leader)

            try:
                propose(leader, 10)
                await here.until(is_reported)
                lose_patience(leader)
                tick = leader.state.tick
                await here.until(lambda: leader.state.tick > tick + 10)
                assert not resignations(caplog)
                patch.setattr(sickness, "has_stalled", lambda _config, _sync_ticks: False)
                follower_syncs.set()
                await here.until(writes_until_it_resigns)
            finally:
                leader_syncs.set()
                follower_syncs.set()
    assert "its disk has not finished a sync" in resignations(caplog)[0]["why"]


async def test_a_leader_without_tcp_is_named_and_hands_over_at_a_large_value(tmp_path, caplog):
    async def unreachable(_address):
        return False

    with some_cluster(timing=TIMING) as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setattr(sickness, "STILL_MS", 100)
        async with Here(cluster, tmp_path) as here:
            await here.start()
            leader, seen = await here.leader(), Observed(here)
            me = leader.config.voter
            others = " and ".join(str(voter) for voter in cluster.voter_ids if voter != me)
            lose_patience(leader)

            def findings():
                seen.look()
                found = apply_rules(evidence_of(cluster, seen.found))
                return [(each.subject, each.short) for each in found if each.code == "link_still"]

            with pytest.MonkeyPatch.context() as firewall:
                for link in leader._transport._links.values():
                    firewall.setattr(link, "_connect_at", unreachable)
                    link.close()
                named = [(f"voter {me}", f"no TCP to voters {others}")]
                await here.until(lambda: findings() == named)
                assert f"does not reach voters {others} by TCP" in seen.text
                assert not resignations(caplog), "small values still pass"
                slot = propose(leader, 50_000)
                await here.until(lambda: has_other_leader(here, leader))
                await here.until(lambda: leader.state.fixed >= slot)
                assert findings() == named
            await here.until(lambda: not findings())
    assert "its proposals are not reaching" in resignations(caplog)[0]["why"]


def test_answers_to_heartbeats_pass_between_this_version_and_0_8_0():
    class Released(msgspec.Struct, array_like=True, tag=9):
        ballot: Ballot
        beat: int
        fixed: int
        last_accepted: int
        has_room: bool
        knows_eras: bool

    fields = (Ballot(0, 1, 1), 2, 3, 4, True, True)
    assert decode_peer(msgspec.msgpack.encode(Released(*fields))).is_stalled is None
    body = encode_body(HeartbeatAck(*fields, is_stalled=True))
    assert msgspec.msgpack.decode(body, type=Released) == Released(*fields)
