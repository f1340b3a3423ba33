"""Listeners that the voter they ask cannot help: they find another way, or say what they lack."""

from __future__ import annotations

import shutil
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

import trex_paxos.core.eras
import trex_paxos.listeners.source.catchup
from tests.helpers.credentials import folder, papers
from tests.listeners.source.test_voter_set import (
    DEADLINE_S,
    WINDOW,
    Changing,
    captured,
    crossed,
    following,
    write,
)
from tests.listeners.workload import put
from trex_paxos.core.access import REVOKED_KEY, revoked_text
from trex_paxos.core.cluster import address_mark
from trex_paxos.core.credentials import KEYS_FILE, keys_text, parse_keys
from trex_paxos.core.wire.messages import VOTER_ID_MAX
from trex_paxos.listeners import DeadlineError, SlotChanges
from trex_paxos.listeners.source.catchup import CatchupError
from trex_paxos.listeners.source.detours import Detours
from trex_paxos.runtime.output.logs import event_of


class Pruned(Changing):
    """Voters whose logs begin at ``retained_from``, except those in ``whole``."""

    whole: frozenset[int] = frozenset()

    def answer(self, voter, request):
        """What ``voter`` answers."""
        retained_from = self.retained_from
        self.retained_from = 1 if voter in self.whole else retained_from
        answer = super().answer(voter, request)
        self.retained_from = retained_from
        return answer


@pytest.fixture
async def backbone(tmp_path, monkeypatch):
    monkeypatch.setattr(trex_paxos.core.eras, "ERA_SLOTS", WINDOW)
    monkeypatch.setattr(trex_paxos.listeners.source.catchup, "MARK_SPREAD_S", 0.0)
    made = Pruned(tmp_path)
    async with made.serving(heartbeat_s=0.03):
        yield made
    made.close()


def exchanged(backbone: Changing, *voters: int) -> int:
    """Fix a change to ``voters`` and one write of theirs, and stop all others. Returns its slot."""
    backbone.fill(backbone.change(*voters) - 1)
    backbone.down = set(backbone.cluster.voter_ids) - set(voters)
    backbone.leader = voters[0]
    return backbone.append(put("key", "today"))


def asked_often(backbone: Changing, voter: int):
    """A condition: ``voter`` was asked three more times."""
    before = len(backbone.asked)
    return lambda: sum(each == voter for each, _ in backbone.asked[before:]) >= 3


# --- the voters of the cluster file ---------------------------------------------------------------


@pytest.mark.parametrize("by_snapshot", [False, True])
async def test_when_no_known_voter_answers_those_of_the_cluster_file_are_asked(
    backbone, by_snapshot
):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        await crossed(backbone, listener, 4)
        backbone.entries_max = 5
        last = exchanged(backbone, 1)
        if by_snapshot:
            backbone.snapshot, backbone.retained_from = (last, captured(backbone)[last]), last + 1
        await listener.wait_applied(last, DEADLINE_S)
        await listener.wait_applied(write(backbone, "by 1"), DEADLINE_S)
        assert listener._replica._learning.config.voters == (1,)
        assert listener.status.trouble is None


async def test_a_new_key_of_the_only_voter_is_taken_from_the_credentials(backbone):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        await crossed(backbone, listener, 1)
        new = type(backbone.signer(1))(bytes(32), backbone.cluster.cluster_id_bytes, 1)
        backbone._signers[1] = new
        last = exchanged(backbone, 1)
        await backbone.until(lambda: KEYS_FILE in (listener.status.trouble or ""))
        keys = parse_keys((backbone.papers / KEYS_FILE).read_text())
        (backbone.papers / KEYS_FILE).write_text(keys_text(replace(keys, public={1: new.public})))
        await listener.wait_applied(last, DEADLINE_S)


async def test_a_removed_voter_is_not_asked_while_a_known_one_answers(backbone):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        await crossed(backbone, listener, 4, 5)
        backbone.leader, backbone.repairs = 1, False  # no heartbeat counts
        for down in (4, 5):
            backbone.down = {down}
            await backbone.until(asked_often(backbone, 9 - down))
            del backbone.asked[:]
            await backbone.until(asked_often(backbone, 9 - down))
            assert backbone.asked_from(1) <= {4, 5}


async def test_the_voters_of_the_file_are_asked_only_when_all_known_ones_have_failed():
    asked = []

    class Silent:
        async def entries(self, voter, _first):
            asked.append(voter)
            raise CatchupError(voter, "it does not answer")

    voters = SimpleNamespace(ids=(4, 5), listed=(1,))
    detours = Detours(SimpleNamespace(archives=Silent(), by_files=Silent, voters=voters))
    for voter in 4, 5:
        with pytest.raises(CatchupError):
            await detours.ask(voter, 1, skip=False)
    assert asked == [4, 5, 1]


