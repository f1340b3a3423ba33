"""Importing a conftool history: each commit is applied once, atomically, and only to the state that
it expects."""

from __future__ import annotations

import json
import lzma
from functools import partial

import anyio
import pytest

from tests.helpers.credentials import folder
from tests.voters.fake_gateway import Do, FakeCluster
from tests.voters.here import SOON_S
from trex_paxos import read_cluster
from trex_paxos.cli.importers.common import ImportRefusedError, ImportStoppedError
from trex_paxos.cli.importers.conftool import examine, import_history
from trex_paxos.core.metadata.commands import (
    BytesPut,
    ConfigDelete,
    ConfigPut,
    LevelRaise,
    MemberUpdate,
    TxnDone,
    decode_result,
    encode_command,
)
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.wire.messages import RefusalReason
from trex_paxos.testing import open_cluster

pytestmark = pytest.mark.anyio

NODE = {"dc": "eqiad", "cluster": "web", "host": "mw1.wmnet"}
JOIN = {"commit": "c1", "op": "node_join", **NODE, "value": ["apache2", "nginx"]}
PUT = {"commit": "c1", "op": "config_put", "key": "service/web", "value": {"port": 80, "a": None}}
UPDATE = {**JOIN, "commit": "c2", "op": "node_update", "value": ["nginx"], "prev": JOIN["value"]}
PUT_AGAIN = {**PUT, "commit": "c3", "value": ["x"], "prev": {"a": None, "port": 80}}
LEAVE = {"commit": "c4", "op": "node_leave", **NODE, "prev": ["nginx"]}
DELETE = {"commit": "c4", "op": "config_delete", "key": "service/web", "prev": ["x"]}
EVENTS = [JOIN, PUT, UPDATE, PUT_AGAIN, LEAVE, DELETE]


def saved(path, events):
    path.write_text("".join(json.dumps(event) + "\n" for event in events))
    return path


@pytest.fixture(scope="session")
def few(conftool_events, tmp_path_factory):
    """All that the recording has of two data centres and of the objects for discovery."""
    with lzma.open(conftool_events) as lines:
        events = [json.loads(line) for line in lines]
    kept = [
        event
        for event in events
        if event.get("dc") in ("ulsfo", "magru") or event.get("key", "").startswith("discovery/")
    ]
    return saved(tmp_path_factory.mktemp("conftool") / "few.jsonl", kept)


class Cluster(FakeCluster):
    """A fake cluster at feature level 3."""

    def __init__(self) -> None:
        super().__init__()
        self.machine.apply(1, encode_command(LevelRaise(3)))

    def by_somebody(self, command) -> None:
        """Somebody else does ``command``."""
        self.machine.apply(self.slot + 1, encode_command(command))


def held(fake: Cluster) -> list[bytes]:
    """The transactions that changed something, in order."""
    machine, found = MetadataMachine(), []
    machine.apply(1, encode_command(LevelRaise(2)))
    for slot, command in enumerate(fake.applied, 2):
        match decode_result(machine.apply(slot, command)):
            case TxnDone(held=True):
                found.append(command)
    return found


def expected(path) -> list[bytes]:
    return [commit.command for commit in examine(path).commits]


async def run_import(fake: FakeCluster, path, *, in_flight=64, deadline_s=5.0):
    told: list[int] = []
    imported = await import_history(
        fake.config,
        folder(fake.config),
        examine(path),
        in_flight_max=in_flight,
        deadline_s=deadline_s,
        told=lambda done, _: told.append(done),
    )
    return imported, told


# --- the file -------------------------------------------------------------------------------


def test_the_recorded_history_is_read_whole(conftool_events):
    history = examine(conftool_events)
    assert len(history.commits) == 1523
    assert sum(len(commit.events) for commit in history.commits) == 9114
    assert max((len(commit.events), commit.name) for commit in history.commits) == (
        661,
        "e86b08c11d43",
    )


