"""A listener whose data is not in the log of a majority of the voters counts as diverged."""

from __future__ import annotations

from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from tests.listeners.backbone import DEADLINE_S, Backbone, backbone, following
from tests.listeners.workload import cut_snapshot, put
from trex_paxos.agent.following import ListenerThread
from trex_paxos.agent.reading import read_settings
from trex_paxos.core.wire.messages import CatchupEntries, CatchupRequest
from trex_paxos.listeners import DeadlineError, ListenerOptions, NotReadyError
from trex_paxos.listeners.__main__ import _status_line
from trex_paxos.listeners.following import history_check

__all__ = ["backbone"]
NO_BACKFILL = ListenerOptions(history="none")


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    monkeypatch.setattr(history_check, "SETTLE_S", 0.05)
    monkeypatch.setattr(history_check, "AGAIN_S", 0)


@asynccontextmanager
async def restarted_after_formatting(voters, directory, slots, age_ms=0, prepare=lambda _: None):
    """A listener that has stored 20 slots, of voters that have begun a log with ``slots`` others.
    Only the voters in ``voters.formatted`` answer from that log."""
    last = voters.append(*(put("a", "old") for _ in range(19)))
    async with following(voters, directory=directory, options=NO_BACKFILL) as listener:
        await listener.wait_stored(last, DEADLINE_S)
    new = Backbone(voters.cluster, genesis=(3, 2, 1))
    new.close()
    new.append(*(put("a", "new") for _ in range(slots - 1)))
    prepare(new)
    voters.log, voters.chains = new.log, new.chains
    voters.repairs, voters.formatted = False, {1, 2, 3}

    def answer(voter, request):
        if voter not in voters.formatted or not isinstance(request, CatchupRequest):
            return new.answer(voter, request) if voter in voters.formatted else None
        found = new.answer(voter, request)
        return replace(found, age_ms=age_ms) if isinstance(found, CatchupEntries) else found

    voters.answer = answer
    async with following(voters, directory=directory, options=NO_BACKFILL) as listener:
        yield listener


async def assert_not_diverged(voters, listener):
    """Wait for a whole round of the check, which must not find another history."""

    def rounds():
        return sum(voter == 1 and getattr(asked, "past", False) for voter, asked in voters.asked)

    voters.asked.clear()
    await voters.until(lambda: rounds() >= 2 or listener.status.differs_since)
    assert listener.status.differs_since is None


def cut(voters):
    cut_snapshot(voters)
    voters.append(put("a", "newer"))


@pytest.mark.parametrize(
    ("slots", "prepare"), [(5, lambda _: None), (40, cut)], ids=["shorter", "snapshot"]
)
async def test_data_of_another_history_is_not_served(backbone, tmp_path, slots, prepare):
    (tmp_path / "a.toml").write_text("[dns]")
    agent = ListenerThread(read_settings(tmp_path), None, {}, list, bool, tmp_path, {})
    store = tmp_path / "store"
    async with restarted_after_formatting(backbone, store, slots, prepare=prepare) as listener:
        agent._listener = listener
        await backbone.until(lambda: listener.status.differs_since)
        assert b'"other_history":true' in _status_line(listener, listener.status)
        with pytest.raises(NotReadyError, match="another history"):
            _ = listener.state
        assert agent._dns_view() is None
        assert listener.last_known().state.config["a"].value == "old"
        assert (await listener.sql("SELECT value FROM config")).rows == (("old",),)


async def test_one_voter_with_another_history_proves_nothing(backbone, tmp_path):
    async with restarted_after_formatting(backbone, tmp_path, 5) as listener:
        backbone.formatted = {1}
        await assert_not_diverged(backbone, listener)
        with pytest.raises(DeadlineError):
            await listener.wait_ready(0)
        assert listener.state.config["a"].value == "old"


@pytest.mark.parametrize("age_ms", [-1, 3_600_000], ids=["never", "long ago"])
async def test_a_short_log_proves_nothing_unless_it_was_just_confirmed(backbone, tmp_path, age_ms):
    async with restarted_after_formatting(backbone, tmp_path, 5, age_ms) as listener:
        await assert_not_diverged(backbone, listener)


async def test_a_log_that_reaches_the_listeners_slot_is_compared_by_its_hash(backbone):
    last = backbone.append(put("a", "1"), put("a", "2"))
    for slot in (last - 1, last):
        answer = backbone.entries(1, slot + 1, last)
        assert history_check.is_other_history(answer, backbone.chains[slot], 0) is False
        assert history_check.is_other_history(answer, backbone.chains[0], 0) is True