async def test_a_revoked_voter_of_the_cluster_file_is_not_believed(backbone):
    async with following(backbone) as listener:
        serial = papers(backbone.cluster, "voter-1").holder.serial
        backbone.append(put(REVOKED_KEY, revoked_text(frozenset({serial}))))
        await listener.wait_applied(backbone.tip, DEADLINE_S)
        await crossed(backbone, listener, 4)
        at = listener.applied
        exchanged(backbone, 1)
        await backbone.until(lambda: "was revoked" in (listener.status.trouble or ""))
        assert listener.applied == at


async def test_a_removed_voter_without_news_does_not_hide_that_the_listener_is_lost(backbone):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        await crossed(backbone, listener, 4)
        backbone.down, backbone.leader = {2, 3, 4}, 1
        await backbone.until(lambda: listener.status.trouble is not None)
        await backbone.until(asked_often(backbone, 1))
        assert "new cluster file and new credentials" in listener.status.trouble


# --- lost listeners -------------------------------------------------------------------------------


async def test_with_a_new_cluster_file_and_old_credentials_it_says_so_until_it_gets_new_ones(
    backbone, caplog
):
    last = exchanged(backbone, 4, 5, 6)
    backbone.mark = address_mark(backbone.cluster)  # their own file names all six
    backbone._signers.clear()
    today = replace(backbone.cluster, voters=backbone.cluster.voters[3:])
    async with following(backbone, today) as listener:
        await backbone.until(lambda: any(each.lost for each in backbone.reports))
        assert backbone.reports[-1].lacks_keys
        assert listener._replica.source.trust.marks.spoken == 0, "else voters ignore its reports"
        assert str(backbone.papers / KEYS_FILE) in listener.status.trouble
        assert (listener.applied, listener.lag, listener.ready) == (0, last, False)
        with pytest.raises(DeadlineError, match="update the credentials"):
            await listener.wait_ready(0.01)
        shutil.copy(folder(backbone.cluster, "listener") / KEYS_FILE, backbone.papers / KEYS_FILE)
        await listener.wait_applied(last, DEADLINE_S)
        assert listener.status.trouble is None
    (logged,) = [each for each in caplog.records if event_of(each) == "listener.voters.lost"]
    assert KEYS_FILE in logged.trex_fields["why"]


async def test_lost_listeners_do_not_take_each_other_for_voters(backbone):
    async with following(backbone) as one, following(backbone, name="other") as other:
        replica = one._replica
        await other.wait_ready(DEADLINE_S)
        await backbone.until(lambda: bool(replica._learning.state.helpers))
        backbone.down, backbone.leader = {1, 2, 3}, 6
        await backbone.until(lambda: one.status.trouble is not None)
        heard_s = replica.catching_up.detours.heard_s
        answered, entries = [], replica.network.archives.entries

        async def noted(helper, first):
            answer = await entries(helper, first)
            answered.append(helper)
            return answer

        replica.network.archives.entries = noted
        await backbone.until(lambda: bool(answered))
        assert answered[0] > VOTER_ID_MAX
        assert replica.catching_up.detours.heard_s == heard_s and one.status.trouble is not None


# --- the log in place of a snapshot ---------------------------------------------------------------


@pytest.mark.parametrize("whole", [1, 2, 3])
async def test_a_gap_that_any_voters_log_still_holds_is_not_jumped_over(backbone, whole):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        changes, first = listener.changes(), backbone.tip + 1
        last = backbone.append(*(put("key", str(number)) for number in range(30)))
        backbone.snapshot, backbone.retained_from = (last, captured(backbone)[last]), last + 1
        backbone.whole, backbone.entries_max = frozenset({whole}), 5
        await listener.wait_applied(last, DEADLINE_S)
        taken = list(iter(changes.take, None))
        assert all(isinstance(each, SlotChanges) for each in taken)
        assert [each.slot for each in taken] == list(range(first, last + 1))
        later = [voter for voter, each in backbone.asked if first < each.first <= last]
        assert later == [whole] * 5, "it stays with that voter"


# --- revocations ----------------------------------------------------------------------------------


async def test_an_unreadable_revocation_list_leaves_the_previous_one_in_force(backbone):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        last = backbone.append(put(REVOKED_KEY, '["ab"]'), put(REVOKED_KEY, "oops"))
        await listener.wait_applied(last, DEADLINE_S)
        assert listener.revoked() == {"ab"}
        await listener.wait_applied(backbone.append(put(REVOKED_KEY, '["cd"]')), DEADLINE_S)
        assert listener.revoked() == {"cd"}