@pytest.mark.parametrize(
    ("events", "why"),
    [
        ([JOIN, {"op": "node_join"}], "line 2: this is not a conftool event: .*`commit`"),
        ([{**JOIN, "op": "reboot"}], "line 1: .*'reboot'"),
        ([{**JOIN, "dc": "a/b"}], r"line 1: .*\$.dc"),
        ([{**JOIN, "value": "nginx"}], r"line 1: .*\$.value"),
        ([{**PUT, "key": "import/x"}], "line 1: keys that begin with import/"),
        ([JOIN, UPDATE, PUT], "line 3: the events of commit c1 are not on consecutive lines"),
        (
            [JOIN, {**UPDATE, "prev": []}],
            "line 2: its `prev` differs from the state in which line 1 left member eq",
        ),
        ([JOIN, {**UPDATE, "commit": "c1"}], "line 2: commit c1 has changed member eqiad/web/mw1"),
        ([], "has no events"),
        ([{**PUT, "key": f"{key}"} for key in range(2048)], "line 1: .*too large.*: 2048 events"),
        ([{**PUT, "value": "x" * (1 << 20)}], "line 1: commit c1 is too large"),
        ([{**PUT, "value": "x" * (2 << 20)}], "line 1: the line is longer than"),
    ],
)
def test_a_mistake_is_named_with_its_line(events, why, tmp_path):
    with pytest.raises(ImportRefusedError, match=why):
        examine(saved(tmp_path / "x.jsonl", events))


def test_what_is_no_json_is_refused(tmp_path):
    for data in (
        b"{",
        b"\xff",
        b'{"op": "\xff"}',
        b"[" * 100_000,
        lzma.compress(b"{}")[:-9],
        b"BZh",
    ):
        (tmp_path / "x").write_bytes(data)
        with pytest.raises(ImportRefusedError, match="x"):
            examine(tmp_path / "x")


# --- importing ------------------------------------------------------------------------------


async def test_nodes_become_members_and_objects_become_keys(tmp_path):
    async with Cluster() as fake:
        imported, _ = await run_import(fake, saved(tmp_path / "x", EVENTS[:2]))
        state = fake.machine.state
        member = state.members["eqiad/web/mw1.wmnet"]
        assert (member.zone, member.address) == ("eqiad", "mw1.wmnet")
        assert member.attributes == {"cluster": "web", "services": '["apache2","nginx"]'}
        entry = state.config["service/web"]
        assert entry.value == '{"a":null,"port":80}'
        assert entry.slot == member.updated_slot == imported.last_slot, "one slot for all of it"

        fake.by_somebody(MemberUpdate("eqiad/web/mw1.wmnet", weight=7, state="draining"))
        imported, told = await run_import(fake, saved(tmp_path / "x", EVENTS[:4]))
        assert (imported.rows, imported.first_row, told) == (3, 2, [1, 2, 3, 3]), "it has grown"
        member = fake.machine.state.members["eqiad/web/mw1.wmnet"]
        assert member.attributes["services"] == '["nginx"]'
        assert (member.weight, member.state) == (7, "draining"), "what operators set stays"

        await run_import(fake, saved(tmp_path / "x", EVENTS))
        assert not fake.machine.state.members
        assert [*fake.machine.state.config] == [imported.key]
        with pytest.raises(ImportRefusedError, match="'conftool c4' was imported last, but"):
            await run_import(fake, saved(tmp_path / "x", EVENTS[:4]))


@pytest.mark.parametrize("point", [*range(1, 8), 20, 50, 90, 130])
async def test_interrupted_at_any_point_each_commit_is_done_once(few, point):
    """What was in flight may arrive before the next import begins."""
    async with Cluster() as fake:
        await fake.interrupt(point, partial(run_import, fake, few))
        await run_import(fake, few)
        assert held(fake) == expected(few)


