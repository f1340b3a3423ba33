"""Restoring: voters that start with an old cluster's data, on real sockets and journals."""

from __future__ import annotations

import msgspec
import pytest

from tests.admin.test_restore_machines import diary
from tests.helpers.credentials import folder
from tests.listeners.nodes import NodeFeed
from tests.voters.here import Here, some_cluster
from trex_paxos.admin.backup import take_stored
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.chain import chain_start
from trex_paxos.core.metadata.calls import split_state
from trex_paxos.core.metadata.commands import (
    ConfigGet,
    ConfigPut,
    LevelRaise,
    encode_command,
    encode_question,
)
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.metadata.kv.commands import KvDelete, KvPut
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.request_errors import Unavailable
from trex_paxos.core.seed import LIFE_SLOTS, decode_seed, split_seed
from trex_paxos.listeners import open_listener
from trex_paxos.voters.recovery.restore import encode_life, format_files, read_life
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.startup import directories


@pytest.fixture
def cluster():
    with some_cluster(3) as config:
        yield config


class Begun(Here):
    """Voters that are formatted with the data ``{"colour": colours[voter]}``; "": with none."""

    def __init__(self, cluster, path, colours):
        super().__init__(cluster, path)
        self.colours = colours

    async def __aenter__(self):
        for voter, colour in zip(self.cluster.voter_ids, self.colours, strict=True):
            replica = Replica(MetadataMachine(), chain_start(b"an older cluster"))
            replica.machine.apply(5, encode_command(ConfigPut("colour", colour)))
            seed = self.directory / f"{voter}.seed"
            seed.write_bytes(b"".join(encode_life(replica, LIFE_SLOTS, self.cluster)))
            life = read_life(seed, self.cluster) if colour else None
            paths = directories(self.path(voter))
            format_files(paths, self.cluster.cluster_id_bytes, voter, life)
        return self


@pytest.mark.parametrize("service", [False, True], ids=["metadata", "service"])
def test_a_new_life_has_no_revision_of_the_old_one(cluster, service):
    machine = diary() if service else MetadataMachine()
    commands = (LevelRaise(4), *[KvPut(key, b"") for key in (b"a", b"a", b"b")], KvDelete(b"b"))
    for slot, command in enumerate(commands, 1):
        machine.apply(slot, encode_command(command))
    assert machine.state.deleted == ("b",)
    head, _, own = split_state(b"".join(machine.snapshot()))
    seed = b"".join(encode_life(Replica(machine, chain_start(b"old")), LIFE_SLOTS, cluster))
    parts = split_state(decode_seed("life", seed).snapshot.machine)
    state = state_from(parts[1])
    assert (state.revision, state.compacted, state.deleted) == (LIFE_SLOTS, LIFE_SLOTS, ())
    assert (state.config["a"].created, state.config["a"].version, *parts[::2]) == (2, 2, head, own)


def test_after_a_restore_no_node_is_current_or_a_source(cluster):
    feed, machine = NodeFeed(), MetadataMachine()
    names = feed.form("abc")
    assert all(map(feed.view().is_current, names))
    machine.state = feed.metadata
    seed = b"".join(encode_life(Replica(machine, chain_start(b"old")), LIFE_SLOTS, cluster))
    state = state_from(decode_seed("life", seed).snapshot.machine)
    rows = [state.members[name] for name in names]
    assert {(row.state, row.lease, row.node.has_data) for row in rows} == {("down", 0, False)}


def colour_at(voter):
    entry = voter.replica.machine.state.config.get("colour")
    return entry and (entry.value, entry.slot)


@pytest.mark.parametrize("colours", [("red",) * 3, ("", "red", "")], ids=["all", "one"])
async def test_a_cluster_goes_on_with_the_data_that_its_voters_have(cluster, tmp_path, colours):
    """A voter that was formatted without the seed gets the data from the others."""
    async with Begun(cluster, tmp_path, colours) as here:
        await here.start()
        await here.until(lambda: all(v.state.genesis for v in here.running.values()))
        for voter in here.running.values():
            assert voter.state.fixed > LIFE_SLOTS
            assert voter.state.genesis.voters == (1, 2, 3)
            assert colour_at(voter) == ("red", 5)
        place = tmp_path / "l"
        papers = folder(cluster, "listener")
        async with open_listener(cluster, papers, name="l", directory=place) as listener:
            async with Driver(cluster, folder(cluster), 20).opened() as driver:
                await driver.submit(encode_command(ConfigPut("size", "big")))
            replica = (await here.leader()).replica
            await listener.wait_stored(replica.applied, 20)
        state = b"".join(replica.capture().encode())
        assert listener.capture() == state
        assert split_seed(take_stored(cluster, place, "l"))[0] == state


async def test_voters_that_begin_with_different_data_form_no_cluster(cluster, tmp_path, caplog):
    async with Begun(cluster, tmp_path, ("red", "red", "blue")) as here:
        await here.start()
        voters = list(here.running.values())
        await here.until(lambda: all(voter.state.promised.round >= 4 for voter in voters))
        assert [voter.state.fixed for voter in voters] == [LIFE_SLOTS] * 3
        assert not any(voter.state.genesis for voter in voters)
    told = {record.trex_fields["why"] for record in caplog.records if "differs" in record.message}
    assert told and all(
        "formatted with different data" in why and "voter 3" in why.lower() for why in told
    )


async def test_who_is_left_of_the_old_cluster_is_refused(cluster, tmp_path):
    """A client, a listener and a voter with the old files, at the addresses of the new cluster."""
    with some_cluster(3) as other:
        old = msgspec.structs.replace(other, voters=cluster.voters, stream=cluster.stream)
        async with (
            Begun(cluster, tmp_path, ("red",) * 3) as here,
            Here(old, tmp_path / "old") as left,
            open_listener(old, folder(old, "listener"), name="old") as listener,
        ):
            await here.start()
            await here.leader()
            async with Driver(old, folder(old), 1).opened() as driver:
                with pytest.raises(Unavailable, match="certificates come from different clusters"):
                    await driver.query(encode_question(ConfigGet("colour")))
            await here.stop(3)
            await left.start(3)
            stranger = left.running[3]
            both = [stranger, *here.running.values()]
            await left.until(
                lambda: all(each.counters.get("peer_udp.dropped.cluster") for each in both)
            )
            await left.until(lambda: listener.counters["dropped_cluster"] > 0)
            assert (stranger.state.fixed, listener.applied) == (0, 0)
            assert (await here.leader()).state.fixed > LIFE_SLOTS
