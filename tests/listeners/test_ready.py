"""When a listener calls itself ready: never by the word of a voter that may lag."""

from __future__ import annotations

import tempfile

import pytest
from msgspec.structs import replace

from tests.helpers.credentials import folder
from tests.listeners.backbone import BALLOT, DEADLINE_S, DIGEST, cluster, following
from tests.listeners.workload import cut_snapshot, put
from trex_paxos.core.wire.messages import StreamTip
from trex_paxos.listeners import DeadlineError
from trex_paxos.listeners.listener import Listener, replica_for
from trex_paxos.listeners.replica import Handover


async def test_without_a_leader_it_needs_a_majority():
    async with cluster(heartbeat_s=0) as voters:
        old = voters.append(put("a", "old"))
        voters.down = {1, 2}
        async with following(voters) as listener:
            await listener.wait_applied(old, DEADLINE_S)
            with pytest.raises(DeadlineError, match=r"No leader was heard.* but 2 must answer"):
                await listener.wait_ready(0)
            voters.append(put("a", "new"))
            voters.down = {1}
            await listener.wait_ready(DEADLINE_S)
            assert listener.state.config["a"].value == "new"


@pytest.mark.parametrize(
    ("leading", "digest"),
    [
        pytest.param(False, replace(DIGEST, role="follower"), id="follower"),
        pytest.param(True, replace(DIGEST, quorum_age_ms=5_000, age_ms=5_000), id="deposed"),
        pytest.param(True, replace(DIGEST, proposed=9), id="new"),
    ],
)
async def test_a_heartbeat_counts_only_from_a_leader_with_a_majority(leading, digest):
    async with cluster(heartbeat_s=0) as voters:
        voters.down = {2, 3}
        async with following(voters) as listener:
            await listener.wait_applied(voters.tip, DEADLINE_S)
            tip = StreamTip(BALLOT, leading, voters.tip, voters.chains[-1], digest)
            voters.send(voters.signed(tip, 1))
            slot = voters.append(put("a", "1"))
            voters.stream(slot, slot)
            await listener.wait_applied(slot, DEADLINE_S)
            assert not listener.ready
            voters.heartbeat()
            await listener.wait_ready(DEADLINE_S)


async def test_a_child_is_not_ready_below_its_listener():
    async with cluster(heartbeat_s=0.03) as voters:
        own, handover = folder(voters.cluster, "listener"), Handover(voters.tip + 2)
        async with (
            replica_for(voters.cluster, own, name="child", handover=handover) as replica,
            (child := Listener("child", None, replica)).running(),
        ):
            await voters.until(lambda: replica.readiness.slot is not None, DEADLINE_S)
            await child.wait_applied(voters.append(put("a", "1")), DEADLINE_S)
            assert not child.ready
            voters.append(put("a", "2"))
            await child.wait_ready(DEADLINE_S)


async def test_without_a_directory_it_needs_no_temporary_folder(monkeypatch, tmp_path):
    async with cluster(heartbeat_s=0.03) as voters:
        voters.append(put("a", "1"))
        cut_snapshot(voters)
        opened = following(voters)
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
        async with opened as listener:
            await listener.wait_ready(DEADLINE_S)
            assert (listener.counters["resets"], listener.state.config["a"].value) == (1, "1")