async def test_in_bad_weather_and_twice_at_once_each_commit_is_done_once(few):
    async with Cluster() as fake:

        def script(_voter: int, _submit) -> str | int:
            number = len(fake.seen)
            if number % 47 == 0:
                fake.leader = fake.leader % 3 + 1
                return Do.APPLY_CUT if number % 2 else Do.CUT
            return RefusalReason.BUSY if number % 31 == 0 else Do.APPLY

        fake.script = script
        async with anyio.create_task_group() as group:
            for in_flight in (7, 64):
                group.start_soon(lambda n=in_flight: run_import(fake, few, in_flight=n))
        assert held(fake) == expected(few)


@pytest.mark.parametrize(
    ("theirs", "ours", "why"),
    [
        (
            MemberUpdate("eqiad/web/mw1.wmnet", attributes={"services": "[]"}),
            MemberUpdate("eqiad/web/mw1.wmnet", attributes={"services": '["apache2","nginx"]'}),
            r"line 3: commit c2 expects member eqiad/web/mw1.wmnet to be .*, but .* made it \[\]",
        ),
        (
            ConfigPut("service/web", "mine"),
            ConfigPut("service/web", '{"a":null,"port":80}'),
            r"line 4: commit c3 expects key service/web to be .*, but slot \d+ made it mine\.",
        ),
        (
            BytesPut("service/web", b"\xff"),
            ConfigPut("service/web", '{"a":null,"port":80}'),
            r"commit c3 expects key service/web to be .*, but .* made it \(1 byte, not text\)",
        ),
        (
            ConfigDelete("service/web"),
            ConfigPut("service/web", '{"a":null,"port":80}'),
            "line 4: commit c3 expects key service/web to be .*, but it does not exist",
        ),
    ],
)
async def test_what_somebody_else_changed_is_named_and_no_later_commit_is_done(
    theirs, ours, why, tmp_path
):
    path = saved(tmp_path / "x", EVENTS[:2])
    async with Cluster() as fake:
        await run_import(fake, path)
        fake.by_somebody(theirs)
        saved(path, [*EVENTS, {**PUT, "commit": "c5", "key": "later"}])
        for _ in range(2):
            with pytest.raises(ImportRefusedError, match=why):
                await run_import(fake, path)
            assert "later" not in fake.machine.state.config
        fake.by_somebody(ours)
        await run_import(fake, path)
        assert "later" in fake.machine.state.config


async def test_what_the_cluster_cannot_hold_is_named(tmp_path):
    path = saved(tmp_path / "x", [JOIN, {**PUT, "key": "k" * 1025}, {**PUT, "commit": "c2"}])
    async with Cluster() as fake:
        why = "line 2: the cluster refused commit c1 because of key k+: quota: key: over 1024"
        with pytest.raises(ImportRefusedError, match=why):
            await run_import(fake, path)
        assert not fake.machine.state.config and not fake.machine.state.members


async def test_a_cluster_of_level_1_must_be_raised(tmp_path, monkeypatch):
    """A real voter, whose cluster was not raised because it knows no higher level."""
    monkeypatch.setattr(MetadataMachine, "level_known", 1)
    async with open_cluster() as cluster:
        history = examine(saved(tmp_path / "x", EVENTS))
        why = r"refused commit c1: .*`trex upgrade raise`\. No commit is imported\. Fix the"
        with pytest.raises(ImportRefusedError, match=why):
            await import_history(
                read_cluster(cluster.config_path)[0],
                cluster.credentials(),
                history,
                in_flight_max=2,
                deadline_s=SOON_S,
                told=lambda *_: None,
            )


async def test_without_an_answer_it_says_how_far_it_came(tmp_path):
    async with Cluster() as fake:
        fake.script = lambda _, submit: Do.MUTE if submit.sequence > 2 else Do.APPLY
        with pytest.raises(ImportStoppedError, match="stopped after 2 of 4 commits"):
            await run_import(fake, saved(tmp_path / "x", EVENTS), deadline_s=1.0)
